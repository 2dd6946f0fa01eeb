"""The rules of a queue that the statements of an enqueue apply themselves."""

import pytest

from django_mqlite.store.duplicates import data_sha256, possible_keys
from django_mqlite.types import NewMessage
from tests.store.conditions.rows import (
    KEY_OPTIONS,
    NOW,
    changes_only,
    configure,
    dedup_row,
    message,
    select,
    values,
)

NEW = NewMessage(queue="jobs", body=b"", content_type=None)


def one(store, new):
    return store.enqueue.enqueue(new, now=NOW)


def many(store, new):
    return next(iter(store.enqueue.enqueue_many([new], now=NOW)), None)


each_enqueue = pytest.mark.parametrize("enqueue", [one, many])


@each_enqueue
@pytest.mark.parametrize(
    "rule",
    [{"dedup_window_ms": 1}, {"ordering_mode": "group_fifo"}, {"ordering_mode": "strict_fifo"}],
    ids=str,
)
def test_message_that_breaks_a_rule_is_not_stored(store, enqueue, rule):
    configure(**rule)

    with changes_only():
        enqueue(store, NEW._replace(priority=1))


@each_enqueue
def test_shorter_time_to_live_applies(store, enqueue):
    for own, default, expires_at in [(0, 0, 0), (0, 2, NOW + 2), (3, 0, NOW + 3), (3, 2, NOW + 2)]:
        configure(default_ttl_ms=default)

        assert enqueue(store, NEW._replace(ttl_ms=own)).expires_at == expires_at


@each_enqueue
@pytest.mark.parametrize("option", KEY_OPTIONS, ids=" ".join)
def test_message_takes_turns_under_each_option_for_keys(store, enqueue, option):
    configure(**option)

    stored = enqueue(store, NEW._replace(limit_key="a"))

    assert values(stored.id, "turn") != (None,)


@each_enqueue
@pytest.mark.parametrize(("mode", "group"), [("strict_fifo", None), ("group_fifo", "a")])
def test_second_message_of_an_ordering_group_is_blocked(store, enqueue, mode, group):
    configure(ordering_mode=mode)

    ids = [enqueue(store, NEW._replace(group_id=group)).id for _ in range(2)]

    assert select("messages", "id, blocked") == list(zip(ids, [False, True], strict=True))


def test_unique_key_is_held_only_by_an_unfinished_message_of_the_queue(store):
    message(unique_key="a", queue="another")
    message("completed", unique_key="a")
    message(unique_key="b")

    assert one(store, NEW._replace(unique_key="a"))
    assert not one(store, NEW._replace(unique_key="a"))


def test_key_is_remembered_only_in_the_window_of_its_queue(store):
    configure("another", dedup_window_ms=9)

    assert store.duplicates.original_of(NEW, now=NOW) is None
    store.duplicates.remember_key(NEW, 1, now=NOW)

    assert select("dedup") == []


@pytest.mark.sqlite_only("PostgreSQL stores such a batch one by one")
def test_keys_of_a_batch_are_remembered_only_in_its_queue(store):
    configure(dedup_window_ms=9)

    store.enqueue.enqueue_many_if_new([NEW], now=NOW)

    assert select("dedup", "queue") == [("jobs",)]


@pytest.mark.postgresql_only("SQLite has one writer, and reserves no key")
def test_new_key_is_reserved_beside_other_and_expired_keys(store):
    configure(dedup_window_ms=9)
    dedup_row("id:a", queue="another", message=1)
    dedup_row("id:a", expires_at=NOW, message=2)
    dedup_row("id:b", message=3)

    assert store.duplicates.original_of(NEW._replace(message_id="a"), now=NOW) is None

    assert select("dedup", "message") == [(0,), (1,), (3,)]


def test_idempotency_key_refers_to_its_own_message(store):
    calls = {("another", "a"): 1, ("jobs", "b"): 2, ("jobs", "a"): 3}

    def reserve(queue, key):
        return store.duplicates.reserve_call(queue, key, "", expires_at=NOW + 1, now=NOW)

    for call, id in calls.items():
        assert reserve(*call) is None
        store.duplicates.remember_call(*call, id)

    assert {call: reserve(*call) for call in calls} == calls


@pytest.mark.parametrize("is_format_1", [False, True])
def test_known_key_is_not_reserved_again(store, is_format_1):
    configure(dedup_window_ms=9)
    key = possible_keys(NEW)["former_key" if is_format_1 else "key"]
    dedup_row(key, message=7, data_sha256=data_sha256(NEW))

    assert store.duplicates.original_of(NEW, now=NOW) == 7


@each_enqueue
def test_message_is_stored_with_its_delay_and_priority(store, enqueue):
    stored = enqueue(store, NEW._replace(delay_ms=1, priority=2))

    assert values(stored.id, "state, visible_at, priority") == ("scheduled", NOW + 1, 2)
