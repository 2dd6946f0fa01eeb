"""Operations that store and claim messages, while another transaction does the same.

As in test_settling_beside_others, the tests show what simpler statements would do.
"""

from functools import partial
from threading import Event

import pytest
from django.db import IntegrityError, connection, transaction

from django_mqlite import Draft, TransactionRefused, enqueue, enqueue_many
from django_mqlite.models import Message, Queue
from django_mqlite.queue.delivery.claim import settle_and_claim
from django_mqlite.queue.delivery.claim_rows import ClaimOptions, claim_rows
from django_mqlite.queue.delivery.settle import Settlement
from django_mqlite.timing import now_ms
from django_mqlite.transactions import TransactionConflict
from django_mqlite.types import Completion
from tests.support.engines import execute
from tests.support.operations import claim_ids, claim_one
from tests.support.sessions import Caller
from tests.support.waiting import PATIENCE

pytestmark = [
    pytest.mark.postgresql_only("interleaves two transactions"),
    pytest.mark.django_db(transaction=True),
]


@pytest.fixture
def jobs(transactional_db) -> Queue:
    return Queue.objects.create_queue("jobs")


@pytest.fixture
def groups(transactional_db) -> Queue:
    return Queue.objects.create_queue("groups", ordering_mode="group_fifo")


@pytest.fixture
def strict(transactional_db) -> Queue:
    return Queue.objects.create_queue("strict", ordering_mode="strict_fifo")


def store(queue, **options):
    return lambda: enqueue(queue, None, **options)


def count() -> int:
    return Message.objects.count()


# -- Ordering groups -------------------------------------------------------------------------------

STORE = """
    INSERT INTO mqlite_messages (queue, line, group_id, blocked, enqueued_at, body)
    VALUES ('groups', 'a', 'a', {blocked}, 0, '')
    RETURNING id
"""
STORE_BLOCKED, STORE_HEAD = STORE.format(blocked="true"), STORE.format(blocked="false")


def test_first_messages_of_a_group_fail_without_a_lock(groups, first, second):
    for session in (first, second):
        session.sql("SET session_replication_role = replica")
    first.begin()
    first.sql(STORE_HEAD)
    second.start_sql(STORE_HEAD)
    second.wait_for_lock()
    first.commit()

    with pytest.raises(IntegrityError, match="mqlite_messages_head"):
        second.end()


def test_lock_of_a_group_after_the_id_changes_the_order(groups, first, second):
    first.begin()
    first.sql("SELECT mqlite_lock_line('groups', 'a')")
    second.start_sql(STORE_BLOCKED)  # takes its id, then waits in the trigger
    second.wait_for_lock()
    ((later,),) = first.sql(STORE_BLOCKED)
    first.commit()
    ((earlier,),) = second.end()

    assert earlier < later
    assert Message.objects.get(blocked=False).pk == later


@pytest.mark.rule("6.1")
@pytest.mark.parametrize(("queue", "options"), [("groups", {"group_id": "a"}), ("strict", {})])
def test_order_of_a_group_is_the_order_of_the_commits(groups, strict, queue, options):
    one, other = Caller(), Caller()
    first = one.inside(store(queue, **options))
    other.start(store(queue, **options))
    other.wait_for_lock()
    third = enqueue("groups", None, group_id="other").pk
    one.commit()
    second = other.end()

    assert first.pk < second.pk
    assert claim_one(queue).pk in (first.pk, third)
    assert Message.objects.get(pk=second.pk).blocked


@pytest.mark.rule("6.1")
def test_message_behind_a_first_one_that_is_rolled_back_is_the_head(groups):
    one, other = Caller(), Caller()
    one.inside(store("groups", group_id="a"))
    other.start(store("groups", group_id="a"))
    other.wait_for_lock()
    one.roll_back()
    stored = other.end()

    assert claim_one("groups").pk == stored.pk


def test_other_queues_do_not_wait_for_a_group(groups, jobs):
    one = Caller()
    one.inside(store("groups", group_id="a"))

    assert enqueue("jobs", None).pk
    one.commit()


# -- Duplicates -----------------------------------------------------------------------------------

