"""The reaper polls when the next message is due, sweeps, and waits."""

from datetime import timedelta
from io import StringIO
from types import SimpleNamespace

import pytest
from django.core.management import call_command
from django.db import OperationalError, connection
from django.test.utils import CaptureQueriesContext

from django_mqlite.extensions import extensions, optional_apps
from django_mqlite.models import Message
from django_mqlite.queue.upkeep.dead_letter_limits import Retention
from django_mqlite.queue.workers import registered_workers
from django_mqlite.utils.process_identity import ProcessIdentity
from django_mqlite.worker.database_errors import FIRST_RETRY_DELAY
from django_mqlite.worker.options import WorkerOptions
from django_mqlite.worker.upkeep import reaper as reaper_module
from django_mqlite.worker.upkeep.reaper import (
    BATCH_PAUSE,
    MAX_POLL_INTERVAL,
    STANDALONE_POLL_INTERVAL,
    Reaper,
    core_sweeps,
    housekeeping,
    run_all,
    run_round,
)
from django_mqlite.worker.upkeep.registry import WorkerEntry
from tests.support.operations import enqueue_and_claim, state_of
from tests.support.statements import writes_of


@pytest.fixture(autouse=True)
def still_time(monkeypatch):
    """Keep the periodic work of the reaper from becoming due during a slow test."""
    monkeypatch.setattr(reaper_module, "time", SimpleNamespace(monotonic=lambda: 1_000.0))


@pytest.fixture
def reaper():
    return Reaper("default")


@pytest.fixture
def small_batches(monkeypatch):
    monkeypatch.setattr(reaper_module, "BATCH", 2)


def schedule(queue, delay, count=1):
    return [Message.objects.enqueue(str(queue), None, delay=delay) for _ in range(count)]


def expire(queue, clock, count):
    messages = [enqueue_and_claim(queue) for _ in range(count)]
    clock.advance(queue.lock_duration)
    return messages


def states(messages):
    return [state_of(message) for message in messages]


@pytest.mark.parametrize(("has_workflows", "reads"), [(False, 1), (True, 2)])
def test_reaper_without_due_messages_reads_and_waits(queue, monkeypatch, has_workflows, reads):
    if not has_workflows:
        monkeypatch.delitem(extensions, "mqlite_workflows")
    reaper = Reaper("default")
    with CaptureQueriesContext(connection) as captured:
        assert reaper.poll() == MAX_POLL_INTERVAL
    assert len(captured) > 1
    assert writes_of(captured) == []

    with CaptureQueriesContext(connection) as captured:
        reaper.poll()
    assert len(captured) == reads, "housekeeping is not due at every poll"


@pytest.mark.rule("8.1")
@pytest.mark.parametrize(("delay", "seconds"), [(0.25, 0.25), (3_600, MAX_POLL_INTERVAL)])
def test_reaper_waits_until_the_next_due_time(reaper, queue, clock, delay, seconds):
    """It waits a second at most, because the clock may be set."""
    messages = schedule(queue, delay) + schedule(queue, delay + 0.5)
    assert reaper.poll() == seconds

    clock.advance(delay)

    assert reaper.poll() == 0.5
    assert states(messages) == ["active", "scheduled"]


@pytest.mark.parametrize(
    ("left", "state", "seconds"), [(0, "active", MAX_POLL_INTERVAL), (1, "locked", 0.001)]
)
def test_lease_ends_when_its_time_is_over(reaper, queue, clock, left, state, seconds):
    message = enqueue_and_claim(queue)
    clock.advance(queue.lock_duration - timedelta(milliseconds=left))

    assert reaper.poll() == seconds

    assert state_of(message) == state


@pytest.mark.usefixtures("small_batches")
def test_full_batch_is_followed_by_another_after_a_pause_for_writers(reaper, queue, clock):
    messages = expire(queue, clock, 5)

    seconds = [reaper.poll() for _ in range(3)]

    assert seconds == [BATCH_PAUSE, BATCH_PAUSE, MAX_POLL_INTERVAL]
    assert states(messages) == ["active"] * 5


