"""Statements that end leases and messages, while another transaction works on the same rows.

Each test interleaves two connections step by step. Where a simpler statement would be wrong, the
test shows that first, so that nobody simplifies ours.
"""

import json
from dataclasses import dataclass

import pytest
from django.db import OperationalError, connection, connections, transaction

from django_mqlite import enqueue
from django_mqlite.models import Message, Queue
from django_mqlite.operations.changes import DELETE
from django_mqlite.operations.edits import redrive_with
from django_mqlite.operations.store.changes import changes_store
from django_mqlite.operations.store.dead_letters import dead_letters_store
from django_mqlite.operations.store.dead_letters.common import Redelivery
from django_mqlite.queue.upkeep.sweeps import repair_groups
from django_mqlite.store import for_connection
from django_mqlite.store.base.postgresql_locks import UNIQUE_KEYS, lock_names
from django_mqlite.store.base.rows import Finish, OrderingGroup, SettleResult
from django_mqlite.types import Completion, Lease
from django_mqlite.worker.upkeep.reaper import IN_USE_PAUSE, Reaper
from tests.support.engines import execute
from tests.support.operations import claim_ids, dead_letter, enqueue_and_claim, overwrite, state_of
from tests.support.waiting import wait_until

pytestmark = pytest.mark.postgresql_only("interleaves two transactions")

HOUR = 3_600_000
ERROR = json.dumps({"class": "app.Broken", "message": "no", "traceback": ""})


def now_ms() -> int:
    return execute(connection, "SELECT mqlite_now()")[0][0]


def columns(message_id: int) -> dict | None:
    return Message.objects.filter(pk=message_id).values().first()


def ids_of(**criteria) -> list[int]:
    return list(Message.objects.filter(**criteria).order_by("pk").values_list("pk", flat=True))


# -- The guard is on the row that is written ------------------------------------------------------

CLAIMED_AGAIN = """
    UPDATE mqlite_messages
       SET lock_token = 'new token', locked_until = mqlite_now() + 60000,
           delivery_count = delivery_count + 1
     WHERE id = %(id)s
"""

GUARD_IN_SUBSELECT = """
    DELETE FROM mqlite_messages
     WHERE id IN (SELECT id FROM mqlite_messages
                   WHERE id = %(id)s AND lock_token = %(token)s AND state = 'locked')
"""

FENCED = {
    "complete": lambda c, lease: (
        for_connection(c).settle.complete({lease: Completion()}, now=now_ms()) or None
    ),
    "retain": lambda c, lease: (
        for_connection(c).settle.complete({lease: Completion(retain_ms=HOUR)}, now=now_ms()) or None
    ),
    "abandon": lambda c, lease: for_connection(c).settle.abandon(
        lease, now=now_ms(), delay=0, chance=0, error=ERROR
    ),
    "retry_uncounted": lambda c, lease: for_connection(c).settle.retry_uncounted(
        lease, now=now_ms(), delay=5, error=None
    ),
    "reject": lambda c, lease: for_connection(c).settle.reject(
        lease, now=now_ms(), reason="R", description="", error=ERROR
    ),
    "defer": lambda c, lease: for_connection(c).settle.defer(lease, now=now_ms()),
    "renew": lambda c, lease: (
        for_connection(c).leases.renew([lease], now=now_ms(), lock_duration=HOUR) or None
    ),
    "set_progress": lambda c, lease: (
        for_connection(c).leases.set_progress(lease, "{}", now=now_ms()) or None
    ),
    "interrupt": lambda c, lease: (
        for_connection(c).leases.interrupt([lease], reason="", now=now_ms()) or None
    ),
    "release_lease": lambda c, lease: (
        for_connection(c).leases.release_lease(lease, reason="", now=now_ms()) or None
    ),
}


@pytest.fixture
def held(transactional_db) -> Message:
    Queue.objects.create_queue("jobs")
    return enqueue_and_claim("jobs")


def test_guard_in_a_subselect_deletes_a_message_under_a_new_lease(held, first, second):
    first.begin()
    first.sql(CLAIMED_AGAIN, id=held.pk)
    second.start_sql(GUARD_IN_SUBSELECT, id=held.pk, token=held.lock_token)
    second.wait_for_lock()
    first.commit()
    second.end()

    assert columns(held.pk) is None


