"""The task options limit_key, debounce and debounce_max."""

import json
from datetime import date, timedelta

import pytest
from django.contrib.auth.models import Group, User
from django.db import transaction
from django.tasks import task
from django.tasks.exceptions import InvalidTask
from django.utils import translation

from django_mqlite.models import Message, Queue, Schedule
from django_mqlite.task_backend import Call, Draft, enqueue_tasks, task_options
from django_mqlite.testing import assert_enqueued, drain

from . import calls


@task()
@task_options(limit_key="tenant-{tenant}")
def load(url, tenant=1):
    return url


@task(takes_context=True)
@task_options(limit_key="tenant-{0}")
def export(context, tenant):
    return context.message.limit_key


@task()
@task_options(unique="page-{page}", debounce=5, debounce_max="12s")
def reindex(page, text=""):
    calls.seen.append(text)
    return text


@task()
def plain(value=None):
    return value


class Observer:
    separates_unique_keys = True

    def on_enqueue(self, message):
        calls.failures.append((message.limit_key, message.delay_ms, message.debounce_max_ms))
        return {"language": translation.get_language()}


@pytest.fixture(autouse=True)
def limited(settings, clock, make_queue):
    settings.MQLITE = {"TASK_MODULES": [__name__], "QUEUES": {"default": {"fair": True}}}
    return make_queue("default", max_in_flight_per_key=1)


def stored(column):
    return list(Message.objects.order_by("pk").values_list(column, flat=True))


def test_tasks_share_the_limit_of_an_equal_key():
    enqueue_tasks([Call(load, "a", 7), Call(export, tenant=7), Call(load, "b")])
    load.enqueue_many([Draft("c", tenant=7), Draft("d", tenant=8)])

    claimed = Message.objects.claim("default", limit=10)

    assert stored("limit_key") == ["tenant-7", "tenant-7", "tenant-1", "tenant-7", "tenant-8"]
    assert sorted(message.pk for message in claimed) == [1, 3, 5]


@pytest.mark.parametrize(
    ("option", "key"), [("fixed", "fixed"), ("{{{url}}}", "{a}"), (None, "tenant-1"), (False, None)]
)
def test_using_sets_or_removes_the_limit_key(finish, option, key):
    changed = load.using(limit_key=option)

    result = finish(changed, "a")

    assert (stored("limit_key"), result.return_value) == ([key], "a")
    assert load.get_result(result.id).task == changed


def test_typed_arguments_are_formatted_as_they_are_stored(set_tasks):
    set_tasks(OPTIONS={"TYPED_ARGUMENTS": True})
    group = Group.objects.create(name="staff")

    for tenant in (group, group.pk, date(2026, 1, 2)):
        load.enqueue("a", tenant)

    assert stored("limit_key") == [f"tenant-{group.pk}"] * 2 + ["tenant-2026-01-02"]


@pytest.mark.parametrize(
    ("key", "value", "error", "text"),
    [
        ("{tenant}", 1, InvalidTask, r"limit_key='\{tenant\}' refers to \{tenant\}, which is not"),
        ("a{", 1, InvalidTask, r"limit_key='a\{' is not a format string"),
        ("{value[id]}", {}, InvalidTask, "limit_key=.* does not fit this call of plain"),
        ("{value}", "", ValueError, "limit_key"),
        ("{value}", "x" * 1025, ValueError, "limit_key"),
    ],
    ids=range(5),
)
def test_key_that_does_not_fit_is_refused(key, value, error, text):
    with pytest.raises(error, match=text):
        plain.using(limit_key=key).enqueue(value)

    assert not Message.objects.exists()


