"""The messages whose turns each statement changes."""

import pytest

from django_mqlite.models import Message
from tests.store.conditions.rows import (
    KEY_OPTIONS,
    NOW,
    changes_only,
    configure,
    dedup_row,
    in_states_except,
    message,
    select,
    values,
)

RESERVED = {"visible_at": NOW + 9, "turn": -NOW - 9, "limit_key": "a"}


def admitted():
    return set(Message.objects.filter(state="active", turn__gt=0).values_list("pk", flat=True))


def test_backfill_changes_only_untracked_claimable_messages(store):
    message(queue="another")
    in_states_except("active")
    message(blocked=True)
    message(turn=5)

    with changes_only(message()):
        store.turns.backfill_front("jobs")


def test_dirty_mark_has_its_queue_and_key(store):
    store.turns.mark_dirty("jobs", "key:a")

    assert select("dedup", "queue, data_sha256") == [("jobs", "key:a")]


def test_backfill_by_id_changes_only_untracked_unfinished_messages(store):
    before, *_ = message(), message(queue="another"), message("completed"), message(turn=5)
    ids = [message(state) for state in ("active", "locked", "scheduled", "deferred")]

    with changes_only(*ids):
        assert not store.turns.continue_backfill("jobs", before + 1)


def test_search_finds_untracked_messages_that_run_or_are_due(store):
    message(queue="another"), message("scheduled"), message(turn=0), message(blocked=True)
    due, running = message(), message("locked")

    assert store.turns.untracked("jobs") == [running, due]


def test_only_a_waiting_message_is_failed(store):
    waiting, *others = message(), message("locked"), message("scheduled"), message("completed")
    message()

    with changes_only(waiting):
        for id in (waiting, *others):
            store.sweeps.fail_waiting(id, "Reason", "text", now=NOW)

    assert values(waiting, "state, finished_at") == ("dead_lettered", NOW)


def test_backfill_and_reservation_leave_an_admitted_message_alone(store):
    untracked, _, _ = (
        message(visible_at=NOW),
        message(),
        message("scheduled", turn=0, visible_at=NOW),
    )
    tracked = message(turn=5)

    for write in (lambda id: store.turns.backfill([id]), store.turns.reserve_now):
        with changes_only(untracked):
            write(untracked)
            write(tracked)


def test_only_given_active_messages_are_withdrawn_or_reserved(store):
    given, _ = message(turn=5), message(turn=5)
    ids = [given, *in_states_except("active", turn=5)]

    with changes_only(given):
        store.turns.withdraw(ids)
    with changes_only(given):
        store.turns.reserve(dict.fromkeys(ids, NOW))


def test_new_options_end_reservations_and_count_the_leases_of_keys(store):
    message("scheduled", queue="another", **RESERVED)
    message("deferred", **RESERVED)
    message("scheduled", visible_at=NOW, turn=0)
    message("locked", queue="another", limit_key="b")
    message("locked")
    message(limit_key="c")
    reserved, running = message("scheduled", **RESERVED), message("locked", limit_key="d")

    with changes_only(reserved, running):
        store.turns.apply_options("jobs", now=NOW)

    assert select("dedup", "queue, data_sha256") == [("jobs", "key:a"), ("jobs", "key:d")]
    assert values(reserved, "state, visible_at") == ("active", NOW)


def unreserved_messages():
    for columns in (
        {"queue": "another"},
        {"limit_key": "b"},
        {"turn": -1},
        {"turn": 0, "visible_at": 0},
    ):
        message("scheduled", **RESERVED | columns)
    message("deferred", **RESERVED)


def test_refund_ends_only_the_reservation_of_its_key(store):
    unreserved_messages()

    with changes_only(reserved := message("scheduled", **RESERVED)):
        store.turns.end_reservation("jobs", "a", now=NOW)

    assert values(reserved, "state, visible_at") == ("active", NOW)


def test_key_waits_only_for_its_own_reservation_and_leases(store):
    configure(key_rate_count=1, key_rate_period_ms=9, max_in_flight_per_key=1)
    unreserved_messages()
    message("locked", turn=0, limit_key="a", queue="another")
    message("locked", turn=0, limit_key="c")
    free, _, _ = (message(turn=0, limit_key=key) for key in "abc")

    store.turns.admit("jobs")

    assert admitted() == {free}


@pytest.mark.parametrize(
    ("options", "with_key", "without_key"),
    [(KEY_OPTIONS[0], 1, 1), ({"max_in_flight_per_key": 2}, 2, 3), (KEY_OPTIONS[2], 1, 3)],
    ids=["fair", "concurrency", "rate"],
)
def test_key_admits_as_many_messages_as_its_options_allow(store, options, with_key, without_key):
    configure(**options)
    keyed, plain = ([message(turn=0, limit_key=key) for _ in range(3)] for key in ("a", None))

    with changes_only("jobs", table="queues"):
        store.turns.admit("jobs")

    assert admitted() == {*keyed[:with_key], *plain[:without_key]}


def test_admission_takes_only_the_marks_of_its_queue(store):
    kept = [("another", "turn:a"), ("another", "turn:b"), ("jobs", "id:1"), ("jobs", "unknown")]
    for queue, key in [*kept, ("jobs", "turn:b")]:
        dedup_row(key, queue=queue)

    assert [store.turns.admit("jobs", limit=1) for _ in range(2)] == [1, 0]
    assert select("dedup", "queue, key") == kept