@pytest.mark.rule("3.6")
@pytest.mark.parametrize("operation", FENCED)
def test_lease_lost_while_waiting_changes_nothing(held, first, second, operation):
    first.begin()
    first.sql(CLAIMED_AGAIN, id=held.pk)
    second.start(FENCED[operation], held.lease)
    second.wait_for_lock()
    first.commit()

    assert second.end() is None
    row = columns(held.pk)
    assert (row["state"], row["lock_token"], row["delivery_count"]) == ("locked", "new token", 2)


# -- The time is read after the wait --------------------------------------------------------------

TIME_BEFORE_THE_WAIT = """
    DELETE FROM mqlite_messages
     WHERE id = %(id)s AND lock_token = %(token)s
       AND state = 'locked' AND locked_until > %(now)s
"""


def end_lease_while_waiting(message, first, second, start):
    """Let the lease end while the second session waits for the first, which changes nothing.

    On a slow machine the lease may end before the wait begins; then a longer one is tried.
    """
    lease = "UPDATE mqlite_messages SET locked_until = mqlite_now() + %s WHERE id = %s"
    ended = "SELECT mqlite_now() > locked_until FROM mqlite_messages WHERE id = %s"
    first.begin()
    for lease_ms in (300, 1_500, 15_000):
        execute(connection, lease, [lease_ms, message.pk])
        first.sql("SELECT 1 FROM mqlite_messages WHERE id = %(id)s FOR UPDATE", id=message.pk)
        start()
        if second.waits_before_its_end():
            break
        second.end()
        first.sql("ROLLBACK AND CHAIN")
    second.wait_for_lock()
    wait_until(lambda: execute(connection, ended, [message.pk])[0][0], "the end of the lease")
    first.rollback()


def test_time_sampled_before_the_wait_settles_an_expired_lease(held, first, second):
    def complete():
        second.start_sql(TIME_BEFORE_THE_WAIT, id=held.pk, token=held.lock_token, now=now_ms())

    end_lease_while_waiting(held, first, second, complete)
    second.end()

    assert columns(held.pk) is None


@pytest.mark.rule("3.6")
@pytest.mark.parametrize(
    "operation", [operation for operation in FENCED if operation != "release_lease"]
)
def test_lease_that_ends_while_waiting_is_lost(held, first, second, operation):
    end_lease_while_waiting(
        held, first, second, lambda: second.start(FENCED[operation], held.lease)
    )

    assert second.end() is None
    assert columns(held.pk)["lock_token"] == held.lock_token


# -- Rows that refer to a message -----------------------------------------------------------------

# What PostgreSQL does to the message when a row with a foreign key to it is stored.
REFER = "SELECT 1 FROM mqlite_messages WHERE id = %(id)s FOR KEY SHARE"

UPDATING = [operation for operation in FENCED if operation not in ("complete", "retain")]


@pytest.mark.parametrize("operation", UPDATING)
def test_open_transaction_that_refers_to_the_message_delays_no_update(
    held, first, second, operation
):
    first.begin()
    first.sql(REFER, id=held.pk)

    assert FENCED[operation](second.connection, held.lease)
    first.rollback()


def test_open_transaction_that_refers_to_the_message_delays_no_release(held, first, second):
    overwrite(Message.objects.all(), locked_until=1)
    first.begin()
    first.sql(REFER, id=held.pk)

    assert release_expired(second.connection) == [held.pk]
    first.rollback()


# -- Receipts -------------------------------------------------------------------------------------


def look_for_the_receipt_first(c, lease):
    """Return whether the lease was held or settled by the same request."""
    if for_connection(c).settle.replayed([lease], "complete", "", now=now_ms()):
        return True
    settle = for_connection(c).settle
    settle.lock_messages([lease.id])
    parameters = {
        **settle.lease_values([lease]),
        "retains": [0],
        "results": [None],
        "expires_at": 0,
    }
    return bool(settle.COMPLETE.all(c, now=now_ms(), **parameters))


