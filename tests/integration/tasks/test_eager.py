"""The option EAGER: calls run in the process that enqueues them."""

from contextlib import suppress
from datetime import date

import pytest
from asgiref.sync import async_to_sync
from django.contrib.auth.models import Group
from django.core import checks
from django.core.exceptions import ImproperlyConfigured
from django.db import transaction

from django_mqlite.models import Message, Queue
from django_mqlite.task_backend import Call, Draft, enqueue_tasks
from django_mqlite.task_backend.compat import task
from django_mqlite.worker import inline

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


def test_run_after_holds_the_call_and_unique_finds_it(clock):
    first = calls.report.using(run_after=60).enqueue(7)

    assert (calls.report.enqueue(7).id, first.status, calls.seen) == (first.id, "READY", [])
    assert first.wait(timeout=61).status == "SUCCESSFUL"
    assert calls.report.enqueue(7).id != first.id


def test_timeout_fails_the_call(clock, monkeypatch):
    monkeypatch.setattr(calls, "action", lambda: clock.advance(11))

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
