"""A row that another transaction holds delays no other lease, settle or claim."""
# ruff: noqa: F811 - fixtures of another module

from contextlib import ExitStack, closing, contextmanager
from datetime import timedelta

import pytest
from django.db import connection, transaction

from django_mqlite import LockLost, enqueue
from django_mqlite.models import Message
from django_mqlite.queue.delivery.settle import settle_each
from django_mqlite.queue.upkeep.sweeps import interrupt
from django_mqlite.signals import message_completed
from django_mqlite.transactions import service_connection, write_transaction
from django_mqlite.types import Completion, Deferral
from django_mqlite.worker.claiming.pending_settles import POSTPONE_FOR
from django_mqlite.worker.claiming.queue_choice import MAX_EMPTY_CLAIM_PAUSE
from django_mqlite.worker.running.lease_renewal import LeaseRenewer
from django_mqlite.worker.upkeep.reaper import Reaper
from tests.integration.worker.claiming.test_consumer import (  # noqa: F401 - fixtures
    FakePool,
    make_consumer,
    poll_until_idle,
    pool,
    shutdown,
)
from tests.support.engines import execute
from tests.support.operations import claim_one, enqueue_and_claim, reap, row_of, state_of
from tests.support.sessions import Caller
from tests.support.steps import run_handler
from tests.support.transactions import another_connection, connect_driver
from tests.support.waiting import wait_until

pytestmark = [
    pytest.mark.postgresql_only("SQLite has no row locks"),
    pytest.mark.django_db(transaction=True),
    pytest.mark.rule("25.5"),
]

LEASE = timedelta(seconds=30)


@pytest.fixture(autouse=True)
def limited_waits(transactional_db):
    """Fail instead of waiting forever."""
    execute(connection, "SET lock_timeout = '5s'")
    yield
    connection.close()


@contextmanager
def holding(*messages, lock="UPDATE"):
    """Lock the rows in an open transaction of another connection."""
    with closing(connect_driver(connection)) as other, other.transaction():
        ids = [message.pk for message in messages]
        other.execute(f"SELECT 1 FROM mqlite_messages WHERE id = ANY(%s) FOR {lock}", [ids])
        yield


def seen_by_others(message, column):
    """Return the column as others see it; fail if they cannot lock the row."""
    with another_connection() as other:
        sql = f"SELECT {column} FROM mqlite_messages WHERE id = %s FOR UPDATE"
        return other.execute(sql, [message.pk]).fetchone()[0]


def renewer_of(*messages):
    pool = FakePool(threads=len(messages))
    for message in messages:
        pool.start(message)
    return LeaseRenewer("default", pool)


# The handler's own transaction


def test_progress_in_a_transaction_is_visible_and_locks_nothing(queue):
    message = enqueue_and_claim(queue)

    with transaction.atomic():
        message.set_progress(0.5, "half")

        assert seen_by_others(message, "progress")["text"] == "half"
        transaction.set_rollback(True)

    assert row_of(message)["progress"]["text"] == "half"


@pytest.mark.parametrize("atomic", [False, True])
def test_handler_with_progress_in_a_transaction_is_renewed_and_discarded(queue, clock, atomic):
    Message.objects.enqueue("jobs", None)
    discarded = []

    def work(message):
        with transaction.atomic():
            message.set_progress(0.5)
            renewed_until = clock.now + LEASE * 1.5
            clock.advance(LEASE / 2)
            wait_until(lambda: row_of(message)["locked_until"] == renewed_until, "a renewal")
            operator = Caller()
            operator.start(lambda: Message.objects.discard(message.pk))
            discarded.append(operator.end())

    run_handler(work, atomic=atomic)

    assert discarded == [True]


def test_renewal_in_a_transaction_is_visible_and_locks_nothing(queue, clock):
    message = enqueue_and_claim(queue)

    with transaction.atomic():
        message.renew(600)

        assert seen_by_others(message, "locked_until") == clock.now_ms() + 600_000


