"""Batches, unique keys, limits and claims that delete, beside a transaction that uses the same."""

import pytest
from django.db import connection

from django_mqlite import enqueue
from django_mqlite.message import new_message
from django_mqlite.models import Message, Queue
from django_mqlite.store import for_connection
from django_mqlite.store.limits import queue_limits
from tests.support.engines import Running, execute
from tests.support.waiting import wait_until

pytestmark = pytest.mark.postgresql_only("interleaves two transactions")


def now_ms() -> int:
    return execute(connection, "SELECT mqlite_now()")[0][0]


def store(other, queue="jobs", **options):
    """Store a message in the transaction of another connection."""
    message = new_message(queue, None, max_body_bytes=100, encoder=None, **options)
    return for_connection(other).enqueue.enqueue(message, now=now_ms(), deduplicated=True)


def store_unless_duplicate(other, data, message_id):
    """Store a message, or return the id of the one that has the same deduplication key."""
    message = new_message("jobs", data, max_body_bytes=100, encoder=None, message_id=message_id)
    original = for_connection(other).duplicates.original_of(message, now=now_ms())
    if original is not None:
        return original
    stored = for_connection(other).enqueue.enqueue(message, now=now_ms(), deduplicated=True)
    for_connection(other).duplicates.remember_key(message, stored.id, now=now_ms())
    return stored.id


def take(other, limit=2, **options):
    """Claim messages in the transaction of another connection; return their ids."""
    defaults = {"within_limits": False, "worker": None, "lock_duration": None}
    options = defaults | {"secret": "s"} | options
    return [
        row.id
        for row in for_connection(other).claim.claim("jobs", now=now_ms(), limit=limit, **options)
    ]


def group_of(**criteria):
    rows = Message.objects.filter(**criteria).order_by("pk")
    return list(rows.values_list("pk", "blocked"))


@pytest.fixture
def jobs(transactional_db):
    return Queue.objects.create_queue("jobs")


def test_batches_of_the_same_groups_wait_and_keep_their_order(jobs, first, second):
    def store_both(other, groups):
        messages = [
            new_message("jobs", None, max_body_bytes=100, encoder=None, group_id=group)
            for group in groups
        ]
        return for_connection(other).enqueue.enqueue_many(messages, now=now_ms())

    first.begin()
    heads = store_both(first.connection, ["a", "b"])
    second.start(store_both, ["b", "a"])
    second.wait_for_lock()

    first.commit()
    followers = second.end()

    assert group_of() == [(m.id, False) for m in heads] + [(m.id, True) for m in followers]


def test_other_groups_and_messages_without_a_group_do_not_wait(jobs, first, second):
    first.begin()
    store(first.connection, group_id="g")

    assert store(second.connection, group_id="another group").line == "another group"
    assert store(second.connection).line is None


# -- Keys -----------------------------------------------------------------------------------------


@pytest.fixture
def deduplicated(transactional_db):
    return Queue.objects.create_queue("jobs", dedup_window=60)


def test_reserved_key_without_a_message_is_free_again(deduplicated, first, second):
    message = new_message("jobs", 1, max_body_bytes=100, encoder=None, message_id="key")
    assert for_connection(first.connection).duplicates.original_of(message, now=now_ms()) is None

    assert store_unless_duplicate(second.connection, 1, "key") == Message.objects.get().pk


def test_second_sender_of_a_unique_key_waits_and_stores_nothing(jobs, first, second):
    first.begin()
    holder = store(first.connection, unique_key="k")
    second.start(store, unique_key="k")
    second.wait_for_lock()

    first.commit()

    assert second.end() is None
    (row,) = for_connection(connection).duplicates.holders("jobs", ["k"])
    assert row.id == holder.id


def test_former_key_is_locked_only_if_a_message_has_it(jobs, first, second):
    holder = store(connection, unique_key="held")
    first.begin()
    duplicates = for_connection(first.connection).duplicates

    rows = duplicates.holders("jobs", ["new"], ["held", "unused"])

    assert [row.id for row in rows] == [holder.id]
    second.start(store, unique_key="unused")
    assert second.end() is not None
    second.start(store, unique_key="held")
    second.wait_for_lock()
    first.commit()
    assert second.end() is None


