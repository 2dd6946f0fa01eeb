"""The statements that end or extend a lease, apart from their fence."""

import json

import pytest
from django.db import connection

from django_mqlite.models import Message
from django_mqlite.store.base.rows import CancellationLease, MessageRow
from django_mqlite.store.base.rules import (
    MAX_ERRORS,
    MAX_UNCOUNTED_INTERRUPTIONS,
    MAX_UNCOUNTED_RETRIES,
)
from django_mqlite.types import WORKER_TOKEN, Completion, Lease
from tests.store.conditions.rows import (
    NOW,
    changes_only,
    configure,
    in_states_except,
    insert,
    message,
    select,
    values,
)
from tests.support.engines import execute

ERROR = '{"message": "failed"}'
ENDS = {
    "abandon": lambda s, lease: s.settle.abandon(lease, now=NOW, delay=0, chance=0, error=ERROR),
    "interrupt": lambda s, lease: s.leases.interrupt([lease], reason="failed", now=NOW),
    "release": lambda s, lease: s.leases.release_lease(lease, reason="failed", now=NOW),
    "expire": lambda s, _, limit=1: s.leases.release_expired_leases(now=NOW + 1, limit=limit),
    "die": lambda s, _, limit=1: s.leases.release_worker(
        "w1", reason="failed", now=NOW, limit=limit
    ),
}


def reject(store, lease, error=ERROR):
    store.settle.reject(lease, now=NOW, reason="Broken", description="", error=error)


def retry_uncounted(store, lease):
    store.settle.retry_uncounted(lease, now=NOW, delay=1, error=None)


def leased(**columns):
    return Lease("jobs", message("locked", locked_by="w1", **columns), "token")


def errors_of(lease):
    return Message.objects.get(pk=lease.id).errors


@pytest.mark.parametrize("end", ENDS.values(), ids=ENDS)
@pytest.mark.parametrize(("count", "state"), [(9, "active"), (10, "dead_lettered")])
def test_only_the_last_delivery_ends_in_a_dead_letter(store, end, count, state):
    insert("queues", name="last", max_delivery_count=99, created_at=0, updated_at=0)
    in_states_except("locked", locked_by="w1", delivery_count=19 - count)
    message("locked", locked_by="w2", locked_until=NOW + 2, queue="another")
    lease = leased(delivery_count=count, interruptions=MAX_UNCOUNTED_INTERRUPTIONS)
    message(queue="last")

    with changes_only(lease.id):
        end(store, lease)

    stored, *of_dead_letter = values(
        lease.id, "state, finished_at, dead_letter_reason, dead_letter_description"
    )
    assert stored == state
    assert set(map(bool, of_dead_letter)) == {state == "dead_lettered"}


@pytest.mark.parametrize("end", [*ENDS.values(), reject], ids=[*ENDS, "reject"])
def test_error_is_appended_to_any_stored_value(store, end):
    full = list(range(MAX_ERRORS))
    for stored, kept in [(None, []), ('{"a": 1}', [{"a": 1}]), (json.dumps(full), full[1:])]:
        lease = leased(errors=stored)

        end(store, lease)

        *earlier, newest = errors_of(lease)
        assert (earlier, "message" in newest) == (kept, True)


@pytest.mark.parametrize(("stored", "kept"), [(None, None), ("[1]", [1]), ("1", [1])])
def test_settle_without_an_error_keeps_the_earlier_ones(store, stored, kept):
    abandoned, rejected, uncounted = leases = [leased(errors=stored) for _ in range(3)]

    store.settle.abandon(abandoned, now=NOW, delay=0, chance=0, error=None)
    reject(store, rejected, error=None)
    retry_uncounted(store, uncounted)

    assert list(map(errors_of, leases)) == [kept, kept, kept or []]


@pytest.mark.parametrize("end", ["expire", "die"])
def test_release_ends_at_its_limit(store, end):
    for line in ("a", None, None):
        leased(line=line)

    assert [len(ENDS[end](store, None, limit=2)) for _ in range(3)] == [2, 1, 0]


@pytest.mark.parametrize(
    ("count", "error", "delay"),
    [(2, "WorkerDied", 2_000), (1, "WorkerDied", 0), (2, "Other", 0), (10, "WorkerDied", 0)],
)
def test_only_a_retry_after_two_deaths_is_delayed(store, count, error, delay):
    lease = leased(delivery_count=count, errors=json.dumps([{"class": error}]), visible_at=NOW)

    ENDS["die"](store, lease)

    assert values(lease.id, "state = 'scheduled', visible_at") == (delay > 0, NOW + delay)


