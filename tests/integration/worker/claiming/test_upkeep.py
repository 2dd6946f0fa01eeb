"""Upkeep runs by its own clock, and the events that it must not miss bring it forward."""
# ruff: noqa: F811 - fixtures of another module

from unittest.mock import Mock, patch

import pytest
from django.db import OperationalError

from django_mqlite.monitoring import alerts
from django_mqlite.monitoring.alerts.outage import OutageAlert
from django_mqlite.queue.upkeep import copies
from django_mqlite.schedules.dispatcher import Dispatcher
from django_mqlite.worker.claiming.upkeep import ROUTINE_INTERVAL
from django_mqlite.worker.upkeep.checkpoints import Checkpoints
from django_mqlite.worker.upkeep.reaper import Reaper
from tests.support.task_runs import new_entry

from .test_consumer import enqueue, make_consumer, pool, shutdown, start_one  # noqa: F401

pytestmark = pytest.mark.django_db(transaction=True)


@pytest.fixture
def entry():
    return Mock(observer=None)


def run_task(consumer, pool):
    enqueue("jobs", 1)
    consumer._queues.expect_messages()
    consumer.poll()
    pool.end(pool.running[-1])
    consumer.poll()


@pytest.mark.parametrize("has_reaper", [True, False])
def test_tasks_do_not_make_the_routine_due(make_consumer, queue, pool, entry, clock, has_reaper):
    consumer = make_consumer(entry=entry, reaper=has_reaper)

    for _ in range(4):
        run_task(consumer, pool)
        clock.advance(ROUTINE_INTERVAL / 4 + 0.001)
    assert entry.refresh.call_count == 1

    consumer.poll()
    assert entry.refresh.call_count == 2


@pytest.mark.parametrize("event", ["failure", "lost lease", "stopping", "database error"])
def test_event_makes_the_routine_due(start_one, pool, entry, event):
    consumer, message = start_one(entry=entry)
    if event == "failure":
        pool.end(message, LookupError())
        consumer.poll()
    elif event == "lost lease":
        message.claimed_token = "lost"
        pool.end(message)
        consumer.poll()
    elif event == "stopping":
        consumer._upkeep.set_stopping(True)
    else:
        with patch.object(consumer, "_collect_finished", side_effect=OperationalError):
            consumer.poll()
    entry.refresh.reset_mock()

    consumer.poll()

    assert entry.refresh.call_count == 1


def test_check_after_an_error_precedes_even_a_woken_claim(start_one, pool, monkeypatch):
    consumer, _ = start_one(reaper=True)
    with patch.object(consumer, "_collect_finished", side_effect=OperationalError):
        consumer.poll()
    running_at_check = []
    monkeypatch.setattr(copies, "refuse_copy", lambda _: running_at_check.append(len(pool.running)))
    enqueue("jobs", 1)
    consumer._queues.expect_messages()
    consumer._waits.was_woken = True

    consumer.poll()

    assert (running_at_check, len(pool.running)) == ([1], 2)


def test_checkpoints_learn_of_the_writes_since_the_last_routine(start_one, clock, monkeypatch):
    consumer, _ = start_one(reaper=True)
    events = []
    monkeypatch.setattr(Checkpoints, "record_write", lambda _: events.append("write"))
    monkeypatch.setattr(Checkpoints, "poll", lambda _: events.append("poll"))

    for _ in range(2):
        clock.advance(ROUTINE_INTERVAL)
        consumer.poll()

    assert events == ["write", "poll", "poll"]


@pytest.mark.parametrize(("cause", "ends"), [("none", 0), ("poll", 1), ("health check", 1)])
def test_write_ends_a_later_outage_of_any_cause(
    make_consumer, queue, pool, monkeypatch, cause, ends
):
    monkeypatch.setattr(OutageAlert, "record_success", record_success := Mock())
    consumer = make_consumer(entry=(entry := new_entry()))
    run_task(consumer, pool)
    assert record_success.call_count == 1, "the previous worker may have announced an outage"

    if cause == "poll":
        with patch.object(consumer, "_collect_finished", side_effect=OperationalError):
            consumer.poll()
    elif cause == "health check":
        for effect in (OperationalError, None):
            with patch.object(alerts.Alerts, "_check", side_effect=effect):
                entry.observer._alerts.due_at = 0
                entry.observer.poll()
            run_task(consumer, pool)
    run_task(consumer, pool)

    assert record_success.call_count == 1 + ends


def test_dispatcher_without_declared_schedules_is_polled_once(queue):
    reaper = Reaper("default", dispatcher := Dispatcher("default", {}))

    with patch.object(dispatcher, "poll", wraps=dispatcher.poll) as poll:
        reaper.poll()
        reaper.poll()

    assert poll.call_count == 1
