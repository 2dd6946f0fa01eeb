"""Find and delete messages that an operator no longer wants."""

from collections.abc import Sequence
from typing import Protocol

from ...store import FeatureStore
from ...store.base.postgresql import PostgreSQL
from ...store.base.rows import Finish
from ...store.base.rules import union_of_states
from ...store.base.sqlite import SQLite
from ...store.base.statement import Statement
from ...store.base.subject import Subject

# Messages that are being handled are not among them, and neither are the results of completed ones.
# Served by the partial index of each state. The addition keeps the planner from walking the ids.
WAITING = union_of_states(
    """SELECT id FROM mqlite_messages
        WHERE queue = %(queue)s AND state = '{state}' AND id + 0 <= %(newest)s""",
    ("active", "scheduled", "deferred", "dead_lettered"),
)


class Deletion(Subject, Protocol):
    WAITING_IDS: Statement
    DELETE_WAITING: Statement

    def waiting_ids(self, queue: str, *, kept: Sequence[int], newest: int, limit: int) -> list[int]:
        """Return at most `limit` ids, up to `newest`, of messages that wait and of dead letters.

        The ids in `kept` are left out.
        """
        rows = self.WAITING_IDS.all(
            self.connection, queue=queue, kept=self.array(kept), newest=newest, limit=limit
        )
        return [id for (id,) in rows]

    def delete_waiting(self, ids: Sequence[int]) -> int:
        """Delete those of the messages that wait or are dead letters; return their number."""
        self.lock_messages(ids, to_delete=True)
        return self.DELETE_WAITING.run(self.connection, ids=self.array(ids))

    # Served by mqlite_messages_completed (queue, finished_at, id) WHERE state = 'completed'.
    COMPLETED_BATCH: Statement = Statement("""
        SELECT finished_at, id FROM mqlite_messages
         WHERE queue = %(queue)s AND state = 'completed' AND finished_at <= %(finished_before)s
           AND (finished_at, id) > (%(after_finished_at)s, %(after_id)s)
         ORDER BY finished_at, id
         LIMIT %(limit)s
    """)

    def completed_batch(
        self, queue: str, *, after: Finish, finished_before: int, limit: int
    ) -> list[Finish]:
        """Return the oldest `limit` completed messages of the queue after `after`."""
        rows = self.COMPLETED_BATCH.all(
            self.connection,
            queue=queue,
            finished_before=finished_before,
            after_finished_at=after.at,
            after_id=after.id,
            limit=limit,
        )
        return list(map(Finish._make, rows))


class SQLiteDeletion(SQLite, Deletion):
    WAITING_IDS = Statement(f"""
        SELECT id FROM ({WAITING}) AS waiting
         WHERE id NOT IN (SELECT value FROM json_each(%(kept)s))
         LIMIT %(limit)s
    """)

    # The trigger mqlite_line_leave makes the next message of an ordering group its head.
    DELETE_WAITING = Statement("""
        DELETE FROM mqlite_messages NOT INDEXED
         WHERE id IN (SELECT value FROM json_each(%(ids)s))
           AND state IN ('active', 'scheduled', 'deferred', 'dead_lettered')
    """)


class PostgreSQLDeletion(PostgreSQL, Deletion):
    WAITING_IDS = Statement(f"""
        SELECT id FROM ({WAITING}) AS waiting
         WHERE id <> ALL(%(kept)s::bigint[])
         LIMIT %(limit)s
    """)

    # The trigger mqlite_line_leave makes the next message of an ordering group its head.
    DELETE_WAITING = Statement("""
        DELETE FROM mqlite_messages
         WHERE id = ANY(%(ids)s::bigint[])
           AND state IN ('active', 'scheduled', 'deferred', 'dead_lettered')
    """)


deletion_store = FeatureStore[Deletion](SQLiteDeletion, PostgreSQLDeletion)