@pytest.mark.parametrize(
    ("options", "text"),
    [
        ({"limit_key": 7}, "limit_key must be a format string"),
        ({"limit_key": True}, "limit_key must be a format string"),
        ({"debounce": 5}, "debounce needs unique"),
        ({"debounce": 5, "unique": False}, "debounce needs unique"),
        ({"debounce": 0, "unique": True}, "debounce must be"),
        ({"debounce_max": 5, "unique": True}, "debounce_max needs a debounce"),
        ({"debounce": 6, "debounce_max": 5, "unique": True}, "at least as long"),
    ],
)
def test_contradicting_options_are_refused(options, text):
    with pytest.raises(InvalidTask, match=text):
        task_options(**options)
    with pytest.raises(InvalidTask, match=text):
        plain.using(**options).enqueue()


def test_debounced_task_refuses_run_after():
    with pytest.raises(InvalidTask, match="debounce cannot have a run_after"):
        reindex.using(run_after=60).enqueue(1)


def test_stored_calls_run_after_their_task_got_a_contradicting_option(monkeypatch, clock):
    results = [plain.using(group_id="g").enqueue(), plain.using(run_after=1).enqueue()]
    monkeypatch.setattr(plain.func, "_mqlite_task_options", None, raising=False)
    task_options(limit_key="k", unique=True, debounce=5)(plain.func)

    assert [result.wait(60).status for result in results] == ["SUCCESSFUL"] * 2


@pytest.mark.rule("27.9")
@pytest.mark.parametrize("had_limit", [True, False])
def test_queue_without_an_option_for_keys_runs_every_call(settings, had_limit):
    settings.MQLITE = {}
    if not had_limit:
        Queue.objects.filter(name="default").delete()
    Queue.objects.create_queue("default")

    results = [
        load.enqueue("a"),
        load.using(unique=True, debounce=1).enqueue("b"),
        *enqueue_tasks([Call(plain, "c"), Call(load, "d")]),
    ]

    assert [result.wait(60).return_value for result in results] == list("abcd")


@pytest.mark.rule("27.9")
def test_restored_limit_applies_to_what_was_enqueued_without_it():
    Queue.objects.create_queue("default")
    load.enqueue("a")
    Message.objects.enqueue("default", None, limit_key="tenant-1")
    Message.objects.enqueue_many("default", [1, 2], limit_key="tenant-1")

    Queue.objects.configure("default", max_in_flight_per_key=1)

    assert len(Message.objects.claim("default", limit=10)) == 1


def test_check_accepts_a_key_in_a_queue_without_limits(settings):
    settings.MQLITE = {**settings.MQLITE, "QUEUES": {"default": {}}}

    assert plain.get_backend().check() == []


def test_calls_keep_the_order_of_their_group_and_the_limit_of_their_key():
    Queue.objects.configure("default", max_in_flight_per_key=2)
    for connector in "aabc":
        load.using(group_id=connector).enqueue(connector, tenant=7)

    claimed = Message.objects.claim("default", limit=9)

    assert [(m.group_id, m.limit_key) for m in claimed] == [("a", "tenant-7"), ("b", "tenant-7")]


def test_check_reports_a_contradiction_between_the_decorators(monkeypatch):
    monkeypatch.setitem(globals(), "load", load.using(debounce=5))

    (warning,) = plain.get_backend().check()

    assert "load cannot be enqueued. debounce needs unique" in warning.msg


def test_repeat_returns_the_pending_call_with_the_last_arguments(clock, sent, commit):
    with commit():
        first = reindex.enqueue(1, "a")
        clock.advance(4)
        second = reindex.using(max_attempts=2).enqueue(1, text="b")
    first.refresh()

    assert (first.id, first.args, first.kwargs) == (second.id, second.args, second.kwargs)
    assert (second.args, second.kwargs, second.task.max_attempts) == ([1], {"text": "b"}, 2)
    assert [(name, id) for name, *_, id in sent] == [("task_enqueued", first.id)]
    assert_enqueued(task=reindex, kwargs={"text": "b"}, count=1)
    clock.advance(4.999)
    assert drain() == []
    clock.advance(0.001)
    drain()
    assert reindex.get_result(first.id).return_value == "b"


