"""An idle worker on PostgreSQL sends few statements, and still notices everything in time.

The worker is never woken here, as if every notification were lost.
"""
# ruff: noqa: F811 - fixtures of another module

from unittest.mock import Mock, patch

import pytest
from django.db import connection
from django.test.utils import CaptureQueriesContext

from django_mqlite.models import Message, Queue
from django_mqlite.monitoring import alerts, observer
from django_mqlite.queue import lookup
from django_mqlite.queue.upkeep import copies
from django_mqlite.queue.workers import LIVE_WITHIN_MS, register, registered_workers
from django_mqlite.schedules import dispatcher
from django_mqlite.utils.process_identity import ProcessIdentity
from django_mqlite.worker.claiming import consumer as consumer_module
from django_mqlite.worker.options import WorkerOptions
from django_mqlite.worker.upkeep import database_check, reaper, registry
from django_mqlite.worker.upkeep.reaper import IDLE_AFTER, IDLE_INTERVAL
from tests.integration.worker.claiming.test_consumer import (  # noqa: F401 - fixtures
    make_consumer,
    poll_until_idle,
    pool,
    shutdown,
)
from tests.integration.worker.upkeep.test_registry import ELSEWHERE, NO_PID, record
from tests.support.engines import execute
from tests.support.operations import outage, state_of

pytestmark = [
    pytest.mark.postgresql_only("on SQLite, a statement needs no server"),
    pytest.mark.django_db(transaction=True),
]

messages = Message.objects


@pytest.fixture
def run_for(queue, make_consumer, clock, monkeypatch):
    """Start a worker and let it become idle; return a function that runs it for some seconds."""
    for module in (alerts, observer, dispatcher, database_check, reaper, registry):
        monkeypatch.setattr(module, "time", consumer_module.time)
    entry = registry.WorkerEntry(WorkerOptions(using="default", queues=("jobs",)))
    consumer = make_consumer(reaper=True, entry=entry)
    wait = poll_until_idle(consumer)

    def run_for(seconds):
        nonlocal wait
        end = clock.now_ms() + seconds * 1_000
        while clock.now_ms() < end:
            clock.advance(max(wait, 0.001))
            wait = poll_until_idle(consumer)

    run_for(IDLE_AFTER + 2)
    yield run_for
    entry.remove()


@pytest.fixture
def checks(monkeypatch):
    """Replace the health check and the check for a copy; return a function that counts them."""
    mocks = Mock(return_value=[]), Mock(return_value=False)
    monkeypatch.setattr(alerts, "lasting_problems", mocks[0])
    monkeypatch.setattr(copies, "refuse_copy", mocks[1])
    return lambda: [mock.call_count for mock in mocks]


def test_woken_worker_checks_for_a_copy_before_its_second_claim(
    queue, make_consumer, checks, pool, clock, monkeypatch
):
    for module in (dispatcher, reaper):
        monkeypatch.setattr(module, "time", consumer_module.time)
    consumer = make_consumer(reaper=True)
    for _ in range(45):
        clock.advance(max(poll_until_idle(consumer), 0.001))
    poll_until_idle(consumer)
    messages.enqueue_many("jobs", [None] * 10)
    consumer._waits.was_woken, (_, before) = True, checks()

    consumer.poll()
    pool.end(pool.running[0])
    consumer.poll()

    assert checks()[1] == before + 1


def test_checks_run_each_minute_although_the_sweep_needs_a_second_batch(
    run_for, checks, make_queue
):
    for minute in range(3):
        kept = make_queue(f"kept-{minute}", retain_completed=30 + 60 * minute).name
        messages.enqueue_many(kept, [None] * (reaper.BATCH + 1))
        for message in messages.claim(kept, limit=reaper.BATCH) + messages.claim(kept):
            message.complete()
    run_for(25)

    for _ in range(3):
        before = checks()
        run_for(IDLE_INTERVAL)
        assert [now > then for now, then in zip(checks(), before, strict=True)] == [True, True]


def test_idle_worker_sends_at_most_two_statements_a_second(run_for, make_queue, monkeypatch):
    messages.enqueue("jobs", None, delay=3_600)
    messages.enqueue(make_queue("paused").name, None)
    Queue.objects.get(name="paused").pause()
    run_for(IDLE_AFTER + 1)
    versions = Mock(side_effect=range(1_000))  # a busy site; the query log lacks these reads
    monkeypatch.setattr(lookup, "data_version", versions)

    with CaptureQueriesContext(connection) as captured:
        run_for(120)

    assert 120 < len(captured) + versions.call_count <= 240


@pytest.mark.parametrize("delay", [0, 1.5, 40.25])
def test_idle_worker_starts_a_message_on_time(run_for, pool, clock, delay):
    message = messages.enqueue("jobs", None, delay=delay)

    run_for(delay or 1)

    (running,) = pool.running
    assert (running.locked_at - message.enqueued_at).total_seconds() == pytest.approx(
        delay, abs=0.01 if delay else 1
    )


def test_idle_worker_takes_over_from_a_dead_one_within_a_second(run_for, pool, monkeypatch):
    dead = set()
    monkeypatch.setattr(ProcessIdentity, "is_dead", lambda self, seen_at: self.pid in dead)
    register("default", record(pid=NO_PID))
    message = messages.enqueue("jobs", None)
    messages.claim("jobs", worker="w2")
    run_for(IDLE_AFTER + 2)
    assert not pool.running

    dead.add(NO_PID)
    run_for(1)

    assert pool.running_ids == [message.pk]


def test_worker_elsewhere_is_removed_only_after_its_last_heartbeat(run_for):
    for _ in range(2):
        register("default", record(**ELSEWHERE))
        run_for(LIVE_WITHIN_MS / 1_000 - 2)
        assert len(registered_workers("default")) == 2

    run_for(3)

    assert len(registered_workers("default")) == 1


def test_idle_worker_repairs_a_group_without_a_head(run_for, pool):
    message = messages.enqueue("jobs", None, group_id="group")
    execute(connection, "UPDATE mqlite_messages SET blocked = true")

    run_for(1)

    assert pool.running_ids == [message.pk]


def test_idle_worker_prunes_and_checks_once_a_minute(run_for, checks, make_queue):
    message = messages.enqueue(make_queue("kept", retain_completed=1).name, None)
    messages.claim("kept")[0].complete()
    before = checks()  # a claim checks for a copy too

    run_for(IDLE_INTERVAL + 1)

    assert state_of(message) == "gone"
    assert checks() == [count + 1 for count in before]


def test_low_health_max_age_shortens_the_interval(run_for, checks, settings):
    settings.MQLITE = {"HEALTH_MAX_AGE": 20}

    run_for(2 * IDLE_INTERVAL + 1)

    assert checks() == [4, 4]


@pytest.mark.parametrize("event", ["message", "worker", "outage"])
def test_activity_resumes_the_checks(run_for, checks, event):
    run_for(20)
    assert checks() == [0, 0]

    if event == "message":
        messages.enqueue("jobs", None)
    elif event == "worker":
        register("default", record(started_at=0))
    else:
        with patch.object(reaper.Reaper, "poll", side_effect=[outage(), 1, 1]):
            run_for(1)
    run_for(2)

    assert checks() == [1, 1]