def test_uncounted_interruption_of_the_last_delivery_is_retried(store):
    lease = leased(delivery_count=10, interruptions=MAX_UNCOUNTED_INTERRUPTIONS - 1)

    ENDS["interrupt"](store, lease)

    assert values(lease.id, "state, delivery_count") == ("active", 9)


def test_queue_without_a_backoff_retries_at_once_after_two_deaths(store):
    configure(backoff_base_ms=0)
    lease = leased(delivery_count=2, errors='[{"class": "WorkerDied"}]')

    ENDS["die"](store, lease)

    assert values(lease.id, "state") == ("active",)


def test_kept_lease_is_not_released_with_other_expired_ones(store):
    kept, other = leased(), leased()

    with changes_only(other.id):
        store.leases.release_expired_leases(now=NOW + 1, limit=9, kept=[kept.id])


def test_each_interrupted_message_has_its_own_count(store):
    leases = [leased(interruptions=n) for n in (0, MAX_UNCOUNTED_INTERRUPTIONS)]

    store.leases.interrupt(leases, reason="", now=NOW)

    assert [values(lease.id, "delivery_count") for lease in leases] == [(0,), (1,)]


def test_renewal_and_completion_use_the_options_of_their_queue(store):
    own, other = leased(), Lease("another", message("locked", queue="another"), "token")

    deadlines = store.leases.renew([own, other], now=NOW, lock_duration=None)
    store.settle.complete(dict.fromkeys([own, other], Completion()), now=NOW)

    assert deadlines == {own: NOW + 30_000, other: NOW + 7}
    assert select("messages", "id, kept_until") == [(other.id, NOW + 7)]


def test_each_completed_message_keeps_its_own_result(store):
    configure(retain_completed_ms=9)
    completions = {leased(): Completion(result=result) for result in "12"}

    store.settle.complete(completions, now=NOW)

    assert select("messages", "CAST(result AS TEXT), kept_until") == [
        ("1", NOW + 9),
        ("2", NOW + 9),
    ]


def test_writes_after_a_settle_change_only_that_message(store):
    id, _ = message("completed"), message("completed")

    with changes_only(id):
        store.leases.keep_progress(id, "{}")
    with changes_only(id):
        store.settle.replace_body(id, b"new")


def test_undone_claim_unblocks_no_other_message(store):
    message(blocked=True)
    id = message("locked", line="a")

    with changes_only(id):
        row = MessageRow(id, "jobs", "locked", line="a", lock_token="token")
        store.cancellations.undo_claim(row, until=NOW)


def test_end_of_a_cancellation_lease_recalls_only_scheduled_followers(store):
    follower, _ = message("scheduled", visible_at=NOW + 9), message("scheduled")
    followers = [follower, *in_states_except("scheduled")]
    cancellation = CancellationLease("jobs", "token", NOW, limit_key="a", followers=followers)

    with changes_only(follower):
        store.cancellations.end(cancellation, now=NOW)

    assert values(follower, "state, visible_at") == ("active", NOW)


@pytest.mark.sqlite_only("PostgreSQL stores only valid JSON")
@pytest.mark.parametrize(
    "end", [*ENDS.values(), reject, retry_uncounted], ids=[*ENDS, "reject", "retry"]
)
def test_errors_that_are_not_json_are_kept_as_text(store, end):
    execute(connection, "PRAGMA ignore_check_constraints = ON")
    lease = leased(errors="{")
    execute(connection, "PRAGMA ignore_check_constraints = OFF")

    end(store, lease)

    assert errors_of(lease)[0] == "{"


@pytest.mark.parametrize(
    ("used", "expires_at", "count"),
    [
        (MAX_UNCOUNTED_RETRIES - 1, 0, 0),
        (MAX_UNCOUNTED_RETRIES, NOW, 0),
        (MAX_UNCOUNTED_RETRIES, 0, 1),
    ],
)
def test_retry_of_a_late_worker_counts_only_beyond_the_limit(store, used, expires_at, count):
    late = {"lock_token": WORKER_TOKEN, "locked_until": NOW}
    id = message("locked", uncounted_retries=used, expires_at=expires_at, **late)

    retry_uncounted(store, Lease("jobs", id, WORKER_TOKEN))

    assert values(id, "state, delivery_count") == ("scheduled", count)