def test_debounce_max_ends_a_burst(clock):
    for text in "abcde":
        reindex.enqueue(1, text)
        clock.advance(4)
        drain()

    assert calls.seen == ["c"]


def test_call_during_the_delivery_gets_its_own_result(clock):
    first = reindex.enqueue(1, "a")
    clock.advance(5)
    Message.objects.run_now(1)
    (held,) = Message.objects.claim("default")

    second = reindex.enqueue(1, "b")
    held.complete()

    assert (second.id == first.id, second.wait(60).return_value) == (False, "b")


@task()
@task_options(unique="page", debounce=5, backoff=600)
def save(text):
    if calls.failures:
        raise calls.failures.pop()
    calls.seen.append(text)


def test_retry_of_an_older_call_does_not_overwrite_the_newer_one(clock):
    calls.failures.append(ConnectionError())
    for text in ("old", "new"):
        save.enqueue(text)
        clock.advance(5)
        drain(retries=False, raise_errors=False)

    clock.advance(3_600)
    drain()

    assert calls.seen == ["old", "new"]


@pytest.mark.parametrize("together", ["enqueue_many", "enqueue_tasks"])
def test_burst_in_one_bulk_call_becomes_one_call(clock, together):
    arguments = [(1, "a"), (2, "b"), (1, "c")]

    if together == "enqueue_many":
        results = reindex.enqueue_many([Draft(*each) for each in arguments])
    else:
        results = enqueue_tasks([Call(reindex, *each) for each in arguments])

    assert results[0].id == results[2].id != results[1].id
    assert [result.wait(60).return_value for result in results] == ["c", "b", "c"]


def test_debounce_of_using_is_stored_with_the_call():
    debounced = plain.using(debounce="1m").using(unique=True)

    result = debounced.enqueue()

    assert json.loads(stored("properties")[0]["options"]) == {"unique": True, "debounce": 60}
    assert plain.get_result(result.id).task == debounced


@pytest.mark.parametrize("debounced", [reindex, reindex.using(debounce=1)], ids=["defined", "own"])
def test_call_that_is_not_unique_is_not_debounced(debounced):
    debounced.using(unique=False).enqueue(1)

    assert stored("state") == ["active"]


def test_middleware_sees_the_options_and_separates_bursts(settings):
    settings.MQLITE = {"MIDDLEWARE": [f"{__name__}.Observer"]}

    for language in ("de", "es", "de"):
        with translation.override(language):
            reindex.using(limit_key="k-{page}").enqueue(1)

    assert calls.failures == [("k-1", 5_000, 12_000)] * 3
    assert [properties["language"] for properties in stored("properties")] == ["de", "es"]


def test_eager_runs_the_burst_of_a_transaction_once_without_waiting(set_tasks):
    set_tasks(OPTIONS={"EAGER": True})

    with transaction.atomic():
        results = [reindex.enqueue(1, text) for text in "abc"]
    reindex.enqueue(1, "d")

    assert [result.return_value for result in results] == ["c"] * 3
    assert calls.seen == ["c", "d"]


def test_eager_leaves_a_call_that_the_rate_of_its_key_holds_back(set_tasks):
    set_tasks(OPTIONS={"EAGER": True})
    Queue.objects.create_queue("default", rate_per_key="1/min")

    results = [load.enqueue("a", tenant) for tenant in (1, 1, 2)]

    assert [result.status for result in results] == ["SUCCESSFUL", "READY", "SUCCESSFUL"]


@pytest.mark.parametrize("way", ["drain", "wait"])
def test_clock_is_moved_to_each_token_of_a_key(clock, way):
    Queue.objects.create_queue("default", rate_per_key="1/min")
    *_, last = load.enqueue_many([Draft("a")] * 4)
    start = clock.now_ms()

    if way == "drain":
        assert len(drain(retries=False)) == 1
        assert len(drain()) == 3
    else:
        with pytest.raises(TimeoutError):
            last.wait(59)
        assert last.wait(3_600).return_value == "a"

    assert clock.now_ms() - start == 180_000


