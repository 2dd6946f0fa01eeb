"""Limit keys, fair turns and debouncing, beside a transaction that is still open."""

from threading import Event

import pytest
from django.db import connection

from django_mqlite import enqueue, enqueue_many
from django_mqlite.models import Message, Queue
from django_mqlite.queue.delivery.claim import claimable
from django_mqlite.queue.limits.turns import admit_dirty_keys
from tests.support.engines import execute
from tests.support.operations import activate, claim_ids, claim_one
from tests.support.sessions import Caller
from tests.support.waiting import PATIENCE, wait_until

pytestmark = [pytest.mark.postgresql_only("interleaves two transactions"), pytest.mark.rule("27.3")]

messages = Message.objects

ENDS = {"commit": Caller.commit, "rollback": Caller.roll_back}

WAITS_FOR_THIS_TRANSACTION = """
    SELECT 1 FROM pg_locks WHERE transactionid = pg_current_xact_id()::xid AND NOT granted
"""


@pytest.fixture(autouse=True)
def _jobs(transactional_db, clock):
    """A fair queue with one lease per key. A wait of the test's own connection is an error."""
    Queue.objects.create_queue("jobs", fair=True, max_in_flight_per_key=1)
    execute(connection, "SET lock_timeout = '2s'")
    yield
    execute(connection, "RESET lock_timeout")


@pytest.fixture
def other():
    """Another thread, whose transaction is rolled back if the test leaves it open."""
    caller = Caller()
    yield caller
    caller.roll_back()


def store(count=1, **options):
    return [enqueue("jobs", None, **(options or {"limit_key": "a"})).pk for _ in range(count)]


def store_in_bulk(count=3):
    return [message.pk for message in enqueue_many("jobs", range(count), limit_key="a")]


def isolation(level):
    return lambda: execute(connection, f"SET TRANSACTION ISOLATION LEVEL {level}")


def drain():
    """Complete all messages as a worker would, one of the key at a time; return them."""
    delivered = []
    while claimable("default"):
        claimed = messages.claim("jobs", limit=9)
        assert len(claimed) <= 1
        assert claimed or not claimable("default")
        messages.complete_many(claimed)
        delivered += claimed
    return delivered


def drain_ids():
    return sorted(message.pk for message in drain())


@pytest.mark.parametrize("operation", [store, store_in_bulk])
def test_open_enqueue_delays_no_sender_claim_or_completion_of_its_key(other, operation):
    uncommitted = other.inside(lambda: operation(3))

    committed = store(2) + store_in_bulk()

    assert drain_ids() == committed
    other.commit()
    assert drain_ids() == uncommitted


@pytest.mark.parametrize("level", ["REPEATABLE READ", "SERIALIZABLE"])
def test_senders_of_one_key_commit_at_any_isolation_level(other, level):
    another = Caller()

    first = other.inside(isolation(level), store_in_bulk)
    second = another.inside(isolation(level), store_in_bulk)
    other.commit()
    another.commit()

    assert drain_ids() == first + second


def test_sender_with_an_old_snapshot_neither_fails_nor_jumps_the_queue(other):
    has_snapshot, may_store = Event(), Event()
    other.start_in_transaction(
        isolation("REPEATABLE READ"),
        messages.count,
        has_snapshot.set,
        lambda: may_store.wait(PATIENCE),
        store,
    )
    assert has_snapshot.wait(PATIENCE)
    store(3)
    drain()
    earlier = store(limit_key="b")

    may_store.set()
    later = other.commit()

    assert claim_ids("jobs", 1) + claim_ids("jobs", 1) == earlier + later


def test_senders_that_both_see_a_free_slot_do_not_exceed_the_limit(other):
    first = other.inside(store)
    second = store()
    other.commit()
    assert messages.filter(turn__gt=0).count() == 2

    assert drain_ids() == first + second


