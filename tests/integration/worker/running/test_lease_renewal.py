"""Leases of running handlers are renewed at a third of their length."""

import logging
from contextlib import contextmanager
from datetime import timedelta
from functools import partial
from threading import Event
from types import SimpleNamespace
from unittest import mock

import pytest
from django.db import OperationalError, connection, connections
from django.test.utils import CaptureQueriesContext

from django_mqlite.exceptions import Discarded, LockLost
from django_mqlite.managers import MessageManager
from django_mqlite.models import Message
from django_mqlite.store import for_connection
from django_mqlite.worker.running import lease_renewal
from django_mqlite.worker.running.lease_renewal import (
    MAX_CHECK_INTERVAL,
    MIN_CHECK_INTERVAL,
    LeaseRenewer,
)
from django_mqlite.worker.running.pool import Prefetch
from django_mqlite.worker.running.result import DeliveryResult
from django_mqlite.worker.running.thread_pool import ThreadPool
from django_mqlite.worker.running.watcher import CANCEL_GRACE_MS, Watcher
from tests.support.attempts import always
from tests.support.operations import (
    claim_as_worker,
    claim_ids,
    enqueue_and_claim,
    reap,
    row_of,
    state_of,
)
from tests.support.waiting import wait_until

LEASE = timedelta(seconds=30)
GRACE = CANCEL_GRACE_MS / 1_000


@pytest.fixture
def running():
    """The messages that the pool runs; the test fills the list."""
    return []


@pytest.fixture
def stuck():
    return []


@pytest.fixture
def watcher(running, stuck, monkeypatch):
    """The watcher of a child, which polls only when the test says so."""
    monkeypatch.setattr(Watcher, "_run", lambda watcher: None)
    owner = SimpleNamespace(
        give_up=stuck.append, timed_out=lambda message, overruns: None, end_grace=lambda: None
    )
    return Watcher(running.copy, owner=owner, is_replaceable=True)


@pytest.fixture
def renewer(running, watcher, seconds):
    """A renewer that reads its time from `seconds`."""

    def end_lease(message, *, discarded):
        watcher.end_lease(message, discarded=discarded)
        watcher.poll()

    pool = SimpleNamespace(running=running, end_lease=end_lease, prefetch=Prefetch())
    yield LeaseRenewer("default", pool)
    for message in running:
        message.delivery.end()


@pytest.fixture
def claim(running):
    """Claim a new message of the queue, as one that the pool runs."""

    def claim(queue):
        running.append(enqueue_and_claim(queue))
        return running[-1]

    return claim


@pytest.fixture
def message(queue, claim):
    return claim(queue)


@contextmanager
def failing_renewals():
    error = OperationalError("database is locked")
    with mock.patch.object(MessageManager, "renew_many", side_effect=error):
        yield


def count_renewals(renewer) -> int:
    """Poll once; return the number of statements that renew."""
    with CaptureQueriesContext(connection) as captured:
        renewer.poll()
    return sum("locked_until = max(" in query["sql"] for query in captured)


# The thread


def test_started_message_wakes_an_idle_renewer(message, monkeypatch):
    monkeypatch.setattr(lease_renewal, "IDLE_CHECK_INTERVAL", 3600)
    polled = Event()
    pool = ThreadPool(
        always(lambda message: DeliveryResult(message=message, error=None)),
        threads=1,
        on_finished=lambda: None,
    )
    renewer = LeaseRenewer("default", pool)
    monkeypatch.setattr(renewer, "poll", lambda: polled.set() or 0)
    renewer.start()
    wait_until(polled.is_set, "the first poll")
    wait_until(lambda: not pool.busy.is_set(), "the renewer to wait")
    polled.clear()

    pool.start(message)

    wait_until(polled.is_set, "another poll")
    renewer.stop()
    assert not renewer._thread.is_alive()


def test_idle_renewer_ends_at_once(monkeypatch):
    monkeypatch.setattr(lease_renewal, "IDLE_CHECK_INTERVAL", 3600)
    renewer = LeaseRenewer(
        "default", ThreadPool(always(print), threads=0, on_finished=lambda: None)
    )
    renewer.start()

    renewer.stop()

    assert not renewer._thread.is_alive()


@pytest.mark.parametrize(
    ("state", "is_woken", "waits"),
    [("idle", False, [1]), ("idle", True, [1, 0.01]), ("busy", True, []), ("stopped", True, [])],
)
def test_renewer_waits_for_a_message_only_while_idle(renewer, running, state, is_woken, waits):
    seen = []
    renewer._pool.busy = mock.Mock(wait=lambda seconds: seen.append(seconds) or is_woken)
    renewer._shutdown.wait, renewer._thread = seen.append, mock.Mock()
    running += [Message()] * (state == "busy")
    if state == "stopped":
        renewer.stop()

    renewer._wait_while_idle()

    calls = [call[0] for call in renewer._pool.busy.mock_calls]
    assert (seen, calls) == (waits, [*["set"] * (state == "stopped"), "clear"])


# Renewals


