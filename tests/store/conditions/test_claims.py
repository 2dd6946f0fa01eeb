"""The messages that each kind of claim takes."""

import pytest

from django_mqlite.message import CELERY
from django_mqlite.message.task_properties import REPLY_TO
from django_mqlite.store.base.rows import MessageRow
from tests.store.conditions.rows import (
    LARGE,
    LIMITS,
    NOW,
    changes_only,
    configure,
    in_states_except,
    message,
)

LEASE = {"now": NOW, "secret": "secret", "worker": None}


def claim(store, ids, *, limit=9, within_limits=False, with_large=True):
    options = {"limit": limit, "within_limits": within_limits, "with_large": with_large}
    return store.claim.claim("jobs", lock_duration=None, **options, **LEASE)


def delete(store, ids, *, limit=9, within_limits=False):
    return store.claim.claim_and_delete("jobs", now=NOW, limit=limit, within_limits=within_limits)


def deferred(store, ids, *, limit=9, within_limits=False):
    options = {"limit": limit, "within_limits": within_limits}
    return store.claim.claim_deferred("jobs", ids, lock_duration=None, **options, **LEASE)


def prefetch(store, ids, *, limit=9, after=0):
    return store.claim.prefetch(MessageRow(after, "jobs", "locked"), limit=limit, **LEASE)


def lock_chosen(store, ids):
    return store.turns.lock_chosen("jobs", ids, lock_duration=None, **LEASE)


def delete_chosen(store, ids):
    return store.turns.delete_chosen("jobs", ids, now=NOW)


def state_for(take):
    return "deferred" if take is deferred else "active"


def unclaimable(state="active"):
    """Store two messages of each kind, which would fill a batch together with one that is due."""
    kinds = 2 * [{"queue": "another"}, {"blocked": True}, {"expires_at": NOW}]
    return [*in_states_except(state), *(message(state, **kind) for kind in kinds)]


@pytest.mark.parametrize("take", [claim, delete, deferred, prefetch])
def test_unclaimable_messages_take_no_place_in_a_batch(store, take):
    state = state_for(take)
    others = unclaimable(state)
    due = [message(state), message(state, expires_at=NOW + 1_001), message(state, line="a")]
    beyond_limit = message(state)

    with changes_only(*due):
        rows = take(store, [*others, *due, beyond_limit], limit=3)

    assert {row.locked_until for row in rows} == {NOW + 30_000}


@pytest.mark.parametrize("take", [claim, delete])
@pytest.mark.parametrize("expires_at", [0, NOW + 1])
def test_large_message_ends_a_batch_behind_unclaimable_ones(store, take, expires_at):
    unclaimable()
    due = [message(body=body, expires_at=expires_at) for body in (b"", LARGE)]
    message()

    with changes_only(*due):
        take(store, [], limit=3)


def test_skipped_large_message_does_not_end_a_batch(store):
    message(body=LARGE)

    with changes_only(message(), message()):
        claim(store, [], with_large=False)


@pytest.mark.parametrize("take", [claim, delete, deferred, prefetch, lock_chosen, delete_chosen])
def test_paused_queue_yields_nothing(store, take):
    configure(paused=True)
    id = message(state_for(take))

    with changes_only():
        take(store, [id])


@pytest.mark.parametrize("take", [claim, delete, deferred, prefetch])
@pytest.mark.parametrize("limit", LIMITS, ids=" ".join)
def test_limited_queue_yields_only_within_its_limits(store, take, limit):
    configure(**limit)
    id = message(state_for(take))

    with changes_only():
        take(store, [id])
    if take is not prefetch:
        with changes_only(id):
            take(store, [id], within_limits=True)


@pytest.mark.parametrize(
    ("take", "states"),
    [(deferred, ["deferred"]), (lock_chosen, ["active", "deferred"]), (delete_chosen, ["active"])],
)
def test_claim_by_id_takes_only_given_messages_that_still_wait(store, take, states):
    message(states[0])
    others = in_states_except(*states)
    given = [message(state, line=line) for state in states for line in (None, state)]

    with changes_only(*given):
        rows = take(store, [*others, *given])

    assert {row.locked_until for row in rows} == {NOW + 30_000}


def test_prefetch_continues_after_the_last_message_in_its_priority(store):
    last = message()
    message(priority=1)
    message(priority=-1)

    with changes_only(message()):
        prefetch(store, [], after=last)


MAY_NOT_WAIT = [
    {"delivery_count": 1},
    {"max_delivery_count": 0},
    {"content_type": CELERY},
    {"reply_to": REPLY_TO},
    {"expires_at": NOW + 1_000},
    {"body": b"x" * 65_537},
]


@pytest.mark.parametrize("columns", MAY_NOT_WAIT, ids=" ".join)
def test_prefetch_ends_at_a_message_that_may_not_wait(store, columns):
    configure(max_delivery_count=1)
    first = message(max_delivery_count=2)
    message(**{"max_delivery_count": 2} | columns)
    message(max_delivery_count=2)

    with changes_only(first):
        prefetch(store, [])


@pytest.mark.postgresql_only("on SQLite, the time is read after the only lock")
@pytest.mark.parametrize("take", [claim, deferred, prefetch])
def test_lease_begins_after_the_wait_for_a_lock(store, monkeypatch, take):
    monkeypatch.setitem(LEASE, "now", NOW - 5)

    (row,) = take(store, [message(state_for(take))])

    assert row.locked_at == NOW


def test_lease_of_a_limited_queue_begins_at_the_time_of_its_token(store):
    _, id = message(), message("deferred")
    options = LEASE | {"now": NOW - 5, "limit": 1, "within_limits": True, "lock_duration": None}

    rows = store.claim.claim("jobs", **options) + store.claim.claim_deferred(
        "jobs", [id], **options
    )

    assert [row.locked_at for row in rows] == [NOW - 5] * 2


@pytest.mark.parametrize("take", [claim, delete, deferred, prefetch, lock_chosen, delete_chosen])
def test_claim_counts_one_delivery(store, take):
    id = message(state_for(take), delivery_count=0 if take is prefetch else 3)

    (row,) = take(store, [id])

    assert row.delivery_count == (1 if take is prefetch else 4)
