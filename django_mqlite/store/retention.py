"""Find and delete messages and records whose retention period has ended."""

from collections.abc import Sequence
from typing import Protocol

from .base.postgresql import PostgreSQL
from .base.postgresql_locks import lock_rows
from .base.rows import Bounds, Finish
from .base.rules import BATCH_ROWS
from .base.sqlite import SQLite
from .base.statement import Statement, Template
from .base.subject import Subject
from .mail_records import IS_NEEDED, LATER_CHECK_MS


class Retention(Subject, Protocol):
    PRUNE_ATTEMPTS: Statement
    KEEP_MAIL_RECORDS: Statement
    PRUNE_KEYS: Statement
    COMPLETED_TO_PRUNE: Statement
    PRUNE_COMPLETED: Statement
    PURGE: Statement
    SIZES_BEFORE: Statement
    DEAD_UNTIL: Statement
    PRUNE_RECEIPTS: Statement

    def completed_to_prune(self, *, now: int, limit: int) -> list[int]:
        """Return the ids of at most `limit` completed messages whose retention period has ended."""
        return [id for (id,) in self.COMPLETED_TO_PRUNE.all(self.connection, now=now, limit=limit)]

    def prune_completed(self, ids: Sequence[int]) -> int:
        """Delete these completed messages; return their number."""
        return self.PRUNE_COMPLETED.run(self.connection, ids=self.array(ids))

    # With `queue = name`, PostgreSQL might search the dead letters of all queues for each queue.
    DEAD_LETTER_BOUNDS: Statement = Statement("""
        SELECT name, dlq_max_age_ms, dlq_max_count, dlq_max_bytes
          FROM mqlite_queues
         WHERE name = (SELECT queue FROM mqlite_messages
                        WHERE queue >= name AND state = 'dead_lettered'
                        ORDER BY queue LIMIT 1)
    """)

    def dead_letter_bounds(self) -> list[Bounds]:
        """Return the limits of each queue that has dead letters."""
        return [Bounds._make(row) for row in self.DEAD_LETTER_BOUNDS.all(self.connection)]

    # Served by the indexes on expires_at of the three tables. A read, so that a sweep that has
    # nothing to delete does not take the write lock. For EXISTS(), PostgreSQL might scan a table.
    RECORDS_TO_PRUNE: Statement = Statement("""
        SELECT (SELECT min(expires_at) FROM mqlite_settlement_receipts
                 WHERE expires_at <= %(now)s) >= 0
            OR (SELECT min(expires_at) FROM mqlite_receive_attempts
                 WHERE expires_at <= %(now)s) >= 0
            OR (SELECT min(expires_at) FROM mqlite_dedup WHERE expires_at <= %(now)s) >= 0
    """)

    def has_records_to_prune(self, *, now: int) -> bool:
        """Return whether a receipt, an attempt or a deduplication key has expired."""
        return bool(self.RECORDS_TO_PRUNE.value(self.connection, now=now))

    # Restarts the retention period of a finished message that could not be deleted.
    KEEP_LONGER: Statement = Template("""
        UPDATE mqlite_messages
           SET finished_at = %(now)s, kept_until = %(now)s + $greatest(1, kept_until - finished_at)
         WHERE id = %(id)s AND state IN ('completed', 'dead_lettered')
    """)

    def keep_longer(self, ids: Sequence[int], *, now: int) -> None:
        """Start the retention period of these finished messages again."""
        for id in ids:
            self.KEEP_LONGER.run(self.connection, id=id, now=now)

    def sizes_before(
        self, queue: str, before: Finish, *, with_sizes: bool, limit: int
    ) -> list[tuple[int, int, int]]:
        """Return the time, the id and the size or 0 of the newest dead letters before `before`."""
        return self.SIZES_BEFORE.all(
            self.connection,
            queue=queue,
            at=before.at,
            id=before.id,
            with_sizes=with_sizes,
            limit=limit,
        )

    def dead_letters_until(self, queue: str, last: Finish, *, limit: int) -> list[tuple[int, int]]:
        """Return the id and size of the oldest `limit` dead letters up to and including `last`."""
        rows = self.DEAD_UNTIL.all(
            self.connection, queue=queue, at=last.at, id=last.id, limit=limit
        )
        return [(id, size) for *_, id, size in rows]

    def purge(self, ids: Sequence[int]) -> int:
        """Delete these dead letters; return their number."""
        return self.PURGE.run(self.connection, ids=self.array(ids))

    def prune_records(self, *, now: int, limit: int) -> int:
        """Delete at most `limit` expired records of each kind; return the largest number.

        The record of a mail is kept longer if its call can still be retried, which counts too.
        """
        receipts = self.PRUNE_RECEIPTS.run(self.connection, now=now, limit=limit)
        attempts = self.PRUNE_ATTEMPTS.run(self.connection, now=now, limit=limit)
        kept = self.KEEP_MAIL_RECORDS.run(self.connection, now=now, limit=limit)
        keys = self.PRUNE_KEYS.run(self.connection, now=now, limit=limit - kept)
        return max(receipts, attempts, kept + keys)


