"""Celery's tasks as an operator sees them: lists, filters, ids, counts and explanations."""

import json
from contextlib import closing
from datetime import UTC, datetime
from decimal import Decimal
from uuid import UUID

import pytest
from celery import chord
from celery.exceptions import Reject
from django.db import connection
from django.test.utils import CaptureQueriesContext

from django_mqlite.extensions.tasks import get_known_tasks
from django_mqlite.http.metrics import DatabaseCollector
from django_mqlite.message import CELERY, TASK
from django_mqlite.models import DeadLetter, Message, Schedule
from django_mqlite.queue.upkeep.sweeps import release_worker
from django_mqlite.testing import assert_enqueued, drain
from tests.integration.mqlite_command.calls import answer, mqlite
from tests.support import plans
from tests.support.extensions import without_tasks
from tests.support.operations import overwrite
from tests.support.task_runs import new_entry

pytestmark = pytest.mark.usefixtures("app")

LIST = "/admin/django_mqlite/{}/"
NAMES = ["shop.tasks.mail", "mail", "send mail-50%"]


@pytest.fixture
def flaky(task):
    @task(bind=True)
    def flaky(self):
        if not self.request.retries:
            raise self.retry(countdown=600)
        return {"sent": 3}

    return flaky


def named(task, name):
    def function(user, copies: int = 1):
        raise KeyError(user)

    return task(name=name)(function)


def listed(client, model="message", **query):
    return [row.pk for row in client.get(LIST.format(model), query).context["cl"].result_list]


def newest():
    return Message.objects.latest("pk")


def test_known_tasks_are_the_registered_ones_without_celerys_own(app, task):
    app.conf.task_routes = {"send mail": {"queue": "mail"}}
    app.amqp.flush_routes()
    app.amqp.router = app.amqp.Router()
    named(task, "send mail")

    known = get_known_tasks()

    assert "celery.starmap" in app.tasks
    assert not [name for name in known if name.startswith("celery.")]
    assert known["send mail"].queue == "mail"
    assert list(known["send mail"].parameters) == ["user", "copies"]
    assert not known["send mail"].schedulable


def test_tasks_of_another_broker_are_not_known(app, add):
    app.conf.broker_write_url = "memory://"

    assert "add" not in get_known_tasks()


def test_django_task_wins_over_a_celery_task_of_its_name(settings, task):
    settings.MQLITE = {"TASK_MODULES": ["tests.support.schedulable"]}
    path = next(path for path, known in get_known_tasks().items() if known.content_type == TASK)
    named(task, path)

    assert get_known_tasks()[path].content_type == TASK


def test_runs_are_counted_by_name_and_a_retry_is_no_success(clock, flaky, add, total, admin_client):
    flaky.delay()
    chord([add.s(1, 2), add.s(3, 4)], total.s()).delay()
    entry = new_entry()
    for message in drain():
        entry.observer.delivery_ended(message)
    entry.remove()

    runs = {row["task"]: row["last_runs"] for row in answer("tasks")["tasks"] if row["runs"]}

    assert {name: sorted(run["outcome"] for run in last) for name, last in runs.items()} == {
        "flaky": ["completed", "retried"],
        "add": ["completed", "completed"],
        "celery.join": ["completed"],
        "total": ["completed"],
    }
    samples = [
        sample for metric in DatabaseCollector("default").collect() for sample in metric.samples
    ]
    retried = {"task": "flaky", "queue": "celery", "outcome": "retried"}
    assert [sample.value for sample in samples if sample.labels == retried] == [1]
    assert ">Failed attempt<" in admin_client.get(LIST.format("task") + "flaky/change/").text
    assert "=4)" in admin_client.get(LIST.format("task") + "add/change/").text


@pytest.mark.parametrize("name", NAMES)
def test_task_is_selected_by_its_name_whatever_its_form(task, name, admin_client, monkeypatch):
    without_tasks(monkeypatch, TASK)  # a project without TASKS
    tasks = {name: named(task, name) for name in NAMES}
    for each in tasks.values():
        each.delay("ann")
    dead = {message.subject: message.pk for message in drain()}[name]
    for each in tasks.values():
        each.delay("bob")
    waiting = Message.objects.get(subject=name, state="active").pk
    Message.objects.enqueue("celery", "no task", subject=name)

    page = admin_client.get(LIST.format("task"))
    (url,) = (row["url"] for row in page.context["rows"] if row["name"] == name)
    calls, failed = (url for _label, url in admin_client.get(url).context["lists"])

    def behind(link):
        return [row.pk for row in admin_client.get(link).context["cl"].result_list]

    assert behind(calls) == [waiting, dead]
    assert behind(failed) == [dead]
    assert Message.objects.find(task=tasks[name], state="active").ids == (waiting,)
    mqlite("redrive", "celery", "--task", name, "--yes")
    assert DeadLetter.objects.count() == 2
    mqlite("discard", "--queue", "celery", "--task", name, "--yes")
    discarded = DeadLetter.objects.filter(dead_letter_reason="Discarded")
    assert list(discarded.values_list("subject", "content_type")) == [(name, CELERY)] * 2