def complete(c, lease):
    return for_connection(c).settle.complete({lease: Completion()}, now=now_ms())


def test_receipt_that_is_looked_for_first_reports_a_completed_lease_as_lost(held, first, second):
    first.begin()
    complete(first.connection, held.lease)
    second.start(look_for_the_receipt_first, held.lease)
    second.wait_for_lock()
    first.commit()

    assert second.end() is False


@pytest.mark.rule("4.1")
def test_same_settle_on_two_connections_succeeds_on_both(held, first, second):
    first.begin()
    complete(first.connection, held.lease)
    second.start(complete, held.lease)
    second.wait_for_lock()
    first.commit()

    assert second.end() == {held.lease: SettleResult("completed", repeated=True)}


@pytest.mark.rule("4.1")
def test_settle_that_is_rolled_back_leaves_the_lease_to_the_other(held, first, second):
    first.begin()
    complete(first.connection, held.lease)
    second.start(complete, held.lease)
    second.wait_for_lock()
    first.rollback()

    assert second.end() == {held.lease: SettleResult("completed")}
    assert columns(held.pk) is None


# -- The end of a head and a message that arrives -------------------------------------------------


@pytest.fixture
def groups(transactional_db) -> Queue:
    return Queue.objects.create_queue("groups", ordering_mode="group_fifo", max_attempts=1)


WITHOUT_TRIGGERS = "SET session_replication_role = replica"

PROMOTE = """
    UPDATE mqlite_messages SET blocked = false
     WHERE id = (SELECT min(id) FROM mqlite_messages
                  WHERE queue = 'groups' AND line = 'a' AND blocked)
"""

ARRIVE = """
    INSERT INTO mqlite_messages (queue, line, group_id, blocked, enqueued_at, body)
    VALUES ('groups', 'a', 'a', true, mqlite_now(), '')
"""


def has_head() -> bool:
    return bool(ids_of(queue="groups", blocked=False))


def test_head_that_ends_without_the_lock_of_its_group_leaves_the_group_stuck(groups, first, second):
    head = enqueue_and_claim("groups", group_id="a")
    second.sql(WITHOUT_TRIGGERS)

    first.begin()
    first.sql(ARRIVE)
    second.sql("DELETE FROM mqlite_messages WHERE id = %(id)s", id=head.pk)
    second.sql(PROMOTE)
    first.commit()

    assert ids_of(queue="groups")
    assert not has_head()


@dataclass(frozen=True)
class End:
    """A way to end the head of an ordering group: its state before, and the store's function."""

    prepare: object
    end: object


def claimed(**options):
    return enqueue_and_claim("groups", group_id="a", **options)


def scheduled():
    return enqueue("groups", None, group_id="a", delay=60)


def active():
    return enqueue("groups", None, group_id="a")


def expired():
    message = enqueue("groups", None, group_id="a", ttl=1)
    overwrite(Message.objects.filter(pk=message.pk), expires_at=1)
    return message


def delete(connection, ids):
    DELETE.lock(connection, ids)
    return changes_store(connection).delete(ids)


ENDS = {
    "complete": End(claimed, FENCED["complete"]),
    "retain": End(claimed, FENCED["retain"]),
    "abandon at the limit": End(claimed, FENCED["abandon"]),
    "reject": End(claimed, FENCED["reject"]),
    "release at the limit": End(claimed, FENCED["release_lease"]),
    "cancel": End(scheduled, lambda c, m: changes_store(c).cancel(m.id, queue=None)),
    "discard": End(active, lambda c, m: changes_store(c).discard([m.id], ["active"], now=now_ms())),
    "delete": End(active, lambda c, m: delete(c, [m.id])),
    "expire": End(
        expired, lambda c, m: for_connection(c).sweeps.dead_letter_ttl_expired([m.id], now=now_ms())
    ),
    "delete expired": End(
        expired, lambda c, m: for_connection(c).sweeps.delete_ttl_expired([m.id], now=now_ms())
    ),
}