def test_renewer_without_messages_only_waits(renewer):
    assert renewer.poll() == MAX_CHECK_INTERVAL


@pytest.mark.parametrize(
    ("left", "renewals", "seconds"),
    [(1, 0, MIN_CHECK_INTERVAL), (0, 1, MAX_CHECK_INTERVAL)],
)
def test_lease_is_renewed_after_a_third_of_its_duration(
    renewer, message, clock, left, renewals, seconds
):
    renewer.poll()  # the first time, it checks which leases hold
    locked_until = message.locked_until
    clock.advance(LEASE / 3 - timedelta(milliseconds=left))

    with CaptureQueriesContext(connection) as captured:
        assert renewer.poll() == seconds

    assert bool(captured) == bool(renewals)
    expected = clock.now + LEASE if renewals else locked_until
    assert row_of(message)["locked_until"] == expected


def test_renewed_lease_outlives_any_handler(renewer, message, clock):
    locked_at = message.locked_at
    for _ in range(100):
        clock.advance(LEASE / 3)
        renewer.poll()

    assert reap() == []
    message.abandon(error="too hard")
    assert message.locked_at == locked_at
    (error,) = row_of(message)["errors"]
    assert error["started_at"] == round(locked_at.timestamp() * 1000)


def test_due_leases_are_renewed_in_one_statement(renewer, message, queue, claim, running, clock):
    for _ in range(20):
        claim(queue)
    clock.advance(LEASE / 3)
    fresh = claim(queue)
    before = row_of(fresh)
    clock.advance(1)

    assert count_renewals(renewer) == 1
    assert {row_of(message)["locked_until"] for message in running[:-1]} == {clock.now + LEASE}
    assert row_of(fresh) == before


def test_shortest_lease_is_renewed_in_time(renewer, make_queue, claim, clock):
    lease = 3 * timedelta(seconds=MAX_CHECK_INTERVAL)
    make_queue("short", lock_duration=lease)
    renewer.poll()
    message = claim("short")
    clock.advance(MAX_CHECK_INTERVAL)

    renewer.poll()

    assert row_of(message)["locked_until"] == clock.now + lease


def test_lost_lease_is_logged_once_and_others_are_renewed(
    renewer, message, queue, claim, clock, caplog
):
    clock.advance(LEASE)
    other = claim(queue)

    assert count_renewals(renewer) == 1
    assert count_renewals(renewer) == 0
    (record,) = caplog.records
    assert (record.levelno, record.queue, record.id) == (logging.WARNING, "jobs", message.pk)

    clock.advance(LEASE / 3)
    renewer.poll()
    assert row_of(other)["locked_until"] == clock.now + LEASE


def test_coroutine_of_a_lost_lease_is_cancelled_with_the_operation(renewer, message, clock):
    errors = []
    message.delivery.code.cancel_with(errors.append)
    clock.advance(LEASE)

    renewer.poll()

    assert [error.verb for error in errors] == ["renew"]


def test_message_under_a_new_lease_is_renewed_again(renewer, message, running, clock):
    clock.advance(LEASE)
    renewer.poll()
    reap()
    (again,) = Message.objects.claim("jobs")
    running.append(again)

    clock.advance(LEASE / 3)
    renewer.poll()

    assert again.pk == message.pk
    assert row_of(again)["locked_until"] == clock.now + LEASE


@pytest.mark.parametrize("renewal_waits", [False, True])
def test_settled_message_is_neither_renewed_nor_lost(
    renewer, message, clock, caplog, monkeypatch, renewal_waits
):
    renew_many = MessageManager.renew_many

    def settle_first(manager, messages, **options):
        assert renewal_waits
        message.complete()
        return renew_many(manager, messages, **options)

    monkeypatch.setattr(MessageManager, "renew_many", settle_first)
    clock.advance(LEASE / 3)
    if not renewal_waits:
        message.complete()

    renewer.poll()

    assert state_of(message) == "gone"
    assert caplog.records == []


def test_failing_database_is_logged_once_and_retried(renewer, message, clock, caplog):
    clock.advance(LEASE / 3)
    with failing_renewals():
        assert [renewer.poll(), renewer.poll()] == [MAX_CHECK_INTERVAL] * 2
    (record,) = caplog.records
    assert "locked" in record.getMessage()

    renewer.poll()

    assert row_of(message)["locked_until"] == clock.now + LEASE
    clock.advance(LEASE / 3)
    with failing_renewals():
        renewer.poll()
    assert len(caplog.records) == 2


def test_ended_messages_are_forgotten(renewer, message, running, clock):
    clock.advance(LEASE / 3)
    renewer.poll()
    clock.advance(LEASE)
    renewer.poll()
    running.clear()

    renewer.poll()

    assert not renewer._lost
    assert not renewer._renewed


# Leases that an operator ends


def release(message):
    seen = Message.objects.get(pk=message.pk).lease_fingerprint
    assert Message.objects.release(message.pk, seen=seen)


