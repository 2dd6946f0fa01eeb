"""30 A query set changes the messages that it selects, and reports those that it skips."""

from datetime import timedelta

import pytest
from asgiref.sync import async_to_sync
from django.db import connection, transaction
from django.db.models import Window
from django.db.models.functions import RowNumber
from django.template import Context, Template
from django.utils.timezone import localdate

from django_mqlite import enqueue, timing
from django_mqlite.models import DeadLetter, Message
from django_mqlite.operations import changes
from django_mqlite.operations.bulk import select
from django_mqlite.operations.dead_letters import retrying
from django_mqlite.queue.support import batches
from tests.integration.admin.pages import MAKERS
from tests.support.operations import claim_ids, dead_letter, enqueue_and_claim, state_of

pytestmark = [pytest.mark.django_db, pytest.mark.rule("30.5"), pytest.mark.usefixtures("queue")]

WAITING = ("active", "scheduled", "deferred")
EFFECTS = {
    "retry": {"dead_lettered": "active"},
    "discard": dict.fromkeys((*WAITING, "locked"), "dead_lettered"),
    "activate": {"deferred": "active"},
    "reschedule": dict.fromkeys(WAITING, "scheduled"),
    "delete": dict.fromkeys((*WAITING, "completed", "dead_lettered"), "gone"),
}
METHODS = pytest.mark.parametrize("name", EFFECTS)


@pytest.fixture
def by_state():
    states = ("locked", "deferred", "completed", "dead_lettered", "scheduled", "active")
    return {state: MAKERS[state]() for state in states}


def call(messages, name, wrap=lambda method: method):
    options = {"run_after": 60} if name.endswith("reschedule") else {}
    result = wrap(getattr(messages, name))(**options)
    return result[0] if name.endswith("delete") else result


def states_of(by_state):
    return {state: state_of(message) for state, message in by_state.items()}


@METHODS
@pytest.mark.parametrize("how", ["by queue", "by ids", "by slice", "async"])
def test_method_changes_only_the_states_that_it_applies_to(by_state, name, how):
    messages = {
        "by ids": Message.objects.filter(pk__in=[m.pk for m in by_state.values()]),
        "by slice": Message.objects.order_by("-pk")[:6],
    }.get(how, Message.objects.filter(queue="jobs"))

    count = call(messages, f"a{name}", async_to_sync) if how == "async" else call(messages, name)

    assert states_of(by_state) == {state: EFFECTS[name].get(state, state) for state in by_state}
    assert count == len(EFFECTS[name])
    running = {"running": (by_state["locked"].pk,)}
    assert count.skipped == (running if name in ("reschedule", "delete") else {})


@METHODS
def test_change_is_rolled_back_with_the_callers_transaction(by_state, name):
    with transaction.atomic():
        assert call(Message.objects.all(), name) > 0
        transaction.set_rollback(True)

    assert states_of(by_state) == {state: state for state in by_state}


@METHODS
def test_template_and_values_change_nothing(by_state, name):
    Template(f"{{{{ messages.{name} }}}}").render(Context({"messages": Message.objects.all()}))
    with pytest.raises(TypeError, match="values"):
        call(Message.objects.values("queue"), name)

    assert call(Message.objects.none(), name) == 0
    assert states_of(by_state) == {state: state for state in by_state}


@pytest.mark.parametrize("manager", [Message.objects, DeadLetter.objects])
@pytest.mark.parametrize("name", ["retry", "reschedule", "delete"])
def test_manager_cannot_change_every_message_by_accident(manager, name):
    assert not hasattr(manager, name)


def test_slice_limits_the_change():
    first, *others = (dead_letter("jobs") for _ in range(3))

    assert DeadLetter.objects.order_by("-pk")[:2].retry() == 2

    assert claim_ids("jobs") == [letter.pk for letter in others]
    assert state_of(first) == "dead_lettered"


UNUSUAL = {
    "window": lambda rows: rows.annotate(
        n=Window(RowNumber(), partition_by="correlation_id", order_by="pk")
    ).filter(n__gt=1),
    "first of window": lambda rows: rows.annotate(
        n=Window(RowNumber(), partition_by="correlation_id", order_by="-pk")
    ).filter(n=1),
    "subquery": lambda rows: rows.filter(
        correlation_id__in=rows.filter(state="failed").values("correlation_id")
    ),
    "locking": lambda rows: rows.select_for_update().filter(correlation_id="a"),
}