def test_search_finds_a_task_by_its_short_name_and_by_its_id(app, admin_client, monkeypatch):
    without_tasks(monkeypatch, TASK)
    result = app.send_task("elsewhere.tasks.mail")
    id = newest().pk

    assert listed(admin_client, q="mail") == listed(admin_client, q=result.id) == [id]
    assert listed(admin_client, q="elsewhere.") == [id]
    assert Message.objects.find(task="mail").ids == (id,)


def test_task_object_selects_its_messages_after_the_app_is_removed(add, monkeypatch):
    add.delay(1, 2)
    without_tasks(monkeypatch, CELERY)

    assert Message.objects.find(task=add).ids == (newest().pk,)


def test_celery_id_stands_for_the_newest_message_of_the_task(clock, flaky):
    result = flaky.delay()
    drain(retries=False)
    retry = newest().pk
    Message.objects.enqueue("celery", "no task", correlation_id=result.id, delay=10**6)

    why = answer("why", result.id)

    assert (why["id"], why["code"]) == (retry, "backing_off")
    assert "the task has called retry()" in why["text"]
    drain()
    assert 'result:\n  {"sent": 3}' in mqlite("show", result.id)


def test_celery_id_of_several_messages_is_not_ambiguous(add):
    for _ in range(2):
        add.apply_async((1, 2), task_id="twice")

    assert answer("why", "twice")["id"] == newest().pk


@pytest.mark.sqlite_only("The plans are pinned on SQLite.")
def test_celery_id_is_looked_up_in_an_index():
    with CaptureQueriesContext(connection) as queries:
        Message.objects.explain("unknown")
    (sql,) = (query["sql"] for query in queries if '"correlation_id" IN' in query["sql"])

    with closing(plans.empty_database()) as database:
        (step,) = plans.plan_of(database, sql)

    assert "(correlation_id=?)" in step


def test_why_names_a_countdown_and_a_rate_limit(clock, task):
    @task(rate_limit="1/h")
    def limited():
        pass

    later = limited.apply_async(countdown=10**5)
    _, second = limited.delay(), limited.delay()

    drain(retries=False)

    assert Message.objects.explain(later.id).code == "not_due"
    assert "postponed by its rate_limit" in Message.objects.explain(second.id).text


def test_why_does_not_promise_a_second_run_without_acks_late(clock, add):
    result = add.delay(1, 2)
    (message,) = Message.objects.claim("celery")
    message.abandon(delay=60, error="lost")

    assert "runs again only with acks_late" in Message.objects.explain(result.id).text


def test_why_names_the_reason_of_each_dead_letter(clock, task, add, fail):
    @task
    def rejecting():
        raise Reject("out of stock")

    lost = add.delay(1, 2)
    Message.objects.claim("celery", worker="killed")
    release_worker("default", "killed", reason="dead", limit=1)
    revoked = add.delay(1, 2)
    revoked.revoke()
    reasons = {
        lost.id: "WorkerLost, ",
        revoked.id: "Discarded, ",
        fail.delay().id: "TaskFailed, KeyError: 'boom'",
        rejecting.delay().id: "Rejected, out of stock",
    }

    drain()

    for id, reason in reasons.items():
        assert reason in Message.objects.explain(id).text


def test_task_that_was_lost_with_its_worker_shows_one_attempt(clock, add, admin_client):
    add.delay(1, 2)
    (message,) = Message.objects.claim("celery", worker="killed")
    release_worker("default", "killed", reason="dead", limit=1)

    drain()

    header, row = mqlite("list", "--state=failed").splitlines()[:2]
    assert row[header.index("attempts") :].split()[0] == "1"
    assert "  attempts: 1\n" in mqlite("show", message.pk)
    assert 'field-attempts">1<' in admin_client.get(LIST.format("deadletter")).text


@pytest.mark.parametrize(
    ("value", "shown"),
    [
        ([UUID(int=10)], "['00000000-0000-0000-0000-00000000000a']"),
        (datetime(2026, 1, 31, tzinfo=UTC), "'2026-01-31T00:00:00+00:00'"),
        (Decimal("1.50"), "'1.50'"),
        ({"__type__": "uuid", "__value__": {"hex": "no"}}, "{'__type__': 'uuid'"),
    ],
)
def test_list_shows_the_value_of_a_tagged_argument(echo, value, shown):
    echo.delay(value)

    assert f"echo(value={shown}" in mqlite("list", "celery")


def test_exported_dead_letter_runs_after_its_import(task, tmp_path):
    calls = []

    @task
    def pay(amount):
        calls.append(amount)
        assert len(calls) > 1
        return "paid"

    result = pay.delay(Decimal("1.10"))
    drain()
    (file := tmp_path / "dead.jsonl").write_text(mqlite("export", "celery"))
    mqlite("purge", "celery", "--all", "--yes")

    mqlite("import", str(file))
    mqlite("redrive", "celery", "--yes")
    drain()

    assert calls == [Decimal("1.10")] * 2
    assert result.get() == "paid"