@pytest.mark.parametrize("options", [{"limit_key": "a"}, {"group_id": "a"}, {"priority": 0}])
def test_message_stored_during_the_last_claim_of_its_key_is_delivered(other, options):
    store(**options)
    late = other.inside(lambda: store(**options))

    last = claim_one("jobs")
    assert claim_ids("jobs") == []
    other.commit()
    last.complete()

    assert drain_ids() == late


def test_message_stored_during_the_last_completion_of_its_key_is_delivered(other):
    store()
    last = claim_one("jobs")
    late = other.inside(store)

    last.complete()
    assert claim_ids("jobs") == []
    other.commit()

    assert drain_ids() == late


@pytest.mark.parametrize("end", ENDS)
def test_atomic_completion_frees_its_slot_only_by_committing(other, end):
    store()
    held = claim_one("jobs")
    other.inside(held.complete)
    successor = store()
    assert claim_ids("jobs") == []

    ENDS[end](other)

    assert claim_ids("jobs") == (successor if end == "commit" else [])


def test_open_completion_delays_no_other_slot_of_its_key(other):
    Queue.objects.configure("jobs", max_in_flight_per_key=2)
    waiting = store(4)[1:]
    other.inside(claim_one("jobs").complete)

    assert drain_ids() == waiting


@pytest.mark.parametrize("end", ENDS)
def test_open_completion_of_a_group_passes_the_turn_on_by_committing(other, end):
    _, *rest = store(3, group_id="a")
    other.inside(claim_one("jobs").complete)
    assert claim_ids("jobs") == []

    ENDS[end](other)

    assert drain_ids() == (rest if end == "commit" else [])


@pytest.mark.parametrize("end", ENDS)
@pytest.mark.parametrize("index", [0, 1], ids=["admitted", "next"])
def test_key_goes_on_after_an_open_discard_has_ended(other, index, end):
    ids = store(3)
    other.inside(lambda: messages.discard(ids[index]))
    of_another_key = store(limit_key="b")
    delivered = []
    for _ in range(3):
        for message in messages.claim("jobs"):
            message.complete()
            delivered.append(message.pk)
    delivered.remove(*of_another_key)

    ENDS[end](other)

    if end == "commit":
        del ids[index]
    assert sorted(delivered + drain_ids()) == ids


def test_dirty_key_survives_a_transaction_that_only_locks_the_next_message(first):
    _, *rest = store(3)
    held = claim_one("jobs")
    first.begin()
    first.sql("SELECT FROM mqlite_messages WHERE id = %(id)s FOR UPDATE", id=rest[0])
    held.complete()
    admit_dirty_keys("default", limit=10)

    first.rollback()

    assert drain_ids() == rest


@pytest.mark.parametrize("end", ENDS)
def test_key_goes_on_after_an_open_cancel_of_the_message_that_awaits_a_token(other, clock, end):
    Queue.objects.configure("jobs", rate_per_key="1/s")
    _, scheduled, last = store(3)
    claim_one("jobs").complete()
    assert claim_ids("jobs") == []
    assert other.inside(lambda: messages.cancel(scheduled))
    clock.advance(1)
    assert (activate(), claim_ids("jobs")) == (0, [])

    ENDS[end](other)

    activate()
    assert claim_ids("jobs") == [last if end == "commit" else scheduled]


@pytest.mark.parametrize(("before", "after"), [(1, 3), (3, 1)])
def test_claim_that_waited_for_a_new_limit_applies_that_limit(other, before, after):
    Queue.objects.configure("jobs", fair=False, max_in_flight_per_key=before)
    store(5)
    claim_one("jobs")
    other.inside(lambda: Queue.objects.configure("jobs", max_in_flight_per_key=after))
    claimer = Caller()
    claimer.start(lambda: claim_ids("jobs"))
    claimer.wait_for_lock()

    other.commit()

    assert len(claimer.end()) == after - 1