@pytest.mark.parametrize(
    "call", [lambda m: m.set_progress(0.5), Message.renew], ids=["progress", "renew"]
)
def test_lost_lease_in_a_transaction_does_not_lock_the_next_one(queue, clock, call):
    lost = enqueue_and_claim(queue)
    clock.advance(LEASE)
    reap()
    again = claim_one(queue)

    with transaction.atomic():
        with pytest.raises(LockLost):
            call(lost)

        assert seen_by_others(again, "lock_token") == again.lock_token


def test_transaction_that_holds_its_message_can_report_and_renew(queue, clock):
    message = enqueue_and_claim(queue)

    with transaction.atomic():
        Message.objects.select_for_update().get(pk=message.pk)
        message.set_progress(0.5, "half")
        message.renew(600)
        assert row_of(message)["locked_until"] == clock.now + timedelta(seconds=600)
        message.abandon()
        with pytest.raises(LockLost):
            message.set_progress(1)

    assert row_of(message)["progress"]["text"] == "half"


# Renewals


def test_held_row_is_renewed_later_and_delays_no_other_renewal(queue, clock, caplog):
    held, free = enqueue_and_claim(queue), enqueue_and_claim(queue)
    for message in (held, free):
        message.set_progress(0.1)
        message.set_progress(0.2)
    renewer = renewer_of(held, free)
    clock.advance(LEASE / 3)

    with holding(held):
        renewer.poll()
        assert row_of(free)["locked_until"] == clock.now + LEASE
        assert row_of(free)["progress"]["fraction"] == 0.2
    clock.advance(LEASE / 3)
    renewer.poll()

    assert row_of(held)["locked_until"] == clock.now + LEASE
    assert row_of(held)["progress"]["fraction"] == 0.2
    assert caplog.records == []


def test_row_that_is_held_beyond_its_deadline_loses_only_its_lease(queue, clock):
    held, free = enqueue_and_claim(queue), enqueue_and_claim(queue)
    renewer = renewer_of(held, free)

    with holding(held):
        for _ in range(3):
            clock.advance(LEASE / 3)
            renewer.poll()

    assert (held.lease.lost, free.lease.lost) == (True, False)


def test_late_renewal_succeeds_beside_a_held_row(queue, clock):
    Message.objects.enqueue_many("jobs", [1, 2])
    held, free = Message.objects.claim("jobs", limit=2, worker="child")
    clock.advance(LEASE * 0.9)

    with holding(held):
        renewer_of(held, free).poll()

    assert row_of(free)["locked_until"] == clock.now + LEASE


# Settles


@pytest.mark.parametrize("lock", ["UPDATE", "KEY SHARE"])
def test_held_row_postpones_only_its_own_settle(make_consumer, pool, queue, clock, caplog, lock):
    held, free, following = Message.objects.enqueue_many("jobs", [1, 2, 3])
    consumer = make_consumer()
    poll_until_idle(consumer)
    for message in list(pool.running):
        pool.end(message)

    with holding(held, lock=lock):
        poll_until_idle(consumer)
        assert (state_of(free), pool.running_ids) == ("gone", [following.pk])

        clock.advance(POSTPONE_FOR)
        pool.end(pool.running[0])
        with counting_failures() as failures:
            poll_until_idle(consumer)
        assert (state_of(following), failures) == ("gone", [])
    clock.advance(POSTPONE_FOR)
    poll_until_idle(consumer)

    assert state_of(held) == "gone"
    assert caplog.records == []


@contextmanager
def counting_failures():
    failures = []

    def execute(run, sql, *arguments):
        try:
            return run(sql, *arguments)
        except Exception:
            failures.append(sql)
            raise

    with connection.execute_wrapper(execute):
        yield failures


def test_held_successor_postpones_only_the_settle_of_its_head(make_consumer, pool, queue, clock):
    head, successor = Message.objects.enqueue_many("jobs", [1, 2], group_id="a")
    free = Message.objects.enqueue("jobs", 3)
    consumer = make_consumer()
    poll_until_idle(consumer)
    for message in list(pool.running):
        pool.end(message)
    clock.advance(LEASE / 2)

    with holding(successor):
        poll_until_idle(consumer)
        assert state_of(free) == "gone"
        assert row_of(head)["locked_until"] == clock.now + LEASE
    clock.advance(POSTPONE_FOR)
    poll_until_idle(consumer)

    assert pool.running_ids == [successor.pk]