@pytest.mark.rule("6.6")
@pytest.mark.parametrize("way", ENDS)
def test_message_that_arrives_while_the_head_ends_becomes_the_head(groups, first, second, way):
    head = ENDS[way].prepare()
    first.begin()
    first.sql(ARRIVE)

    lease = Lease(queue="groups", id=head.pk, lock_token=head.lock_token or "")
    second.start(ENDS[way].end, lease)
    second.wait_for_lock()
    first.commit()

    assert second.end()
    (arrived,) = ids_of(queue="groups", state="active")
    assert columns(arrived)["blocked"] is False


# -- Ordering groups without a head ----------------------------------------------------------------


@pytest.fixture
def group_without_head(groups, second) -> int:
    """Store a message without the triggers, as logical replication does; return its id."""
    second.sql(WITHOUT_TRIGGERS)
    second.sql(ARRIVE)
    (stored,) = ids_of(queue="groups", blocked=True)
    return stored


def repair(after=OrderingGroup()) -> OrderingGroup:  # noqa: B008 - a frozen value
    return repair_groups("default", after)


def test_group_without_a_head_gets_one(group_without_head):
    assert not claim_ids("groups")

    assert repair() == OrderingGroup()

    assert claim_ids("groups") == [group_without_head]


def test_group_with_a_head_is_left_alone(groups):
    head, waiting = (enqueue("groups", None, group_id="a") for _ in range(2))

    repair()

    assert ids_of(blocked=False) == [head.pk]
    assert ids_of(blocked=True) == [waiting.pk]


def test_group_in_use_gets_its_head_later(group_without_head, first):
    first.begin()
    first.sql("SELECT mqlite_lock_line('groups', 'a')")

    repair()
    assert not has_head()

    first.rollback()
    repair()
    assert has_head()


def test_repair_goes_on_after_its_limit(groups, second, monkeypatch):
    monkeypatch.setattr("django_mqlite.queue.upkeep.sweeps.GROUPS_PER_REPAIR", 2)
    second.sql(WITHOUT_TRIGGERS)
    for group in ("a", "b", "c"):
        second.sql(ARRIVE.replace("'a'", f"'{group}'"))

    after = repair()
    assert after == OrderingGroup("groups", "b")
    assert len(ids_of(blocked=False)) == 2

    assert repair(after) == OrderingGroup()
    assert len(ids_of(blocked=False)) == 3


# -- Sweeps do not wait ---------------------------------------------------------------------------


@pytest.fixture
def two_expired(transactional_db) -> list[Message]:
    Queue.objects.create_queue("jobs")
    for _ in range(2):
        enqueue("jobs", None)
    messages = Message.objects.claim("jobs", limit=2)
    overwrite(Message.objects.all(), locked_until=1)
    return messages


SELECT_FOR_UPDATE = "SELECT 1 FROM mqlite_messages WHERE id = %(id)s FOR UPDATE"


def release_expired(c):
    return [
        released.id
        for released in for_connection(c).leases.release_expired_leases(now=now_ms(), limit=10)
    ]


def test_sweep_leaves_out_what_another_transaction_uses(two_expired, first, second):
    busy, free = two_expired
    first.begin()
    first.sql(SELECT_FOR_UPDATE, id=busy.pk)

    assert release_expired(second.connection) == [free.pk]
    first.rollback()
    assert release_expired(second.connection) == [busy.pk]


def test_reaper_does_not_spin_while_a_due_message_is_in_use(two_expired, first):
    first.begin()
    for message in two_expired:
        first.sql(SELECT_FOR_UPDATE, id=message.pk)

    assert Reaper("default").poll() == IN_USE_PAUSE
    first.rollback()


@pytest.mark.parametrize(
    "due",
    [
        {"state": "scheduled", "visible_at": 1},
        {"expires_at": 1},
        {"state": "completed", "kept_until": 1},
    ],
    ids=str,
)
def test_message_in_use_is_not_a_leftover_of_a_sweep(first, due):
    Queue.objects.create_queue("jobs")
    message = enqueue("jobs", None)
    overwrite(Message.objects.all(), **due)
    first.begin()
    first.sql(SELECT_FOR_UPDATE, id=message.pk)

    assert not for_connection(connection).sweeps.has_leftovers(due_at=now_ms())
    first.rollback()