def test_admin_runs_a_task_but_not_one_of_celerys_own(add, admin_client):
    url = LIST.format("task") + "{}/run/"

    admin_client.post(url.format("add"), {"argument-a": "2", "argument-b": "3"})

    assert [message.subject for message in drain(raise_errors=True)] == ["add"]
    assert add.AsyncResult(newest().correlation_id).get() == 5
    assert admin_client.get(url.format("celery.starmap")).status_code == 404


def test_schedule_created_at_run_time_sends_the_task(clock, task, make_queue):
    mail = named(task, "shop.tasks.mail")
    make_queue("slow")
    options = {"task": mail.name, "every": 60}
    with pytest.raises(TypeError, match="missing a required argument: 'user'"):
        Schedule.objects.create_schedule("mail", **options)
    with pytest.raises(ValueError, match="Celery task, which has no option 'limit_key'"):
        Schedule.objects.create_schedule("mail", **options, args=["ann"], limit_key="ann")

    Schedule.objects.create_schedule("mail", **options, args=["ann"], queue="slow", priority=3)
    Schedule.objects.run_now("mail")

    (message,) = assert_enqueued("slow", task=mail, args=["ann"])
    assert message.priority == 3


def test_assert_enqueued_compares_the_decoded_call(app, add, total):
    at = datetime(2030, 1, 2, tzinfo=UTC)
    add.delay(at, b=Decimal(1))

    assert_enqueued(task=add, args=[at], kwargs={"b": Decimal(1)}, count=1)
    assert_enqueued("celery", args=[at], count=1)
    assert_enqueued(task=add, args=[1], count=0)
    assert_enqueued(task=total, count=0)
    assert_enqueued(add, kwargs={"a": at, "b": Decimal(1)}, count=1)
    with pytest.raises(TypeError, match="takes one task"):
        assert_enqueued(add.s(1, 2))
    app.conf.broker_write_url = "memory://"
    with pytest.raises(TypeError, match="with the broker mqlite://"):
        assert_enqueued(task=add, count=0)


def test_editing_changes_the_arguments_and_never_the_task(task, add, admin_client):
    @task
    def divide(a, b):
        return a / b

    result = (divide.s(6, 0) | add.s(1)).delay()
    (letter,) = drain()
    url = f"{LIST.format('deadletter')}{letter.pk}/edit/"
    call = json.loads(admin_client.get(url).context["form"].initial["body"])
    assert call == {"args": [6, 0], "kwargs": {}}

    def post(**changes):
        return admin_client.post(url, {"format": "json", "body": json.dumps(call | changes)})

    assert "Enter an object" in post(headers={"task": "add", "id": "other"}).text
    assert "does not take these arguments" in post(kwargs={"c": 1}).text
    post(args=[6, 2])

    assert b"(6, 0)" not in bytes(newest().body)
    drain()
    assert result.get() == 4


@pytest.mark.parametrize(("typing", "role"), [(False, None), (True, "celery:join")])
def test_edit_does_not_check_arguments_that_celery_does_not_check(task, typing, role):
    @task(typing=typing)
    def divide(a, b):
        return a / b

    divide.delay(6, 0)
    (letter,) = drain()
    overwrite(Message.objects.filter(pk=letter.pk), reply_to=role)

    assert DeadLetter.objects.redrive_with(letter.pk, letter.data | {"args": []})


@pytest.mark.parametrize("role", ["celery:join", "celery:report"])
def test_form_and_command_cannot_forge_a_celery_message(add, admin_client, role):
    add.apply_async((1, 2), countdown=10**5)
    body = bytes(newest().body).decode()
    fields = {"target": "queue:celery", "format": "json", "body": body, "subject": "add"}

    admin_client.post(
        LIST.format("message") + "enqueue/", {**fields, "reply_to": role, "content_type": CELERY}
    )
    mqlite("enqueue", "celery", body, "--reply-to", role, "--subject", "add")

    types = Message.objects.filter(reply_to=role).values_list("content_type", flat=True)
    assert list(types) == ["application/json"] * 2


def test_retry_is_shown_and_counted_as_retrying(flaky, add, admin_client):
    flaky.delay()
    drain(retries=False)
    retry = Message.objects.get(state="scheduled").pk
    add.apply_async((1, 2), countdown=600)
    later = Message.objects.get(subject="add").pk

    assert listed(admin_client, state="retrying") == [retry]
    assert listed(admin_client, state="not_due") == [later]
    assert Message.objects.find(state="retrying").ids == (retry,)
    assert Message.objects.find(state="retrying", task="flaky").ids == (retry,)
    assert "retrying" in mqlite("show", str(retry))
    assert mqlite("list", "celery").count("retrying") == 1
    (counts,) = (queue for queue in answer("stats")["queues"] if queue["queue"] == "celery")
    assert counts["retrying"] == 1