def test_open_change_of_a_limit_delays_no_sender_or_completion(other):
    store()
    held = claim_one("jobs")
    other.inside(lambda: Queue.objects.configure("jobs", max_in_flight_per_key=2))

    waiting = store(3)
    held.complete()
    assert admit_dirty_keys("default", limit=10) == 0
    other.commit()

    assert claim_ids("jobs") == waiting[:2]


def test_change_of_the_rules_that_awaits_a_sender_delays_no_completion(other):
    committed = store(2)
    other.inside(store)
    operator = Caller()
    operator.start(lambda: Queue.objects.configure("jobs", dedup_window=60))
    operator.wait_for_lock()

    assert drain_ids() == committed

    other.commit()
    operator.end()


def test_deletion_of_a_queue_is_retried_after_a_deadlock_with_a_dirty_key(other, open_session):
    """The deletion holds the queue's row, and meets messages stored after its last batch."""
    latecomer, obstacle, settler = (open_session() for _ in range(3))
    lock_row = "SELECT FROM mqlite_messages WHERE id = %(id)s FOR UPDATE"
    ids = other.inside(lambda: store(2))
    latecomer.sql("BEGIN; SELECT FROM mqlite_queues FOR KEY SHARE")
    operator = Caller()
    operator.start(lambda: Queue.objects.delete_queue("jobs", everything=True))
    operator.wait_for_lock()
    other.commit()
    for session, id in zip((obstacle, settler), ids, strict=True):
        session.sql("BEGIN; SET LOCAL deadlock_timeout = '1h'")
        session.sql(lock_row, id=id)
    latecomer.rollback()
    wait_until(lambda: obstacle.sql(WAITS_FOR_THIS_TRANSACTION), "the deletion to reach a row")

    settler.start_sql("DELETE FROM mqlite_messages WHERE id = %(id)s; COMMIT", id=ids[1])
    settler.wait_for_lock()
    obstacle.rollback()

    settler.end()
    assert operator.end()


def debounce(data, **options):
    return enqueue("jobs", data, unique_key="document", debounce=5, **options)


def bodies(clock):
    clock.advance(5)
    activate()
    return [message.data for message in drain()]


@pytest.mark.parametrize("end", ENDS)
def test_message_that_falls_due_during_an_open_repeat_has_the_last_body(other, clock, end):
    debounce("first", limit_key="a")
    other.inside(lambda: debounce("last", limit_key="a"))

    assert bodies(clock) == []
    ENDS[end](other)

    assert bodies(clock) == ["last" if end == "commit" else "first"]


def test_repeat_that_waited_for_the_activation_becomes_a_new_message(other, clock, first):
    debounce("first", limit_key="a")
    first.begin()
    first.sql("UPDATE mqlite_messages SET state = 'active', unique_key = NULL")  # a fast reaper
    other.start(lambda: debounce("last", limit_key="a"))
    other.wait_for_lock()

    first.commit()
    other.end()

    assert bodies(clock) == ["first", "last"]


@pytest.mark.parametrize("end", ENDS)
def test_concurrent_repeats_become_one_message_with_the_last_body(other, clock, end):
    other.inside(lambda: debounce("first"))
    another = Caller()
    another.start(lambda: debounce("last"))
    another.wait_for_lock()

    ENDS[end](other)
    another.end()

    assert bodies(clock) == ["last"]


@pytest.mark.parametrize("group", ["a", "b"], ids=["same group", "another group"])
def test_repeat_waits_for_its_group_before_locking_a_message(other, clock, first, group):
    """Whoever holds a group may change its messages, so the other order would deadlock."""
    due = debounce("first", group_id="a")
    clock.advance(5)
    other.inside(lambda: store(group_id=group))
    repeat = Caller()
    repeat.start(lambda: debounce("last", group_id=group))
    repeat.wait_for_lock()

    free = first.sql("SELECT id FROM mqlite_messages FOR UPDATE SKIP LOCKED")

    other.commit()
    repeat.end()
    assert free == [(due.pk,)]