LOOK = "SELECT 1 FROM mqlite_dedup WHERE queue = 'deduplicated' AND key = 'id:k'"
STORE_DEDUPLICATED = """
    INSERT INTO mqlite_messages (queue, message_id, enqueued_at, body)
    VALUES ('deduplicated', 'k', 0, '')
"""
REMEMBER = """
    INSERT INTO mqlite_dedup (queue, key, data_sha256, message, expires_at)
    VALUES ('deduplicated', 'id:k', '', 1, 253402300799999)
    ON CONFLICT (queue, key) DO UPDATE SET message = excluded.message
"""


@pytest.fixture
def deduplicated(transactional_db) -> Queue:
    return Queue.objects.create_queue("deduplicated", dedup_window=60)


def test_look_before_the_write_stores_two_messages_under_one_key(deduplicated, first, second):
    for session in (first, second):
        session.begin()
        assert session.sql(LOOK) == []
        session.sql(STORE_DEDUPLICATED)
    first.sql(REMEMBER)
    first.commit()
    second.sql(REMEMBER)
    second.commit()

    assert count() == 2


KEYS = {
    "message_id": ("deduplicated", {"message_id": "k"}),
    "data": ("deduplicated", {}),
    "unique_key": ("jobs", {"unique_key": "k"}),
}


@pytest.mark.rule("5.6")
@pytest.mark.parametrize("key", KEYS)
def test_two_senders_of_a_key_store_one_message(deduplicated, jobs, key):
    queue, options = KEYS[key]
    one, other = Caller(), Caller()
    original = one.inside(store(queue, **options))
    other.start(store(queue, **options))
    other.wait_for_lock()
    one.commit()

    repeated = other.end()
    assert (repeated.pk, repeated.duplicate) == (original.pk, True)
    assert count() == 1


@pytest.mark.rule("5.6")
@pytest.mark.parametrize("key", KEYS)
def test_sender_that_rolls_back_leaves_the_key_to_the_other(deduplicated, jobs, key):
    queue, options = KEYS[key]
    one, other = Caller(), Caller()
    one.inside(store(queue, **options))
    other.start(store(queue, **options))
    other.wait_for_lock()
    one.roll_back()

    assert not other.end().duplicate
    assert count() == 1


# -- Claims ---------------------------------------------------------------------------------------

CLAIM_WITHOUT_SKIP_LOCKED = """
    UPDATE mqlite_messages
       SET state = 'locked', lock_token = id::text, locked_until = mqlite_now() + 60000,
           delivery_count = delivery_count + 1
     WHERE id IN (SELECT id FROM mqlite_messages
                   WHERE queue = 'jobs' AND state = 'active' ORDER BY id LIMIT 2)
    RETURNING id
"""


def test_claim_that_waits_takes_messages_that_another_claim_has_taken(jobs, first, second):
    for _ in range(2):
        enqueue("jobs", None)
    first.begin()
    taken = first.sql(CLAIM_WITHOUT_SKIP_LOCKED)
    second.start_sql(CLAIM_WITHOUT_SKIP_LOCKED)
    second.wait_for_lock()
    first.commit()

    assert sorted(second.end()) == sorted(taken)
    assert {row["delivery_count"] for row in Message.objects.values()} == {2}


@pytest.mark.rule("2.1")
def test_claims_beside_each_other_take_different_messages(jobs, first):
    messages = [enqueue("jobs", None).pk for _ in range(4)]
    first.begin()
    taken = {id for (id,) in first.sql(CLAIM_WITHOUT_SKIP_LOCKED)}

    assert claim_ids("jobs") == [id for id in messages if id not in taken]
    first.commit()


@pytest.mark.rule("1.2")
def test_messages_become_visible_in_the_order_of_the_commits(jobs):
    one = Caller()
    earlier = one.inside(store("jobs"))
    later = enqueue("jobs", None)

    assert earlier.pk < later.pk
    assert claim_ids("jobs") == [later.pk]
    one.commit()
    assert claim_ids("jobs") == [earlier.pk]


@pytest.mark.rule("4.5")
def test_two_claims_of_one_attempt_get_the_same_message(jobs, first):
    for _ in range(2):
        enqueue("jobs", None)
    others = [Caller(), Caller()]
    first.begin()
    first.sql("LOCK TABLE mqlite_receive_attempts IN ACCESS EXCLUSIVE MODE")
    for other in others:
        other.start(lambda: claim_ids_of_attempt("again"))
        other.wait_for_lock()
    first.commit()

    one, other = (caller.end() for caller in others)
    assert one == other
    assert len(one) == 1


def claim_ids_of_attempt(attempt_id):
    return [m.pk for m in Message.objects.claim("jobs", limit=1, attempt_id=attempt_id)]


