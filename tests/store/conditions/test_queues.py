"""The rows that a change or the deletion of a queue affects."""

import pytest
from django.db import connection

from django_mqlite.limits import Pause
from django_mqlite.store.database import copies
from django_mqlite.types import QueueConfig
from tests.store.conditions.rows import (
    NOW,
    changes_only,
    dedup_row,
    in_states_except,
    insert,
    message,
    select,
)
from tests.support.engines import execute

sqlite_only = pytest.mark.sqlite_only("PostgreSQL leaves the deletion to its foreign keys")


def test_unchanged_declaration_writes_nothing(store):
    assert store.queues.declare_queue("new", QueueConfig(), now=NOW)

    with changes_only(table="queues"):
        assert not store.queues.declare_queue("new", QueueConfig(), now=NOW + 1)


def test_pause_changes_one_queue(store):
    with changes_only("jobs", table="queues"):
        store.key_rules.write_pauses("jobs", "", [Pause(NOW, NOW + 9)], at=NOW)
        store.key_rules.summarize("jobs")

    assert select("queues", "paused_until, next_resume_at") == [(0, 0), (NOW + 9, NOW + 9)]


def test_each_batch_of_an_emptied_queue_is_full(store):
    in_states_except(queue="another")
    first, *others = in_states_except()

    with changes_only(first):
        assert store.queues.empty_queue("jobs", limit=1) == 1
    with changes_only(*others):
        assert store.queues.empty_queue("jobs", limit=len(others)) == len(others)


@pytest.mark.parametrize(
    "delete", ["delete_queue", pytest.param("delete_unused", marks=sqlite_only)]
)
def test_deletion_affects_only_the_queue_of_that_name_and_kind(store, delete):
    in_states_except(queue="another")
    insert("subscriptions", subscription="another", topic="topic", created_at=0)
    for queue in ("another", "jobs"):
        dedup_row("key", queue=queue)
        insert("receive_attempts", queue=queue, attempt_id="", leases="[]", expires_at=0)

    with changes_only("jobs", table="queues"):
        assert not getattr(store.queues, delete)("jobs", kind="subscription")
        assert getattr(store.queues, delete)("jobs", kind="queue")

    assert select("dedup", "queue") == select("receive_attempts", "queue") == [("another",)]


@sqlite_only
def test_queue_with_a_message_or_a_topic_is_not_unused(store):
    message("completed")
    insert("subscriptions", subscription="another", topic="topic", created_at=0)

    with changes_only(table="queues"):
        for queue in ("jobs", "another"):
            store.queues.delete_unused(queue, kind="queue")


def test_clearing_a_copy_keeps_its_configuration():
    for kind in ("queue", "result"):
        insert("celery", kind=kind, name="a")
    execute(connection, "DELETE FROM mqlite_meta")
    for key in ("schema", "schedule:a"):
        insert("meta", key=key, value="1", updated_at=0)

    copies.clear(connection, copies.CLEAR)

    assert (select("meta", "key"), select("celery", "kind")) == ([("schema",)], [("queue",)])


def test_write_lock_is_acquired_without_writing_a_row(store):
    insert("meta", key="a", value="", updated_at=0)

    assert store.storage.ACQUIRE_WRITE_LOCK.run(connection) == 0
