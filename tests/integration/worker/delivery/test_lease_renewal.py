"""Leases of running handlers are renewed at a third of their length."""

import logging
from contextlib import contextmanager
from datetime import timedelta
from functools import partial
from threading import Event
from types import SimpleNamespace
from unittest import mock

import pytest
from django.db import OperationalError, connection
from django.test.utils import CaptureQueriesContext

from django_mqlite.exceptions import Discarded, LockLost
from django_mqlite.handlers import Handler
from django_mqlite.managers import MessageManager
from django_mqlite.models import Message
from django_mqlite.worker.child_status import SharedMemory, key_of
from django_mqlite.worker.delivery import lease_renewal
from django_mqlite.worker.delivery.lease_renewal import (
    MAX_CHECK_INTERVAL,
    MIN_CHECK_INTERVAL,
    LeaseRenewer,
)
from django_mqlite.worker.delivery.pool import Pool
from django_mqlite.worker.delivery.result import DeliveryResult
from django_mqlite.worker.delivery.timeouts import Timeouts
from django_mqlite.worker.processes.supervised_leases import SupervisedLeases
from tests.support.verbs import enqueue_and_claim, reap, row_of, state_of
from tests.support.waiting import wait_until

LEASE = timedelta(seconds=30)


@pytest.fixture
def running():
    """The messages that the pool runs; the test fills the list."""
    return []


@pytest.fixture
def renewer(running, seconds):
    """A renewer that reads its time from `seconds`."""
    return LeaseRenewer("default", SimpleNamespace(running=running, cancel=lambda *_: False))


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
    pool = Pool(
        lambda message: DeliveryResult(message=message, error=None),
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
    renewer = LeaseRenewer("default", Pool(print, threads=0, on_finished=lambda: None))
    renewer.start()

    renewer.stop()

    assert not renewer._thread.is_alive()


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


def test_coroutine_of_a_lost_lease_is_cancelled_with_the_verb(running, message, clock):
    cancelled = {}
    pool = SimpleNamespace(running=running, cancel=cancelled.__setitem__)
    clock.advance(LEASE)

    LeaseRenewer("default", pool).poll()

    assert cancelled[message].verb == "renew"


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
def test_lease_that_an_operator_ends_is_noticed(queue, running, caplog, end, error, reason):
    held, other = enqueue_and_claim(queue), enqueue_and_claim(queue)
    running += [held, other]
    cancelled = []
    pool = SimpleNamespace(
        running=running, cancel=lambda message, error: cancelled.append((message, error))
    )
    renewer = LeaseRenewer("default", pool)
    renewer.poll()
    end(held)
    renewer._version = None  # as if another connection had committed

    renewer.poll()
    renewer.poll()

    assert (held.lease.lost, other.lease.lost) == (True, False)
    ((message, found),) = cancelled
    assert message is held
    assert isinstance(found, error)
    (record,) = [record for record in caplog.records if "is lost" in record.getMessage()]
    assert reason in record.getMessage()


def test_handler_of_a_discarded_message_is_reported_once_after_its_grace(
    seconds, queue, running, clock
):
    held = enqueue_and_claim(queue)
    running.append(held)
    reported = []
    pool = SimpleNamespace(running=running, cancel=lambda *_: False)
    renewer = LeaseRenewer("default", pool, on_stuck=reported.append)
    Message.objects.discard(held.pk)
    renewer.poll()
    seconds.at += lease_renewal.CANCEL_GRACE_MS / 1_000 - 0.1
    renewer.poll()
    assert reported == []
    seconds.at += 0.1

    renewer.poll()
    renewer.poll()

    assert reported == [held]


@pytest.fixture
def seconds(monkeypatch):
    """The monotonic clock of the renewer, which the test moves."""
    now = SimpleNamespace(at=100.0)
    monkeypatch.setattr(lease_renewal, "time", SimpleNamespace(monotonic=lambda: now.at))
    return now


# Timeouts


@pytest.mark.rule("14.5")
def test_coroutine_that_ignores_its_cancellation_is_stuck(running, message, clock):
    stuck = []
    pool = SimpleNamespace(running=running, cancel=lambda *_: True)
    timeouts = Timeouts(pool, on_timeout=lambda message: None, on_stuck=stuck.append)
    message.delivery.start(1_000)
    clock.advance(1.1)
    timeouts.poll()
    assert (stuck, message.lease.lost) == ([], False)

    clock.advance(lease_renewal.CANCEL_GRACE_MS / 1_000)
    timeouts.poll()
    timeouts.poll()

    assert (stuck, message.lease.lost) == ([message], True)


def test_timeout_is_noticed_while_the_renewer_waits_for_the_database(running, message, clock):
    pool, noticed = SimpleNamespace(running=running, cancel=lambda *_: True), Event()
    message.delivery.start(1_000)
    Timeouts(pool, on_timeout=lambda _: noticed.set(), on_stuck=print).watch()

    clock.advance(1.1)

    wait_until(noticed.is_set, "the timeout, without a poll of the renewer")
    running.clear()


@pytest.mark.rule("14.3")
def test_supervisor_fails_only_the_overdue_deliveries_of_a_child(queue, clock):
    for _ in range(4):
        Message.objects.enqueue("jobs", None)
    messages, shared = Message.objects.claim("jobs", limit=4, worker="child"), SharedMemory(4)
    for message, timeout_ms in zip(messages, [1_500, 1_500, 9_000, None], strict=True):
        message.delivery.on_deadline = partial(shared.publish, message.pk)
        message.delivery.start(timeout_ms)
    messages[1].delivery.finish()
    clock.advance(2)
    messages[0].delivery.end()  # while the child was exiting

    assert SupervisedLeases("default", {}, ["jobs"]).fail_overdue("child", shared.overdue(clock.ms))

    assert list(map(state_of, messages)) == ["scheduled", "locked", "locked", "locked"]
    assert row_of(messages[0])["errors"][0]["message"].endswith("its timeout, 1.5 s")


@pytest.mark.rule("14.3")
def test_deadline_of_an_earlier_delivery_does_not_fail_the_next(queue, clock):
    first = enqueue_and_claim(queue)
    release(first)
    (second,) = Message.objects.claim("jobs", worker="child")
    overdue = {(first.pk, key_of(first.claimed_token)): 1_000}

    SupervisedLeases("default", {}, ["jobs"]).fail_overdue("child", overdue)

    assert state_of(second) == "locked"


@pytest.mark.rule("14.3")
def test_supervisor_renews_a_lease_beyond_its_timeout(make_queue, clock):
    """Otherwise the retry could start beside the handler."""
    make_queue("jobs", lock_duration=2)
    handler = Handler(queue="jobs", function=print, timeout_ms=500)
    supervised = SupervisedLeases("default", {"jobs": handler}, ["jobs"])
    Message.objects.enqueue("jobs", None)
    (message,) = Message.objects.claim("jobs", worker="child")

    for _ in range(40):
        supervised.renew(["child"])
        clock.advance(0.5)

    assert (reap(), state_of(message)) == ([], "locked")


@pytest.mark.parametrize(("duration", "interval"), [(0.001, 0.01), (0.6, 0.1), (60, 1)])
def test_idle_supervisor_checks_in_time_for_the_next_lease(make_queue, duration, interval):
    make_queue("jobs", lock_duration=duration)
    make_queue("not-served", lock_duration=0.3)
    supervised = SupervisedLeases("default", {}, ["jobs"])

    assert supervised.renew(["child"]) == interval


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
