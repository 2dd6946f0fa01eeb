"""The conditions of writing statements that matter only beside another transaction."""

import pytest
from django.db import connection

from django_mqlite.models import Queue
from django_mqlite.store import for_connection
from django_mqlite.store.base.postgresql_locks import GROUPS, lock_names
from django_mqlite.store.base.rows import CancellationLease
from django_mqlite.types import NewMessage
from django_mqlite.utils.foreign_code import own_wrapper
from tests.store.conditions.rows import NOW, changes_only, configure, dedup_row, message
from tests.store.conditions.test_claims import MAY_NOT_WAIT, delete, delete_chosen, prefetch
from tests.support.engines import execute

pytestmark = pytest.mark.postgresql_only("SQLite has one writer at a time")


@pytest.fixture(autouse=True)
def jobs(transactional_db):
    Queue.objects.create_queue("jobs", max_attempts=1)


def unlocked_ids():
    sql = "SELECT id FROM mqlite_messages ORDER BY id FOR UPDATE SKIP LOCKED"
    return [id for (id,) in execute(connection, sql)]


def prefetch_after_a_lock(connection):
    """Prefetch with a statement that waits after its snapshot, and before it locks any row."""

    @own_wrapper  # it reads the named form of the statements
    def pause(execute, sql, *arguments):
        waiting = "(SELECT %(limit)s FROM pg_advisory_xact_lock(1))"
        return execute(sql.replace("%(limit)s", waiting), *arguments)

    with connection.execute_wrapper(pause):
        return [row.id for row in prefetch(for_connection(connection), [], limit=99)]


def test_prefetch_skips_messages_that_change_after_its_snapshot(first, second):
    unchanged = message(max_delivery_count=2)
    changes = [*MAY_NOT_WAIT, {"state": "deferred"}, {"blocked": True}]
    ids = [message(max_delivery_count=2, line=str(n)) for n in range(len(changes))]
    first.begin()
    first.sql("SELECT pg_advisory_xact_lock(1)")
    second.start(prefetch_after_a_lock)
    second.wait_for_lock()

    for id, change in zip(ids, changes, strict=True):
        (column,) = change
        first.sql(f"UPDATE mqlite_messages SET {column} = %({column})s WHERE id = {id}", **change)
    first.commit()

    assert second.end() == [unchanged]


def release_expired(store, ids):
    store.leases.release_expired_leases(now=NOW + 1, limit=9)


def release_worker(store, ids):
    store.leases.release_worker("w1", reason="", now=NOW, limit=9)


@pytest.mark.parametrize(
    ("write", "state"),
    [
        (delete, "active"),
        (delete_chosen, "active"),
        (release_expired, "locked"),
        (release_worker, "locked"),
    ],
)
def test_group_in_use_is_skipped_without_a_wait(first, second, write, state):
    held, *free = (message(state, line=line, locked_by="w1") for line in ("held", "free", None))
    first.begin()
    lock_names(first.connection, GROUPS, [("jobs", "held")])
    second.sql("SET lock_timeout = '1s'")

    with changes_only(*free):
        write(for_connection(second.connection), [held, *free])


def test_writes_do_not_lock_a_message_that_was_claimed_meanwhile(first):
    id, store = message("locked", limit_key="a", turn=0), for_connection(first.connection)
    ids = [id, message("scheduled")]
    first.begin()

    store.cancellations.end(CancellationLease("jobs", "token", NOW, followers=ids), now=NOW)
    store.debounce.free_key(id)
    store.turns.apply_options("jobs", now=NOW)

    assert unlocked_ids() == [id]


def test_key_is_not_reserved_during_a_change_of_its_queue(first, second):
    configure(dedup_window_ms=9)
    dedup_row("id:a", expires_at=NOW)  # no new row, whose foreign key would wait too
    new = NewMessage(queue="jobs", body=b"", content_type=None, message_id="a")
    first.begin()
    for_connection(first.connection).queues.lock_queue("jobs")

    second.start(lambda own: for_connection(own).duplicates.original_of(new, now=NOW))
    second.wait_for_lock()
    first.commit()

    assert second.end() is None


def test_batch_gets_its_ids_after_the_lock_of_its_group(first, second):
    def store_one(own):
        new = NewMessage(queue="jobs", body=b"", content_type=None, group_id="a")
        return for_connection(own).enqueue.enqueue_many([new], now=NOW)[0].id

    first.begin()
    store_one(first.connection)
    second.start(store_one)
    second.wait_for_lock()

    committed_first = store_one(first.connection)
    first.commit()

    assert second.end() > committed_first