@pytest.mark.parametrize(
    ("end", "error", "reason"),
    [
        (lambda message: Message.objects.discard(message.pk), Discarded, "discarded"),
        (release, LockLost, "released"),
    ],
    ids=["discarded", "released"],
)
def test_lease_that_an_operator_ends_is_noticed(
    renewer, queue, running, caplog, end, error, reason
):
    held, other = enqueue_and_claim(queue), enqueue_and_claim(queue)
    running += [held, other]
    cancelled = []
    for message in running:
        message.delivery.code.cancel_with(partial(lambda *pair: cancelled.append(pair), message))
    renewer.poll()
    end(held)
    renewer._version = None  # as if another connection had committed

    renewer.poll()
    renewer.poll()

    assert (held.lease.lost, other.lease.lost) == (True, False)
    ((message, found),) = cancelled
    assert message is held
    assert isinstance(found, error)
    (record,) = [
        record for record in caplog.records if "was taken from this worker" in record.getMessage()
    ]
    assert reason in record.getMessage()


def test_handler_of_a_discarded_message_is_reported_once_after_its_grace(
    renewer, watcher, message, stuck, clock
):
    Message.objects.discard(message.pk)
    renewer.poll()
    clock.advance(GRACE - 0.1)
    watcher.poll()
    assert stuck == []
    clock.advance(0.1)

    watcher.poll()
    watcher.poll()

    assert stuck == [message]


@pytest.mark.parametrize("has_settled", [False, True])
def test_ended_lease_is_judged_after_the_own_query_of_the_handler(
    renewer, watcher, message, has_settled
):
    release(message)

    with message.delivery.querying():
        renewer.poll()
        assert not message.lease.lost
        if has_settled:
            message.delivery.mark_settled()
    watcher.poll()

    assert message.lease.lost != has_settled


@pytest.fixture
def seconds(monkeypatch):
    """The monotonic clock of the renewer, which the test moves."""
    now = SimpleNamespace(at=100.0)
    monkeypatch.setattr(lease_renewal, "time", SimpleNamespace(monotonic=lambda: now.at))
    return now


# Timeouts


@pytest.mark.rule("14.5")
def test_coroutine_that_ignores_its_cancellation_is_stuck(renewer, watcher, message, stuck, clock):
    message.delivery.code.cancel_with(print)
    message.delivery.watch_deadline(watcher.watch)
    message.delivery.start(1_000)
    clock.advance(1.1)
    watcher.poll()
    assert (stuck, message.lease.lost) == ([], False)

    clock.advance(GRACE)
    watcher.poll()
    watcher.poll()

    assert (stuck, message.lease.lost) == ([message], True)


def test_timeout_is_noticed_while_the_renewer_waits_for_the_database(queue, clock):
    message, noticed = enqueue_and_claim(queue), Event()
    message.delivery.code.cancel_with(lambda error: noticed.set())
    message.delivery.start(1_000)
    Watcher(lambda: [message]).watch(message.delivery)

    clock.advance(1.1)

    wait_until(noticed.is_set, "the timeout, without a poll of the renewer")
    message.delivery.end()


@pytest.mark.rule("14.3")
def test_lease_is_renewed_beyond_its_timeout(renewer, watcher, make_queue, claim, stuck, clock):
    """Otherwise the retry could start beside the handler."""
    make_queue("jobs", lock_duration=2)
    message = claim("jobs")
    message.delivery.watch_deadline(watcher.watch)
    message.delivery.start(500)

    for _ in range(40):
        renewer.poll()
        watcher.poll()
        clock.advance(0.5)

    assert (stuck, reap(), state_of(message)) == ([message], [], "locked")


def test_stall_after_a_renewal_does_not_delay_the_next(renewer, message, clock, monkeypatch):
    renew_many = MessageManager.renew_many

    def renew_and_stall(*args, **kwargs):
        renewed = renew_many(*args, **kwargs)
        clock.advance(LEASE * 2 / 3)
        return renewed

    clock.advance(LEASE / 3)
    with monkeypatch.context() as patch:
        patch.setattr(MessageManager, "renew_many", renew_and_stall)
        renewer.poll()
    deadline = message.locked_until

    renewer.poll()

    assert message.locked_until == deadline + LEASE * 2 / 3


def test_later_renewals_count_from_the_previous_one(renewer, message, clock):
    renewals = []

    for _ in range(30):
        clock.advance(1)
        renewals.append(count_renewals(renewer))

    assert renewals == [*[0] * 9, 1] * 3


def test_group_of_a_discarded_handler_waits_while_its_code_runs(renewer, running, queue, clock):
    Message.objects.enqueue_many("jobs", range(2), group_id="a")
    running += claim_as_worker(queue)
    Message.objects.discard(running[0].pk)

    seconds_left = []
    for _ in range(9):
        clock.advance(5)
        renewer.poll()
        (cancellation,) = for_connection(connections["default"]).cancellations.stored()
        seconds_left.append((cancellation.until - clock.ms) / 1_000)

    assert (seconds_left, claim_ids(queue)) == ([30, 25, 30, 25, 30, 25, 30, 25, 30], [])