class SQLiteRetention(SQLite, Retention):
    # Served by mqlite_messages_kept (kept_until) WHERE state = 'completed'.
    COMPLETED_TO_PRUNE = Statement(f"""
        WITH due AS NOT MATERIALIZED (
            SELECT id, length(body) + coalesce(length(result), 0) AS size FROM mqlite_messages
             WHERE state = 'completed' AND kept_until <= %(now)s)
        SELECT id FROM due LIMIT {BATCH_ROWS}
    """)

    PRUNE_COMPLETED = Statement("""
        DELETE FROM mqlite_messages NOT INDEXED
         WHERE id IN (SELECT value FROM json_each(%(ids)s)) AND state = 'completed'
    """)

    # The next two are served by mqlite_messages_dead (queue, finished_at, id). They have two parts,
    # because SQLite would use only the time of a row value (finished_at, id) to search the index.
    # Without INDEXED BY, it would walk the ids if its statistics show many deaths at the same time.
    SIZES_BEFORE = Statement("""
        SELECT finished_at, id, iif(%(with_sizes)s, length(body), 0)
          FROM mqlite_messages INDEXED BY mqlite_messages_dead
         WHERE queue = %(queue)s AND state = 'dead_lettered' AND finished_at = %(at)s
           AND id < %(id)s
         UNION ALL
        SELECT finished_at, id, iif(%(with_sizes)s, length(body), 0)
          FROM mqlite_messages INDEXED BY mqlite_messages_dead
         WHERE queue = %(queue)s AND state = 'dead_lettered' AND finished_at < %(at)s
         ORDER BY finished_at DESC, id DESC
         LIMIT %(limit)s
    """)

    DEAD_UNTIL = Statement("""
        SELECT finished_at, id, length(body)
          FROM mqlite_messages INDEXED BY mqlite_messages_dead
         WHERE queue = %(queue)s AND state = 'dead_lettered' AND finished_at < %(at)s
         UNION ALL
        SELECT finished_at, id, length(body)
          FROM mqlite_messages INDEXED BY mqlite_messages_dead
         WHERE queue = %(queue)s AND state = 'dead_lettered' AND finished_at = %(at)s
           AND id <= %(id)s
         ORDER BY finished_at, id
         LIMIT %(limit)s
    """)

    PURGE = Statement("""
        DELETE FROM mqlite_messages NOT INDEXED
         WHERE id IN (SELECT value FROM json_each(%(ids)s)) AND state = 'dead_lettered'
    """)

    # Served by mqlite_attempts_expiry (expires_at). The batch is bounded by count only, although
    # the attempts of claim_and_delete() contain bodies.
    PRUNE_ATTEMPTS = Statement("""
        DELETE FROM mqlite_receive_attempts
         WHERE (queue, attempt_id) IN (SELECT queue, attempt_id FROM mqlite_receive_attempts
                                        WHERE expires_at <= %(now)s
                                        LIMIT %(limit)s)
    """)

    # The next two are served by mqlite_dedup_expiry (expires_at). With the primary key, outdated
    # statistics would make each batch read all rows of its queues.
    IN_BATCH = """(expires_at, queue, key) IN (SELECT expires_at, queue, key FROM mqlite_dedup
                                             WHERE expires_at <= %(now)s
                                             LIMIT %(limit)s)"""

    KEEP_MAIL_RECORDS = Statement(f"""
        UPDATE mqlite_dedup AS d INDEXED BY mqlite_dedup_expiry
           SET expires_at = %(now)s + {LATER_CHECK_MS}
         WHERE {IN_BATCH} AND {IS_NEEDED}
    """)

    PRUNE_KEYS = Statement(f"""
        DELETE FROM mqlite_dedup AS d INDEXED BY mqlite_dedup_expiry
         WHERE {IN_BATCH} AND NOT ({IS_NEEDED})
    """)

    # Served by mqlite_receipts_expiry (expires_at).
    PRUNE_RECEIPTS = Statement("""
        DELETE FROM mqlite_settlement_receipts
         WHERE (message, lock_token) IN (SELECT message, lock_token
                                           FROM mqlite_settlement_receipts
                                          WHERE expires_at <= %(now)s
                                          LIMIT %(limit)s)
    """)