@pytest.mark.parametrize("name", UNUSUAL)
def test_delete_removes_exactly_what_the_query_set_lists(monkeypatch, name):
    monkeypatch.setattr(batches, "BATCH", 1)
    *_, failed = (enqueue("jobs", None, correlation_id=id) for id in "bbaaa")
    Message.objects.discard(failed.pk)
    before, selected = set(Message.objects.all()), UNUSUAL[name](Message.objects.all())
    listed = set(selected)

    selected.delete()

    assert before - set(Message.objects.all()) == listed != set()


def test_distinct_fields_are_refused():
    with pytest.raises(TypeError, match="distinct"):
        Message.objects.distinct("correlation_id").delete()


def test_retry_with_a_limit_begins_with_the_head_of_a_group(clock):
    group = Message.objects.enqueue_many("jobs", range(3), group_id="a")
    for message in reversed(group):
        Message.objects.discard(message.pk)
        clock.advance(1)

    select(Message.objects.all(), retrying("default", discarded=True), 1).apply()

    assert claim_ids("jobs") == [group[0].pk]


def test_retry_of_one_discarded_message_needs_the_option():
    message = Message.objects.filter(pk=enqueue("jobs", None).pk)
    message.discard()

    skipped = message.retry()

    assert (skipped, skipped.discarded) == (0, (message.get().pk,))
    assert (repr(skipped), f"{skipped}") == ("0 (skipped: 1 discarded)", "0")
    assert message.retry(discarded=True) == 1


def test_message_that_no_longer_matches_is_reported():
    started, waiting = enqueue("jobs", None), enqueue("jobs", None)
    selection = select(Message.objects.filter(state="ready"), changes.DISCARD)
    Message.objects.claim("jobs")

    discarded = selection.apply()

    assert (discarded, discarded.skipped) == (1, {"changed": (started.pk,)})
    assert [state_of(started), state_of(waiting)] == ["locked", "dead_lettered"]


@pytest.mark.parametrize("operation", [changes.DISCARD, changes.DELETE], ids=["discard", "delete"])
@pytest.mark.parametrize("limit", [None, 3])
def test_no_follower_starts_between_two_batches(clock, monkeypatch, operation, limit):
    monkeypatch.setattr(batches, "BATCH", 1)
    enqueue_and_claim("jobs", group_id="a").abandon(delay=60)
    Message.objects.enqueue_many("jobs", [1, 2], group_id="a")
    started = []

    count = select(Message.objects.all(), operation, limit).apply(
        lambda _: started.extend(claim_ids("jobs"))
    )

    assert (count, started) == (3, [])


def test_retry_in_batches_keeps_the_order_of_a_group(clock, monkeypatch):
    monkeypatch.setattr(batches, "BATCH", 1)
    first, second = (dead_letter("jobs", group_id="a") for _ in range(2))
    clock.advance(1)
    DeadLetter.objects.redrive([first.pk])
    Message.objects.claim("jobs")[0].reject("Again")
    started = []

    def claim_after_the_batch(execute, sql, *arguments):
        if sql.startswith("SAVEPOINT") and not started and Message.objects.filter(state="ready"):
            started.append(Message.objects.get(state="ready").pk)
        return execute(sql, *arguments)

    with connection.execute_wrapper(claim_after_the_batch):
        assert DeadLetter.objects.order_by("finished_at").retry() == 2

    assert started == [first.pk] != [second.pk]


@pytest.mark.rule("30.6")
def test_usual_cleanup_deletes_only_finished_messages(by_state, clock):
    clock.advance(timedelta(days=2))
    cutoff = timing.moment(timing.now_ms()) - timedelta(days=1)

    result = Message.objects.filter(finished_at__lt=cutoff).delete()

    assert result == (2, {"django_mqlite.Message": 2})
    assert set(Message.objects.values_list("state", flat=True)) == {*WAITING, "locked"}


@pytest.mark.rule("30.6")
@pytest.mark.parametrize("is_instance", [False, True])
def test_delete_starts_no_message_beside_a_running_one(is_instance):
    running = enqueue_and_claim("jobs", group_id="a")
    following = enqueue("jobs", None, group_id="a")

    count, _ = (running if is_instance else Message.objects.filter(pk=running.pk)).delete()

    assert (count, count.running, claim_ids("jobs")) == (0, (running.pk,), [])
    running.complete()
    assert claim_ids("jobs") == [following.pk]


def test_date_stands_for_its_beginning(settings):
    settings.TIME_ZONE = "Asia/Tokyo"
    day = localdate(dead_letter("jobs").finished_at)

    assert DeadLetter.objects.filter(finished_at__gte=day + timedelta(days=1)).retry() == 0
    assert DeadLetter.objects.filter(finished_at__gte=day).retry() == 1