@pytest.mark.parametrize("operation", [enqueue, enqueue_many])
def test_enqueue_beside_a_change_of_the_queue_follows_the_new_rules(jobs, operation):
    operator, sender = Caller(), Caller()
    operator.inside(lambda: Queue.objects.create_queue("jobs", ordering_mode="strict_fifo"))
    sender.start(lambda: operation("jobs", [None]))
    sender.wait_for_lock()

    operator.commit()
    sender.end()

    assert Message.objects.get().line == ""


def test_configured_isolation_level_applies_to_a_single_enqueue(groups, monkeypatch):
    options = connection.settings_dict["OPTIONS"]
    monkeypatch.setitem(options, "options", "-c default_transaction_isolation=serializable")
    monkeypatch.setitem(options, "isolation_level", 2)  # read committed
    earlier, later = Caller(), Caller()
    earlier.inside(IN_GROUP_A)
    later.start(IN_GROUP_A)
    later.wait_for_lock()

    earlier.commit()

    assert later.end().blocked


def test_rollback_of_a_claim_in_a_transaction_would_undo_a_lease_in_use(jobs, first):
    message = enqueue("jobs", None)
    first.begin()
    claim_rows(first.connection, "jobs", ClaimOptions(), now=now_ms())
    first.rollback()

    with transaction.atomic(), pytest.raises(TransactionRefused):
        claim_one("jobs")

    again = claim_one("jobs")
    assert (again.pk, again.delivery_count) == (message.pk, 1)


def test_group_commits_of_two_workers_do_not_wait_for_each_other(jobs):
    ids = [message.pk for message in enqueue_many("jobs", range(4))]
    held = [Settlement(message=claim_one("jobs"), outcome=Completion()) for _ in range(2)]
    turn = partial(settle_and_claim, "default", queues=["jobs"], limit=1, worker="worker")
    other = Caller()

    results = [other.inside(lambda: turn(held[:1])), turn(held[1:])]
    other.commit()

    assert [(settled, claimed.pk) for (settled,), (claimed,) in results] == [
        (True, ids[2]),
        (True, ids[3]),
    ]


# -- Deadlocks ------------------------------------------------------------------------------------

IN_GROUP_A, IN_GROUP_B = store("groups", group_id="a"), store("groups", group_id="b")


def lock(session, group):
    return session.sql("SELECT mqlite_lock_line('groups', %(group)s)", group=group)


def groups_in_the_order_of_their_locks():
    bucket = "SELECT mqlite_bucket('groups', %s)"
    buckets = [execute(connection, bucket, [group])[0][0] for group in ("a", "b")]
    assert buckets[0] != buckets[1]
    return ("a", "b") if buckets[0] < buckets[1] else ("b", "a")


@pytest.fixture
def patient(first):
    """A session that never gives way in a deadlock."""
    first.sql("SET deadlock_timeout = '600s'")
    first.begin()
    return first


@pytest.mark.rule("6.8")
def test_opposite_order_of_two_groups_is_a_clear_error_in_the_callers_transaction(groups, patient):
    has_a, may_go_on = Event(), Event()
    lock(patient, "b")
    caller = Caller()
    caller.start_in_transaction(IN_GROUP_A, has_a.set, lambda: may_go_on.wait(PATIENCE), IN_GROUP_B)
    assert has_a.wait(PATIENCE)
    patient.start(lambda _: lock(patient, "a"))
    patient.wait_for_lock()
    may_go_on.set()

    with pytest.raises(TransactionConflict, match=r"repeat the whole atomic\(\) block"):
        caller.end()
    patient.end()
    patient.commit()
    assert count() == 0


@pytest.mark.rule("6.8")
def test_operation_repeats_its_own_transaction_after_a_deadlock(groups, patient, second):
    lower, higher = groups_in_the_order_of_their_locks()
    lock(patient, higher)
    second.begin()
    lock(second, lower)
    drafts = [Draft(None, group_id=lower), Draft(None, group_id=higher)]
    caller = Caller()
    caller.start(lambda: Message.objects.enqueue_many("groups", drafts))
    caller.wait_for_lock()
    patient.start(lambda _: lock(patient, lower))
    patient.wait_for_lock()
    second.commit()  # the caller gets the first group, and both wait for each other

    patient.end()
    patient.commit()
    assert [message.group_id for message in caller.end()] == [lower, higher]
    assert count() == 2