def test_drain_leaves_the_calls_of_a_key_that_the_caller_holds():
    load.enqueue_many([Draft("a", 1), Draft("b", 1), Draft("c", 2), Draft("d", 2)])
    (held,) = Message.objects.claim("default")

    assert [message.pk for message in drain()] == [3, 4]
    held.complete()
    assert [message.pk for message in drain()] == [2]


SCHEDULES = {
    "tenant-3": {"task": load.module_path, "args": ["a", 3]},
    "own-a": {"task": load.module_path, "args": ["a"], "limit_key": "own-{url}"},
    "{literal}": {"queue": "default", "limit_key": "{literal}"},
}


@pytest.fixture(params=["declared", "at run time"])
def add_schedule(request, settings):
    def add_schedule(**options):
        if request.param == "declared":
            settings.MQLITE = {**settings.MQLITE, "SCHEDULES": {"s": {"every": 60, **options}}}
        else:
            Schedule.objects.create_schedule("s", every=60, **options)
        dispatch()

    return add_schedule


def dispatch():
    Queue.objects.create_or_configure("idle")
    drain("idle", schedules=True)


@pytest.mark.parametrize("key", SCHEDULES)
def test_tick_has_a_limit_key_and_waiting_for_it_counts_as_overlap(add_schedule, clock, key):
    Message.objects.enqueue("default", None, limit_key=key)
    Message.objects.claim("default", lock_duration=timedelta(hours=1))
    add_schedule(overlap="skip", **SCHEDULES[key])

    clock.advance(60)
    dispatch()
    clock.advance(60)
    dispatch()

    assert stored("limit_key") == [key, key]
    assert Schedule.objects.status("s").explanation.code == "skipping"


def test_tick_that_replaces_a_debounced_call_is_not_skipped(add_schedule, clock):
    add_schedule(task=reindex.module_path, args=[1, "tick"])
    clock.advance(58)
    result = reindex.enqueue(1, "caller")

    clock.advance(2)
    dispatch()

    status = Schedule.objects.status("s")
    assert (status.last_message, status.last_run) == (1, clock.now)
    assert status.explanation.code != "skipping"
    assert Schedule.objects.run_now("s").pk == 1
    assert result.wait(60).return_value == "tick"


def test_schedule_keeps_its_key_in_a_queue_without_limits(add_schedule, clock):
    Queue.objects.create_queue("plain")
    add_schedule(queue="plain", limit_key="k")

    clock.advance(60)
    dispatch()

    assert stored("limit_key") == ["k"]


@pytest.fixture
def group_and_user(set_tasks):
    set_tasks(OPTIONS={"TYPED_ARGUMENTS": True})
    return Group.objects.create(pk=7, name="staff"), User.objects.create(pk=7, username="ada")


@pytest.mark.rule("13.9")
@pytest.mark.parametrize("debounce", [None, 5])
@pytest.mark.parametrize("wrap", [lambda row: row, lambda row: [row]], ids=["alone", "in a list"])
def test_unique_key_separates_models_with_equal_primary_keys(group_and_user, wrap, debounce):
    index = plain.using(unique="index-{value}", debounce=debounce)
    values = [wrap(row) for row in group_and_user] * 2

    results = [index.enqueue(value) for value in values]

    assert [result.wait(60).return_value for result in results] == values
    assert Message.objects.count() == 2


@pytest.mark.rule("13.9")
def test_unique_key_separates_models_and_databases(group_and_user):
    for alias in ("default", "north", "south", "north"):
        for row in group_and_user:
            row._state.db = alias
            plain.using(unique="index-{value}").enqueue(row)

    assert Message.objects.count() == 6