# Served by each table's index on `expires_at`. An open transaction may be using an expired key
# again: the sweep must neither wait for it nor delete the key afterwards.
EXPIRED = "WHERE expires_at <= %(now)s ORDER BY expires_at LIMIT %(limit)s FOR UPDATE SKIP LOCKED"


class PostgreSQLRetention(PostgreSQL, Retention):
    # Served by mqlite_messages_kept (kept_until) WHERE state = 'completed'. Messages that another
    # transaction uses are left out, so that the sweep does not wait for it. Sizes are those after
    # compression.
    COMPLETED_TO_PRUNE = Statement(f"""
        WITH due AS (
            SELECT pg_column_size(body) + coalesce(pg_column_size(result), 0) AS size
              FROM mqlite_messages
             WHERE state = 'completed' AND kept_until <= %(now)s
             ORDER BY kept_until)
        SELECT id FROM mqlite_messages
         WHERE state = 'completed' AND kept_until <= %(now)s
         ORDER BY kept_until
         LIMIT {BATCH_ROWS}
           FOR UPDATE SKIP LOCKED
    """)

    PRUNE_COMPLETED = Statement("""
        DELETE FROM mqlite_messages
         WHERE id = ANY(%(ids)s::bigint[]) AND state || '' = 'completed'
    """)

    def prune_completed(self, ids: Sequence[int]) -> int:
        lock_rows(self.connection, ids, now=0)
        return super().prune_completed(ids)

    # The next two are served by mqlite_messages_dead (queue, finished_at, id). With an unknown
    # LIMIT, the planner walks the index even if outdated statistics suggest sorting all dead
    # letters. With `queue = …`, it might walk mqlite_messages_died instead, past the dead letters
    # of other queues.
    SIZES_BEFORE = Statement("""
        SELECT finished_at, id, CASE WHEN %(with_sizes)s THEN length(body) ELSE 0 END
          FROM mqlite_messages
         WHERE queue >= %(queue)s AND state = 'dead_lettered'
           AND (queue, finished_at, id) < (%(queue)s, %(at)s, %(id)s)
         ORDER BY queue DESC, finished_at DESC, id DESC
         LIMIT (SELECT %(limit)s)
    """)

    # Messages that another transaction uses are left out, so that the sweep does not wait for it.
    DEAD_UNTIL = Statement("""
        SELECT id, length(body) FROM mqlite_messages
         WHERE queue >= %(queue)s AND state = 'dead_lettered'
           AND (queue, finished_at, id) <= (%(queue)s, %(at)s, %(id)s)
         ORDER BY queue, finished_at, id
         LIMIT (SELECT %(limit)s)
           FOR UPDATE SKIP LOCKED
    """)

    PURGE = Statement("""
        DELETE FROM mqlite_messages
         WHERE id = ANY(%(ids)s::bigint[]) AND state || '' = 'dead_lettered'
    """)

    def purge(self, ids: Sequence[int]) -> int:
        lock_rows(self.connection, ids, now=0)
        return super().purge(ids)

    PRUNE_ATTEMPTS = Statement(f"""
        DELETE FROM mqlite_receive_attempts
         WHERE ctid = ANY (ARRAY(SELECT ctid FROM mqlite_receive_attempts {EXPIRED}))
    """)

    # Outside the sub-select, the condition would make a scan look cheaper than the lookup by ctid.
    BATCH = f"(SELECT ctid, queue, key, data_sha256, message FROM mqlite_dedup {EXPIRED}) AS d"

    KEEP_MAIL_RECORDS = Statement(f"""
        UPDATE mqlite_dedup SET expires_at = %(now)s::bigint + {LATER_CHECK_MS}
         WHERE ctid = ANY (ARRAY(SELECT d.ctid FROM {BATCH} WHERE {IS_NEEDED}))
    """)

    PRUNE_KEYS = Statement(f"""
        DELETE FROM mqlite_dedup
         WHERE ctid = ANY (ARRAY(SELECT d.ctid FROM {BATCH} WHERE NOT ({IS_NEEDED})))
    """)

    PRUNE_RECEIPTS = Statement(f"""
        DELETE FROM mqlite_settlement_receipts
         WHERE ctid = ANY (ARRAY(SELECT ctid FROM mqlite_settlement_receipts {EXPIRED}))
    """)
