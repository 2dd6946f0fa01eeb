"""The framework's signals: sent like its own backends do, and only after commit."""

import logging
from contextlib import contextmanager
from functools import partial
from traceback import format_exception

import pytest
from asgiref.sync import async_to_sync
from django.contrib.auth.models import Group
from django.db import transaction
from django.tasks import signals, task

from django_mqlite.exceptions import Discarded
from django_mqlite.models import DeadLetter, Message
from django_mqlite.queue.delivery.settle import settle_message
from django_mqlite.queue.upkeep import sweeps
from django_mqlite.task_backend import MqliteBackend, task_options
from django_mqlite.task_backend.finished import NotCompleted
from django_mqlite.task_backend.task_handlers import handler_of
from django_mqlite.types import Completion, Rejection
from django_mqlite.worker.running.executor import Executor

from . import calls

pytestmark = pytest.mark.django_db

FRAMEWORK_LOGGER = signals.logger.name


@contextmanager
def receiving(name, receive):
    signal = getattr(signals, name)
    signal.connect(receive)
    try:
        yield
    finally:
        signal.disconnect(receive)


def names(sent):
    return [name for name, *_ in sent]


@pytest.mark.django_db(transaction=True)
def test_signals_of_a_successful_task_are_sent_once(tasks_queue, finish, sent):
    result = finish(calls.note)

    assert sent == [
        ("task_enqueued", MqliteBackend, "READY", result.id),
        ("task_started", MqliteBackend, "RUNNING", result.id),
        ("task_finished", MqliteBackend, "SUCCESSFUL", result.id),
    ]


@pytest.mark.django_db(transaction=True)
def test_task_enqueued_is_sent_after_commit_and_not_after_rollback(tasks_queue, sent):
    with transaction.atomic():
        committed = calls.note.enqueue()
        assert sent == []
    with pytest.raises(RuntimeError), transaction.atomic():
        calls.note.enqueue()
        raise RuntimeError

    assert [(name, id) for name, _, _, id in sent] == [("task_enqueued", committed.id)]


@pytest.mark.sample
def test_task_started_is_sent_for_each_attempt_and_task_finished_once(tasks_queue, finish, sent):
    result = finish(calls.fail.using(max_attempts=2))

    assert sent == [
        ("task_started", MqliteBackend, "RUNNING", result.id),
        ("task_started", MqliteBackend, "RUNNING", result.id),
        ("task_finished", MqliteBackend, "FAILED", result.id),
    ]


@pytest.mark.parametrize(("value", "status"), [(42, "SUCCESSFUL"), (complex(1, 2), "FAILED")])
def test_task_finished_has_the_stored_result(tasks_queue, perform, value, status):
    received = []

    def receive(sender, task_result, **kwargs):
        received.append((task_result, calls.perform.get_result(task_result.id)))

    with receiving("task_finished", receive):
        perform(lambda: value)

    ((result, stored),) = received
    assert result == stored
    assert result.status == status


def test_task_that_the_reaper_ends_is_finished(tasks_queue, sent, clock, commit):
    result = calls.note.using(max_attempts=1).enqueue()
    Message.objects.claim("default")
    clock.advance(30)
    with commit():
        sweeps.release_expired_leases("default", limit=10)

    assert sent == [("task_finished", MqliteBackend, "FAILED", result.id)]


@pytest.mark.sample
@pytest.mark.parametrize("meanwhile", ["retried", "succeeded", "failed again", "deleted"])
def test_task_finished_reports_the_failure_that_it_follows(tasks_queue, clock, commit, meanwhile):
    calls.note.enqueue()
    (message,) = Message.objects.claim("default")
    received = []

    def receive(task_result, **kwargs):
        received.append(task_result)

    with receiving("task_finished", receive), commit():
        settle_message("default", message, Rejection(reason="First"), error=KeyError())
        failed = calls.note.get_result(message.message_id)
        clock.advance(1)
        if meanwhile == "deleted":
            DeadLetter.objects.purge([message.pk])
        else:
            DeadLetter.objects.redrive([message.pk])
        if meanwhile in ("succeeded", "failed again"):
            (again,) = Message.objects.claim("default")
            ends = {"succeeded": Completion(retain_ms=1_000)}
            settle_message("default", again, ends.get(meanwhile, Rejection(reason="Second")))

    assert received[0].status == "FAILED"
    assert received[0] == failed


