"""The rows that sweeps change, also if a row has changed since it was selected."""

import pytest

from django_mqlite.store.base.rows import OrderingGroup
from tests.store.conditions.rows import (
    NOW,
    changes_only,
    dedup_row,
    in_states_except,
    insert,
    message,
    select,
    values,
)

WAITING = ("active", "deferred", "scheduled")


def test_only_due_messages_take_a_place_in_an_activation(store):
    in_states_except("scheduled")
    message("scheduled", visible_at=NOW + 1, queue="another")
    due = [message("scheduled", visible_at=NOW - 1), message("scheduled", visible_at=NOW - 1)]
    message("scheduled", visible_at=NOW)

    with changes_only(*due):
        store.sweeps.activate_due(now=NOW, limit=2)


def test_due_message_keeps_its_unique_key_unless_it_was_debounced(store):
    ids = [message("scheduled", unique_key=str(n), debounce_until=n % 2) for n in range(4)]

    for id in ids[:2]:
        with changes_only(id):
            store.sweeps.run_now(id, now=NOW)
    store.sweeps.activate_due(now=NOW, limit=9)

    assert [values(id, "unique_key")[0] for id in ids] == ["0", None, "2", None]


@pytest.mark.parametrize("sweep", ["dead_letter_ttl_expired", "delete_ttl_expired"])
def test_expiry_skips_messages_that_were_claimed_or_renewed(store, sweep):
    message(expires_at=NOW)
    others = [*in_states_except(*WAITING, expires_at=NOW), message(), message(expires_at=NOW + 1)]
    expired = [message(state, expires_at=NOW) for state in WAITING]

    with changes_only(*expired):
        getattr(store.sweeps, sweep)([*others, *expired], now=NOW)


@pytest.mark.parametrize(
    ("sweep", "state"), [("prune_completed", "completed"), ("purge", "dead_lettered")]
)
def test_retention_deletes_only_given_messages_in_its_state(store, sweep, state):
    given, _, others = message(state), message(state), in_states_except(state)

    with changes_only(given):
        getattr(store.retention, sweep)([given, *others])


def test_retention_restarts_only_for_given_finished_messages(store):
    given = message("dead_lettered", finished_at=NOW - 7, kept_until=NOW + 2)
    _, redriven = message("dead_lettered"), message()

    with changes_only(given):
        store.retention.keep_longer([given, redriven], now=NOW)

    assert values(given, "finished_at, kept_until") == (NOW, NOW + 9)


def test_only_expired_records_are_pruned(store):
    for at in (NOW, NOW + 1):
        shared = {"queue": "jobs", "expires_at": at}
        dedup_row(str(at), **shared)
        insert("receive_attempts", attempt_id=str(at), leases="[]", **shared)
        insert(
            "settlement_receipts", message=at, lock_token="", verb="defer", arguments="", **shared
        )

    store.retention.prune_records(now=NOW, limit=9)

    for table in ("dedup", "receive_attempts", "settlement_receipts"):
        assert select(table, "expires_at") == [(NOW + 1,)]


def test_group_gets_its_own_first_message_as_its_only_head(store):
    for other in ({"queue": "another", "line": "a"}, {"line": "A"}):
        message(**other)
        message(blocked=True, **other)
    message("completed", line="a")
    first, _ = message(blocked=True, line="a"), message(blocked=True, line="a")

    with changes_only(first):
        assert store.groups.promote_first(OrderingGroup("jobs", "a"))
        assert not store.groups.promote_first(OrderingGroup("jobs", "a"))