def test_two_reapers_share_the_expired_leases(two_expired, first, second):
    first.begin()
    taken = for_connection(first.connection).leases.release_expired_leases(now=now_ms(), limit=1)

    rest = release_expired(second.connection)
    first.commit()

    assert sorted([released.id for released in taken] + rest) == [m.pk for m in two_expired]
    assert [row["delivery_count"] for row in Message.objects.values()] == [1, 1]


def test_sweep_leaves_out_a_group_that_another_transaction_uses(groups, first, second):
    head = claimed()
    overwrite(Message.objects.all(), locked_until=1)
    first.begin()
    first.sql(ARRIVE)

    assert release_expired(second.connection) == []
    first.commit()
    assert release_expired(second.connection) == [head.pk]
    (arrived,) = ids_of(state="active")
    assert columns(arrived)["blocked"] is False


def test_due_message_that_another_transaction_uses_is_activated_later(first, second):
    Queue.objects.create_queue("jobs")
    busy, free = (enqueue("jobs", None, delay=60) for _ in range(2))
    overwrite(Message.objects.all(), visible_at=1)
    first.begin()
    first.sql(SELECT_FOR_UPDATE, id=busy.pk)

    assert for_connection(second.connection).sweeps.activate_due(now=now_ms(), limit=10) == 1
    assert state_of(free) == "active"


@pytest.mark.parametrize("in_a_group", [False, True])
def test_ttl_sweep_finds_only_what_no_other_transaction_uses(groups, first, second, in_a_group):
    busy = expired()
    first.begin()
    if in_a_group:
        first.sql(ARRIVE)
    else:
        first.sql(SELECT_FOR_UPDATE, id=busy.pk)

    assert for_connection(second.connection).sweeps.find_ttl_expired(now=now_ms(), limit=10) == (
        [],
        [],
    )
    first.rollback()
    assert for_connection(second.connection).sweeps.find_ttl_expired(now=now_ms(), limit=10) == (
        [busy.pk],
        [],
    )


def test_retention_finds_only_what_no_other_transaction_uses(first, second):
    Queue.objects.create_queue("jobs", retain_completed=1)
    completed = enqueue_and_claim("jobs")
    completed.complete()
    dead = dead_letter("jobs")
    overwrite(Message.objects.all(), kept_until=1, finished_at=1)

    def found():
        return (
            for_connection(second.connection).retention.completed_to_prune(now=now_ms(), limit=10),
            list(
                dict(
                    for_connection(second.connection).retention.dead_letters_until(
                        "jobs", Finish(), limit=10
                    )
                )
            ),
        )

    first.begin()
    for message in (completed, dead):
        first.sql(SELECT_FOR_UPDATE, id=message.pk)

    assert found() == ([], [])
    first.rollback()
    assert found() == ([completed.pk], [dead.pk])


# -- Batches are locked by id ---------------------------------------------------------------------

# Nested loops visit the rows in the order of the list, as any plan may.
IN_THE_ORDER_OF_THE_LIST = """
    SET enable_hashjoin = off; SET enable_mergejoin = off; SET enable_seqscan = off;
    SET enable_material = off
"""

UNSORTED_BATCH = """
    UPDATE mqlite_messages AS m SET locked_until = locked_until + 1
      FROM unnest(%(ids)s::bigint[]) AS batch (id)
     WHERE m.id = batch.id
"""

BATCHES = {
    "complete": lambda c, batch: for_connection(c).settle.complete(
        {m.lease: Completion() for m in batch}, now=now_ms()
    ),
    "renew": lambda c, batch: for_connection(c).leases.renew(
        [m.lease for m in batch], now=now_ms(), lock_duration=HOUR
    ),
    "interrupt": lambda c, batch: for_connection(c).leases.interrupt(
        [m.lease for m in batch], reason="", now=now_ms()
    ),
    "discard": lambda c, batch: changes_store(c).discard(
        [m.pk for m in batch], ["locked"], now=now_ms()
    ),
    "purge": lambda c, batch: for_connection(c).retention.purge([m.pk for m in batch]),
    "redrive": lambda c, batch: dead_letters_store(c).redrive(
        [Redelivery(m.pk, 0) for m in batch], now=now_ms()
    ),
    "prune": lambda c, batch: for_connection(c).retention.prune_completed([m.pk for m in batch]),
    "delete": lambda c, batch: delete(c, [m.pk for m in batch]),
    "activate": lambda c, batch: changes_store(c).activate([m.pk for m in batch], now=now_ms()),
    "expire": lambda c, batch: for_connection(c).sweeps.delete_ttl_expired(
        [m.pk for m in batch], now=now_ms()
    ),
}