def test_enqueue_waits_for_a_unique_key_and_returns_the_holder(jobs, first):
    first.begin()
    holder = store(first.connection, unique_key="k")
    results = []
    sender = Running(lambda: results.append(enqueue("jobs", None, unique_key="k")))
    wait_until(lambda: execute(connection, "SELECT 1 FROM pg_locks WHERE NOT granted"), "a wait")

    first.commit()

    assert sender.end() is None
    assert [(message.pk, message.duplicate) for message in results] == [(holder.id, True)]


# -- Claims ---------------------------------------------------------------------------------------


def test_claim_and_delete_passes_over_a_group_that_is_in_use(jobs, first, second):
    enqueue("jobs", None, group_id="g")
    other = enqueue("jobs", None, group_id="other group")
    first.begin()
    store(first.connection, group_id="g")

    rows = for_connection(second.connection).claim.claim_and_delete(
        "jobs", now=now_ms(), limit=5, within_limits=False
    )

    assert [row.id for row in rows] == [other.pk]


def test_claims_of_a_limited_queue_count_each_other(transactional_db, first, second):
    Queue.objects.create_queue("jobs", max_in_flight=2)
    for _ in range(4):
        enqueue("jobs", None)

    def take_within_limits(other):
        room = for_connection(other).limits.limits_for_claim("jobs", now=now_ms()).room
        return take(other, limit=room, within_limits=True) if room else []

    first.begin()
    assert len(take_within_limits(first.connection)) == 2
    second.begin()
    second.start(take_within_limits)
    second.wait_for_lock()

    first.commit()

    assert second.end() == []


def test_claim_reads_the_starts_and_the_time_after_its_wait(transactional_db, first, second):
    Queue.objects.create_queue("jobs", rate="5/h")
    first.begin()
    limits = for_connection(first.connection).limits
    limits.write_quota("jobs", limits.limits_for_claim("jobs", now=0).quota.with_starts(3, 3))
    second.begin()
    second.start(lambda other: for_connection(other).limits.limits_for_claim("jobs", now=0))
    second.wait_for_lock()
    released_at = now_ms()

    first.commit()

    after_wait = second.end()
    assert after_wait.room == 2
    assert after_wait.at >= released_at


@pytest.mark.rule("17.2")
def test_lease_that_is_being_renewed_counts_towards_the_limit(transactional_db, first):
    """The renewal began before the lease expired, and commits after it."""
    Queue.objects.create_queue("jobs", max_in_flight=1)
    for _ in range(2):
        enqueue("jobs", None)
    (held,) = Message.objects.claim("jobs", lock_duration=60)
    first.begin()
    for_connection(first.connection).leases.renew([held.lease], now=now_ms(), lock_duration=120_000)
    after_expiry = now_ms() + 61_000

    beside = for_connection(connection).limits.limits_for_claim("jobs", now=after_expiry)
    first.rollback()
    afterwards = for_connection(connection).limits.limits_for_claim("jobs", now=after_expiry)

    assert (beside.room, afterwards.room) == (0, 1)


@pytest.mark.rule("17.2")
def test_renewal_that_commits_during_a_claim_counts_towards_the_limit(
    transactional_db, first, monkeypatch
):
    Queue.objects.create_queue("jobs", max_in_flight=1)
    enqueue("jobs", None)
    (held,) = Message.objects.claim("jobs", lock_duration=60)
    first.begin()
    for_connection(first.connection).leases.renew([held.lease], now=now_ms(), lock_duration=600_000)
    limits = for_connection(connection).limits

    def read_and_commit(*args, **kwargs):
        before = queue_limits(*args, **kwargs)
        first.commit()
        return before

    monkeypatch.setattr("django_mqlite.store.limits.queue_limits", read_and_commit)

    assert limits.limits_for_claim("jobs", now=now_ms() + 61_000).room == 0


def test_lease_begins_when_the_message_is_taken(jobs):
    """The transaction may have waited for a lock since it read the time."""
    enqueue("jobs", None)
    before = now_ms()

    (row,) = for_connection(connection).claim.claim(
        "jobs",
        now=before - 60_000,
        limit=1,
        within_limits=False,
        secret="s",
        worker=None,
        lock_duration=30_000,
    )

    assert row.locked_at >= before
    assert row.locked_until == row.locked_at + 30_000