def test_task_that_is_retried_after_the_reaper_has_failed(tasks_queue, sent, clock, commit):
    result = calls.note.using(max_attempts=1).enqueue()
    (message,) = Message.objects.claim("default")
    clock.advance(30)
    with commit():
        sweeps.release_expired_leases("default", limit=10)
        DeadLetter.objects.redrive([message.pk])

    assert sent == [("task_finished", MqliteBackend, "FAILED", result.id)]


def test_task_finished_is_not_sent_after_a_lost_lease(tasks_queue, sent, clock, commit):
    calls.meaning_of_life.enqueue()
    (message,) = Message.objects.claim("default")
    outcome = handler_of(message).function(message).outcome
    clock.advance(30)
    with commit():
        assert not settle_message("default", message, outcome)

    assert names(sent) == ["task_started"]


def test_task_finished_is_not_sent_for_a_plain_dead_letter(tasks_queue, sent, commit):
    Message.objects.enqueue("default", {})
    (message,) = Message.objects.claim("default")
    with commit():
        message.reject("Broken")

    assert sent == []


@pytest.mark.parametrize("name", ["task_enqueued", "task_started", "task_finished"])
@pytest.mark.django_db(transaction=True)
def test_receiver_that_raises_has_no_effect(tasks_queue, finish, name):
    def receive(**kwargs):
        raise RuntimeError("a receiver")

    with receiving(name, receive):
        assert finish(calls.meaning_of_life).return_value == 42


@pytest.mark.parametrize("called", [calls.note, calls.note_async], ids=["task", "async task"])
def test_receiver_that_django_cannot_name_does_not_fail_the_task(tasks_queue, finish, called):
    with receiving("task_started", partial(lambda **kwargs: 1 / 0)):
        assert finish(called).status == "SUCCESSFUL"


@task()
@task_options(atomic=True)
def pay():
    Group.objects.create(name="paid")


@pytest.mark.django_db(transaction=True)
def test_failed_query_of_a_receiver_does_not_fail_an_atomic_task(tasks_queue, finish):
    def receive(**kwargs):
        Group.objects.create(name=None)

    with receiving("task_started", receive):
        result = finish(pay)

    assert (result.status, Group.objects.count()) == ("SUCCESSFUL", 1)


@pytest.mark.django_db(transaction=True)
def test_receiver_of_an_async_task_may_use_the_database(tasks_queue):
    """Django would refuse this if the signal were sent in the event loop itself."""
    counts = []

    def receive(task_result, **kwargs):
        counts.append(Message.objects.filter(message_id=task_result.id).count())

    calls.note_async.enqueue()
    (message,) = Message.objects.claim("default")
    executor = Executor(handlers={}, using="default")
    with receiving("task_started", receive):
        run = async_to_sync(executor.plan_of(message).run_async)
        executor.contexts.new_context().run(run, message)

    assert counts == [1]


def test_framework_logs_status_changes_and_exceptions(tasks_queue, finish, caplog):
    with caplog.at_level(logging.INFO):
        result = finish(calls.note)
        failed = finish(calls.fail.using(max_attempts=1))

    records = [record for record in caplog.records if record.name == FRAMEWORK_LOGGER]
    assert {(record.levelname, record.getMessage()) for record in records} >= {
        ("INFO", f"Task id={result.id} path={calls.note.module_path} state=RUNNING"),
        ("INFO", f"Task id={result.id} path={calls.note.module_path} state=SUCCESSFUL"),
        ("ERROR", f"Task id={failed.id} path={calls.fail.module_path} state=FAILED"),
    }
    errors = [record.exc_info for record in records if record.levelname == "ERROR"]
    assert [kind for kind, _, _ in errors] == [ValueError]
    assert "runner.py" not in format_exception(errors[0][1])[1]


def test_framework_logs_the_reason_of_a_task_that_did_not_run(tasks_queue, caplog, commit, clock):
    discarded, expired = calls.note.enqueue(), calls.note.using(ttl=5).enqueue()
    caplog.set_level(logging.DEBUG, FRAMEWORK_LOGGER)  # the level of a discarded call
    clock.advance(5)
    with commit():
        Message.objects.discard(Message.objects.get(message_id=discarded.id).pk)
        sweeps.expire("default", limit=10)

    records = [record for record in caplog.records if record.name == FRAMEWORK_LOGGER]
    assert [(record.exc_info[0], str(record.exc_info[1])) for record in records] == [
        (Discarded, "Discarded: while it was ready"),
        (NotCompleted, "TTLExpired: its time to live was over"),
    ]
    assert f"id={expired.id}" in records[1].getMessage()