@pytest.fixture
def three(transactional_db) -> list[Message]:
    Queue.objects.create_queue("jobs")
    for _ in range(3):
        enqueue("jobs", None)
    return Message.objects.claim("jobs", limit=3)


def start_in_opposite_orders(three, run, open_session):
    """Start both orders while a third session holds the row in the middle; return both."""
    one, middle, other = three
    blocker, forwards, backwards = (open_session() for _ in range(3))
    blocker.begin()
    blocker.sql(SELECT_FOR_UPDATE, id=middle.pk)
    for session, batch in ((forwards, [one, middle, other]), (backwards, [other, middle, one])):
        session.sql(IN_THE_ORDER_OF_THE_LIST)
        run(session, batch)
        session.wait_for_lock()
    blocker.commit()
    return forwards, backwards


def test_batches_in_opposite_orders_deadlock_without_an_order(three, open_session):
    both = start_in_opposite_orders(
        three, lambda s, batch: s.start_sql(UNSORTED_BATCH, ids=[m.pk for m in batch]), open_session
    )

    errors = []
    for session in both:
        try:
            session.end()
        except OperationalError as error:
            errors.append(error.__cause__.sqlstate)
    assert errors == ["40P01"]


@pytest.mark.parametrize("operation", BATCHES)
def test_batches_in_opposite_orders_wait_for_each_other(three, open_session, operation):
    def in_transaction(connection, batch):
        with connection.connection.transaction():
            BATCHES[operation](connection, batch)

    both = start_in_opposite_orders(
        three, lambda s, batch: s.start(in_transaction, batch), open_session
    )

    for session in both:
        session.end()


# -- Redrive --------------------------------------------------------------------------------------

STORE_KEY = """
    INSERT INTO mqlite_messages (queue, unique_key, enqueued_at, body)
    VALUES ('jobs', 'k', mqlite_now(), '')
"""


def test_dead_letter_is_not_redriven_while_a_message_with_its_key_is_stored(first, second):
    Queue.objects.create_queue("jobs")
    dead = dead_letter("jobs", unique_key="k")
    first.begin()
    lock_names(first.connection, UNIQUE_KEYS, [("jobs", "k")])
    first.sql(STORE_KEY)

    second.start(lambda c: dead_letters_store(c).redrive([Redelivery(dead.pk, 0)], now=now_ms()))
    second.wait_for_lock()
    first.commit()

    assert second.end() == {}
    assert state_of(dead) == "dead_lettered"


@pytest.mark.parametrize("into", ["jobs", "groups"])
def test_dead_letter_is_moved_once_by_two_operators(groups, first, second, into):
    Queue.objects.create_queue("jobs")
    dead = dead_letter("jobs", group_id="a")
    first.begin()
    redelivery = [Redelivery(dead.pk, 0)]
    copies = dead_letters_store(first.connection).redrive_into(redelivery, into, now=now_ms())
    assert list(copies) == [dead.pk]

    second.start(lambda c: dead_letters_store(c).redrive_into(redelivery, into, now=now_ms()))
    second.wait_for_lock()
    first.commit()

    assert second.end() == {}
    assert len(ids_of()) == 1


@pytest.mark.parametrize("options", [{}, {"unique_key": "u"}, {"group_id": "g"}])
def test_edited_copy_is_stored_once_by_two_operators(second, options):
    def edit(own):
        connections["default"] = own  # only in the session's thread
        return redrive_with("default", dead.pk, 2)

    Queue.objects.create_queue("jobs")
    dead = dead_letter("jobs", **options)
    with transaction.atomic():
        redrive_with("default", dead.pk, 1)
        second.start(edit)
        second.wait_for_lock()

    assert second.end() is None
    assert len(ids_of()) == 1