def test_receiver_of_a_settle_has_the_usual_lock_timeout(make_consumer, pool, queue):
    Message.objects.enqueue("jobs", None)
    consumer = make_consumer()
    poll_until_idle(consumer)
    pool.end(pool.running[0])
    timeouts = []

    def receiver(**_):
        with write_transaction("default"):
            timeouts.extend(execute(connection, "SHOW lock_timeout"))

    message_completed.connect(receiver)
    with service_connection("default", lock_timeout=7):
        poll_until_idle(consumer)
    message_completed.disconnect(receiver)

    assert timeouts == [("7s",)]


def test_worker_does_not_spin_while_its_messages_are_held(make_consumer, pool, queue):
    message = Message.objects.enqueue("jobs", None)
    consumer = make_consumer()

    with holding(message):
        pauses = [consumer.poll() for _ in range(25)]
    consumer.poll()

    assert (pauses[0], pauses[-1]) == (0, MAX_EMPTY_CLAIM_PAUSE)
    assert pool.running_ids == [message.pk]


def test_batch_of_mixed_outcomes_locks_its_rows_in_order(queue):
    low, high = enqueue_and_claim(queue), enqueue_and_claim(queue)
    batch = [(low.lease, Deferral(), None), (high.lease, Completion(), None)]
    caller = Caller()

    with holding(low):
        caller.start(lambda: settle_each("default", batch))
        caller.wait_for_lock()

        assert seen_by_others(high, "state") == "locked"

    assert caller.end() == [True, True]


def test_stopping_worker_gives_back_the_messages_beside_a_held_row(queue):
    held, free = enqueue_and_claim(queue), enqueue_and_claim(queue)

    with holding(held):
        assert interrupt("default", [held.lease, free.lease], reason="stopped") == {free.pk}


def test_stopping_worker_gives_back_a_row_that_is_held_for_a_moment(queue, monkeypatch):
    held, free = enqueue_and_claim(queue), enqueue_and_claim(queue)

    with ExitStack() as renewal:
        renewal.enter_context(holding(held, lock="NO KEY UPDATE"))
        monkeypatch.setattr("time.sleep", lambda _: renewal.close())
        released = interrupt("default", [held.lease, free.lease], reason="stopped")

    assert released == {held.pk, free.pk}
    assert seen_by_others(held, "delivery_count") == 0


def test_message_of_a_held_group_without_a_head_is_not_called_claimable(queue):
    head = enqueue_and_claim(queue, group_id="a")
    message = enqueue("jobs", None, group_id="a")
    caller = Caller()
    caller.inside(lambda: enqueue("jobs", None, group_id="a"))
    with transaction.atomic():
        head.complete()

    code, claimed = message.explain().code, Message.objects.claim("jobs")
    caller.commit()

    assert (code, claimed) == ("no_head", [])


def test_sweep_that_waits_in_vain_stops_no_settle_or_claim(
    make_consumer,
    pool,
    queue,
    clock,
    caplog,
    monkeypatch,
):
    first, second = Message.objects.enqueue_many("jobs", [1, 2])
    held = Message.objects.enqueue("jobs", 3, delay=600)
    pool.threads = 1
    wait = f"SET lock_timeout = 1; SELECT 1 FROM mqlite_messages WHERE id = {held.pk} FOR UPDATE"
    monkeypatch.setattr(Reaper, "poll", lambda reaper: execute(connection, wait))
    consumer = make_consumer(reaper=True)

    with holding(held), service_connection("default"):
        poll_until_idle(consumer)
        pool.end(pool.running[0])
        clock.advance(10)
        poll_until_idle(consumer)

    assert (state_of(first), pool.running_ids) == ("gone", [second.pk])
    (record,) = caplog.records
    assert "lock timeout" in record.getMessage()