@pytest.mark.rule("13.9")
@pytest.mark.parametrize("debounce", [None, 5])
@pytest.mark.parametrize("in_bulk", [False, True])
def test_key_of_version_0_2_holds_only_for_its_model(group_and_user, in_bulk, debounce):
    with calls.with_shared_keys():
        waiting = plain.using(unique="index-7", debounce=debounce).enqueue(group_and_user[0])
    index = plain.using(unique="index-{value}", debounce=debounce)

    if in_bulk:
        same, other = index.enqueue_many([Draft(row) for row in group_and_user])
    else:
        same, other = map(index.enqueue, group_and_user)

    assert waiting.id == same.id != other.id


@task()
@task_options(group_id="account-{account}")
def book(amount, account=1):
    return amount


def test_declared_group_orders_the_calls_of_each_account():
    book.enqueue(10, 7)
    book.using(max_attempts=2).enqueue_many([Draft(20, account=7), Draft(30)])
    enqueue_tasks([Call(book, 40, 8)])

    claimed = Message.objects.claim("default", limit=10)

    assert sorted(m.group_id for m in claimed) == ["account-1", "account-7", "account-8"]


def test_group_of_the_task_decorator_is_a_format_string(monkeypatch, finish):
    monkeypatch.setitem(globals(), "plain", plain.using(group_id="g-{value}"))

    assert (finish(plain, 7).return_value, stored("group_id")) == (7, ["g-7"])


@pytest.mark.parametrize("group", ["account-{account}", "{0}", "{{a}}", "{", '{"id": 7}'])
def test_group_of_using_is_literal(finish, group):
    assert (finish(book.using(group_id=group), 10).return_value, stored("group_id")) == (
        10,
        [group],
    )


@pytest.mark.parametrize("group", ["g-{other}", "{{value}}", "{", '{"id": 7}'])
def test_declared_group_with_other_braces_is_literal_and_reported(monkeypatch, group):
    monkeypatch.setattr(plain.func, "_mqlite_task_options", None, raising=False)
    task_options(group_id=group)(plain.func)

    plain.using().enqueue(7)

    (warning,) = plain.get_backend().check()
    assert "plain puts all calls in one group" in warning.msg
    assert stored("group_id") == [group]


@task()
@task_options(unique=True)
def report():
    calls.seen.append(translation.get_language())


@pytest.fixture
def tenants(settings):
    """Treat the active language as the tenant."""
    middleware = [f"{__name__}.Observer", "django_mqlite.middleware.LocaleMiddleware"]
    settings.MQLITE = {**settings.MQLITE, "MIDDLEWARE": middleware}


@pytest.mark.rule("12.12")
def test_schedule_keeps_the_context_of_its_creator(tenants, clock):
    for language in ("de", "es"):
        with translation.override(language):
            Schedule.objects.create_schedule(language, every=60, task=report)

    for _ in range(2):
        clock.advance(60)
        drain(schedules=True)
        Schedule.unscoped.change_schedule("de", overlap="skip")
        Schedule.unscoped.pause("es")
        Schedule.unscoped.resume("es")

    assert sorted(calls.seen) == ["de", "de", "es", "es"]
    assert Schedule.unscoped.status("es").options == {"every": 60, "task": report.module_path}


def test_schedule_shares_the_unique_keys_of_its_creator(tenants):
    with translation.override("de"):
        Schedule.objects.create_schedule("s", every=60, task=report)
        report.enqueue()

    assert Schedule.unscoped.run_now("s") is None


def test_properties_of_a_schedule_override_its_context(tenants):
    with translation.override("de"):
        Schedule.objects.create_schedule("s", every=60, queue="default")
    Schedule.unscoped.change_schedule("s", properties={"time_zone": "Asia/Tokyo"})

    properties = Schedule.unscoped.run_now("s").properties

    assert (properties["language"], properties["time_zone"]) == ("de", "Asia/Tokyo")
