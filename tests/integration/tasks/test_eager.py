"""The option EAGER: calls run in the process that enqueues them."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from datetime import date
from threading import Event
from unittest.mock import Mock

import pytest
from asgiref.sync import async_to_sync
from django.contrib.auth.models import Group
from django.core import checks
from django.core.exceptions import ImproperlyConfigured
from django.db import connection, connections, transaction
from django.tasks import task

from django_mqlite import Retry
from django_mqlite.models import Message, Queue
from django_mqlite.task_backend import Call, Draft, eager, enqueue_tasks
from django_mqlite.worker.inline import worker as inline
from tests.support.waiting import PATIENCE

from . import calls


@pytest.fixture(autouse=True)
def eager_backend(make_queue, set_tasks):
    make_queue("default")
    set_tasks(OPTIONS={"EAGER": True})


@pytest.fixture(
    params=["TestCase", pytest.param("autocommit", marks=pytest.mark.django_db(transaction=True))]
)
def either_kind_of_test(): ...


@task(takes_context=True)
def halfway(context):
    context.set_progress(0.5, "half")


@task()
def count_down(number):
    if number:
        count_down.using(group_id="g").enqueue(number - 1)
    calls.seen.append(number)


@pytest.mark.usefixtures("either_kind_of_test")
def test_call_has_run_when_enqueue_returns(sent):
    result = calls.echo.enqueue([1])

    assert result.return_value == calls.echo.get_result(result.id).return_value == [1]
    assert [(name, status) for name, _, status, _ in sent] == [
        ("task_enqueued", "READY"),
        ("task_started", "RUNNING"),
        ("task_finished", "SUCCESSFUL"),
    ]


@pytest.mark.usefixtures("either_kind_of_test")
def test_call_runs_after_the_commit_and_never_after_a_rollback(sent):
    with suppress(KeyError), transaction.atomic():
        calls.note.enqueue("rolled back")
        raise KeyError
    with transaction.atomic():
        with transaction.atomic():
            result = calls.note.enqueue("committed")
        with suppress(KeyError), transaction.atomic():
            calls.note.enqueue("rolled back")
            raise KeyError
        assert (result.status, calls.seen) == ("READY", [])

    assert (result.status, calls.seen) == ("SUCCESSFUL", [(("committed",), {})])
    assert {id for *_, id in sent} == {result.id}


def test_call_runs_in_an_atomic_block_without_a_savepoint():
    with transaction.atomic(savepoint=False):
        result = calls.bare.enqueue()

    assert result.status == "SUCCESSFUL"


def test_retries_skip_their_backoff_and_leave_the_clock_alone(clock):
    start = clock.ms

    succeeded, failed = calls.attempt.using(backoff=3600).enqueue("x"), calls.twice.enqueue()

    assert (succeeded.return_value, failed.status, failed.attempts) == (3, "FAILED", 2)
    assert clock.ms == start


def test_unrelated_message_keeps_its_backoff(clock):
    old = Message.objects.enqueue("default", "without a handler")

    assert calls.note.enqueue().status == "SUCCESSFUL"

    old.refresh_from_db()
    assert (old.state, old.uncounted_retries) == ("scheduled", 1)


def test_run_after_holds_the_call_and_unique_finds_it(clock):
    first = calls.report.using(run_after=60).enqueue(7)

    assert (calls.report.enqueue(7).id, first.status, calls.seen) == (first.id, "READY", [])
    assert first.wait(timeout=61).status == "SUCCESSFUL"
    assert calls.report.enqueue(7).id != first.id


def test_timeout_fails_the_call(clock, monkeypatch):
    monkeypatch.setattr(calls, "action", lambda: [clock.advance(11), 1 / 0])

    result = calls.perform.using(timeout=10, max_attempts=1).enqueue()

    assert result.errors[0].exception_class is TimeoutError


@pytest.mark.usefixtures("either_kind_of_test")
def test_failed_attempt_of_an_atomic_task_is_rolled_back_with_its_calls():
    calls.failures.append(ValueError())

    calls.step.enqueue("a", then="b")

    assert calls.seen == ["a", "a", "b"]
    assert sorted(Group.objects.values_list("name", flat=True)) == ["a 2", "b 3"]


def test_calls_of_a_task_run_after_the_task():
    Queue.objects.configure("default", ordering_mode="group_fifo")

    count_down.using(group_id="g").enqueue(3)

    assert calls.seen == [3, 2, 1, 0]


def test_endless_chain_is_stopped(monkeypatch, caplog):
    monkeypatch.setattr(inline, "MAX_DELIVERIES", 3)

    count_down.enqueue(-1)

    assert calls.seen == [-1, -2, -3, -4]
    assert "the rest stay in their queues" in caplog.text


def test_task_that_keeps_polling_does_not_delay_later_calls(monkeypatch):
    def poll():
        raise Retry(delay=3600, counts=False)

    monkeypatch.setattr(inline, "MAX_DELIVERIES", 30)
    monkeypatch.setattr(calls, "action", poll)

    assert [calls.perform.enqueue().status, calls.bare.enqueue().status] == ["READY", "SUCCESSFUL"]


@pytest.mark.django_db(transaction=True)
def test_call_waits_for_the_thread_that_holds_its_queue(monkeypatch):
    def enqueue():
        with closing(connection):
            return calls.perform.enqueue()

    Queue.objects.configure("default", max_in_flight=1)
    is_running, is_waited_for = Event(), Event()
    monkeypatch.setattr(calls, "action", lambda: is_running.set() or is_waited_for.wait(PATIENCE))
    monkeypatch.setattr(eager, "random", Mock(uniform=lambda *_: is_waited_for.set() or 0.01))
    with ThreadPoolExecutor() as pool:
        first = pool.submit(enqueue)
        is_running.wait(PATIENCE)

        assert calls.bare.enqueue().status == "SUCCESSFUL"
        assert first.result().return_value is True


def test_task_and_its_caller_can_both_iterate(monkeypatch):
    Group.objects.bulk_create([Group(name="a"), Group(name="b")])
    monkeypatch.setattr(calls, "action", lambda: len(list(Group.objects.iterator())))
    monkeypatch.setattr(connections["default"], "_named_cursor_idx", 0, raising=False)

    results = [calls.perform.enqueue() for _ in Group.objects.iterator(chunk_size=1)]

    assert [(result.attempts, result.return_value) for result in results] == [(1, 2)] * 2


def test_django_tenants_sets_the_search_path_again(monkeypatch):
    monkeypatch.setattr(connections["default"], "search_path_set_schemas", ["acme"], raising=False)

    calls.bare.enqueue()

    assert connection.search_path_set_schemas is None


def test_calls_in_two_queues_can_share_an_id(make_queue, set_tasks):
    set_tasks(OPTIONS={"EAGER": True, "RESULT_TTL": 0}, QUEUES=[])
    names = [make_queue(name, dedup_window=60).name for name in "ab"]

    results = enqueue_tasks(Call(calls.echo.using(queue_name=n, message_id="7"), n) for n in names)

    assert [result.return_value for result in results] == names


def test_many_calls_run_in_the_order_of_the_queue(sent):
    results = enqueue_tasks([Call(calls.note, 1), Call(calls.note_async.using(priority=5), 2)])
    assert [name for name, *_ in sent[:2]] == ["task_enqueued"] * 2
    results += calls.note.enqueue_many([Draft(3), Draft(4)])
    results.append(async_to_sync(calls.note_async.aenqueue)(5))

    assert [args[0] for args, _ in calls.seen] == [2, 1, 3, 4, 5]
    assert {result.status for result in results} == {"SUCCESSFUL"}


def test_result_has_the_progress():
    assert halfway.enqueue().progress["text"] == "half"


def test_result_is_complete_although_none_is_kept(set_tasks):
    set_tasks(OPTIONS={"EAGER": True, "RESULT_TTL": 0, "TYPED_ARGUMENTS": True})

    result = calls.echo.enqueue(date(2026, 1, 2))

    assert result.wait(timeout=1).return_value == date(2026, 1, 2)
    assert not Message.objects.exists()


@pytest.mark.parametrize(("properties", "runs"), [({}, 1), ({"schedule": "nightly"}, 0)])
def test_call_by_name_runs_unless_it_is_a_tick(properties, runs):
    calls.note.get_backend().prepare(calls.note, [], {})("default", properties)

    assert len(calls.seen) == runs


def test_invalid_option_stores_nothing(set_tasks):
    set_tasks(OPTIONS={"EAGER": "maybe"})

    with pytest.raises(ImproperlyConfigured, match="EAGER"):
        calls.bare.enqueue()

    assert not Message.objects.exists()


@pytest.mark.parametrize(("eager", "deploy", "warns"), [(1, 1, 1), (1, 0, 0), (0, 1, 0)])
def test_deploy_check_warns(set_tasks, eager, deploy, warns):
    set_tasks(OPTIONS={"EAGER": bool(eager)})

    found = checks.run_checks(include_deployment_checks=bool(deploy))

    assert [message.id for message in found].count("mqlite.W031") == warns
