"""The messages that a debounced enqueue replaces, hurries or supersedes."""

import pytest

from django_mqlite.store.base.rows import MessageRow, Stored
from django_mqlite.store.debounce import series_of
from django_mqlite.types import NewMessage
from tests.store.conditions.rows import (
    NOW,
    changes_only,
    dedup_row,
    message,
    select,
    values,
)

REPEAT = NewMessage(queue="jobs", body=b"new", content_type=None, unique_key="key", delay_ms=5)
SERIES = series_of(REPEAT)


def latest(**columns):
    """Store the latest message of the series, after the rows of two other series."""
    dedup_row(SERIES, queue="another")
    dedup_row("debounce:")
    id = message(**{"line": SERIES} | columns)
    dedup_row(SERIES, message=id)
    return id


def join_series(store, id):
    store.debounce.join_series(Stored(id, "scheduled", None, NOW, 0), REPEAT, now=NOW)


@pytest.mark.parametrize(
    "change",
    [
        {},
        {"state": "active"},
        {"unique_key": None},
        {"visible_at": NOW},
        {"debounce_until": NOW},
        {"errors": "[]"},
    ],
    ids=str,
)
def test_message_is_replaced_only_while_it_is_debounced(store, change):
    debounced = {
        "state": "scheduled",
        "unique_key": "key",
        "visible_at": NOW + 1,
        "debounce_until": NOW + 9,
    }
    message(queue="another", **debounced)
    id = message(**debounced | change)

    with changes_only(*[] if change else [id]):
        store.debounce.replace(MessageRow(id, "jobs", "", unique_key="key"), REPEAT, now=NOW)

    assert values(id, "expires_at") == (0,)


@pytest.mark.parametrize(("before", "after"), [(0, 0), (NOW + 1, NOW + 4)])
def test_blocked_message_is_replaced_with_its_time_to_live(store, before, after):
    message(blocked=True, line=SERIES)
    id = latest(blocked=True, visible_at=NOW - 3, expires_at=before)

    with changes_only(id):
        assert store.debounce.replace_blocked(REPEAT, now=NOW).expires_at == after


@pytest.mark.parametrize(
    "change",
    [
        {"line": "a"},
        {"blocked": False},
        {"state": "scheduled"},
        {"errors": "[]"},
        {"expires_at": NOW},
    ],
    ids=str,
)
def test_other_latest_messages_are_not_replaced(store, change):
    latest(**{"blocked": True} | change)

    with changes_only():
        store.debounce.replace_blocked(REPEAT, now=NOW)


@pytest.mark.parametrize(("before", "after"), [(NOW + 1, NOW + 1), (NOW + 9, NOW + 5)])
def test_retry_is_due_no_later_than_its_successor(store, before, after):
    message("scheduled", queue="another", line=SERIES, delivery_count=1)
    old, new = latest(state="scheduled", delivery_count=1, visible_at=before), message()

    with changes_only(old, new):
        join_series(store, new)

    assert values(old, "visible_at, max_delivery_count") == (after, 2)


@pytest.mark.parametrize(
    "change",
    [
        {"line": "a"},
        {"state": "deferred"},
        {"delivery_count": 10},
        {"delivery_count": 0},
        {"turn": -1},
    ],
    ids=str,
)
def test_successor_changes_only_a_message_that_can_be_retried(store, change):
    latest(**{"state": "scheduled", "delivery_count": 1, "blocked": True} | change)
    message(line=SERIES)

    with changes_only(new := message()):
        join_series(store, new)


@pytest.mark.parametrize("state", ["dead_lettered", "completed"])
def test_latest_message_is_superseded_unless_it_has_completed(store, state):
    old = latest(state=state)

    join_series(store, message())

    marked = [id for key, id in select("dedup", "key, message") if key.startswith("superseded:")]
    assert marked == ([] if state == "completed" else [old])


def test_debouncing_begins_and_ends_for_one_message(store):
    id, _ = message(unique_key="a"), message(unique_key="b")

    with changes_only(id):
        store.debounce.begin(id, until=NOW)
    with changes_only(id):
        store.debounce.free_key(id)