@pytest.mark.usefixtures("small_batches")
def test_sweeps_share_a_batch_and_take_turns(reaper, queue, clock):
    scheduled = schedule(queue, 1, count=3)
    expired = expire(queue, clock, 3)

    active = []
    for _ in range(3):
        reaper.poll()
        active.append((states(expired).count("active"), states(scheduled).count("active")))

    assert active == [(2, 0), (2, 2), (3, 3)]


@pytest.mark.rule("10.3")
@pytest.mark.usefixtures("small_batches")
def test_each_batch_is_a_transaction_of_its_own(queue, clock):
    expire(queue, clock, 3)
    sweeps = {"leases released": core_sweeps()["leases released"]}

    with CaptureQueriesContext(connection) as captured:
        run_round(sweeps, "default")
        run_round(sweeps, "default")

    begun = [query for query in captured if query["sql"].startswith("SAVEPOINT")]
    assert len(begun) == 2


@pytest.mark.usefixtures("small_batches")
def test_run_all_sweeps_and_counts_everything_due(queue, clock):
    schedule(queue, 1, count=3)
    expire(queue, clock, 5)
    nothing = dict.fromkeys(
        [
            *core_sweeps(),
            *(f"rows of {app} checked" for app in optional_apps()),
            *housekeeping(Retention()),
        ],
        0,
    )

    swept = run_all("default")

    assert swept == {**nothing, "leases released": 5, "schedules activated": 3}
    assert run_all("default") == nothing


# runreaper


class Waits:
    """A shutdown that is requested after so many waits, and remembers them."""

    def __init__(self, count, on_wait=lambda: None):
        self.seconds = []
        self._count = count
        self._on_wait = on_wait

    def wait(self, seconds):
        self.seconds.append(seconds)
        self._on_wait()
        return len(self.seconds) == self._count


def test_standalone_reaper_is_registered_while_running(reaper, queue):
    records = []
    shutdown = Waits(3, lambda: records.extend(registered_workers("default")))

    reaper.run(shutdown)

    assert shutdown.seconds == [STANDALONE_POLL_INTERVAL] * 3
    assert {(record.queues, record.slots, record.reaps) for record in records} == {((), 0, True)}
    assert registered_workers("default") == []


def test_standalone_reaper_keeps_no_queries_under_debug(reaper, queue, settings):
    settings.DEBUG = True
    kept = []

    reaper.run(Waits(3, lambda: kept.extend(connection.queries_log)))

    assert kept == []


def test_standalone_reaper_retries_when_the_database_fails(reaper, queue, monkeypatch):
    failures = [True, True, False]

    def next_events_in(using, window):
        if failures.pop(0):
            raise OperationalError("database is locked")
        return None, None

    monkeypatch.setattr(reaper_module, "next_events_in", next_events_in)
    shutdown = Waits(3)

    reaper.run(shutdown)

    assert shutdown.seconds == [FIRST_RETRY_DELAY, 2 * FIRST_RETRY_DELAY, STANDALONE_POLL_INTERVAL]


def test_runreaper_once_reports_its_sweeps(queue, clock):
    schedule(queue, 1)
    expire(queue, clock, 2)
    output = StringIO()

    call_command("runreaper", "--once", stdout=output)

    lines = output.getvalue().splitlines()
    assert lines[:2] == ["tasks of lost workers recovered: 2", "schedules activated: 1"]


def test_lease_of_a_dead_worker_is_released_by_the_next_poll(queue, monkeypatch):
    options = WorkerOptions(using="default", queues=("jobs",))
    WorkerEntry(options).refresh(in_flight=1)
    Message.objects.enqueue("jobs", None)
    Message.objects.claim("jobs", worker=options.name)
    monkeypatch.setattr(ProcessIdentity, "is_dead", lambda identity, seen_at: True)

    Reaper("default").poll()

    assert Message.objects.get().state == "active"
