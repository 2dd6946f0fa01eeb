"""Find and delete messages and records whose retention period has ended."""

from collections.abc import Sequence

from ..base.postgresql import PostgreSQL
from ..base.postgresql_locks import lock_rows
from ..base.rules import BATCH_ROWS
from ..base.statement import Statement
from ..common import retention as common

# Served by each table's index on `expires_at`. An open transaction may be using an expired key
# again: the sweep must neither wait for it nor delete the key afterwards.
EXPIRED = "WHERE expires_at <= %(now)s ORDER BY expires_at LIMIT %(limit)s FOR UPDATE SKIP LOCKED"


class Retention(PostgreSQL, common.Retention):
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

    # Restarts the retention period of a finished message that could not be deleted.
    KEEP_LONGER = Statement("""
        UPDATE mqlite_messages
           SET finished_at = %(now)s, kept_until = %(now)s + greatest(1, kept_until - finished_at)
         WHERE id = %(id)s AND state IN ('completed', 'dead_lettered')
    """)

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

    PRUNE_ATTEMPTS = Statement(f"""
        DELETE FROM mqlite_receive_attempts
         WHERE ctid = ANY (ARRAY(SELECT ctid FROM mqlite_receive_attempts {EXPIRED}))
    """)

    PRUNE_KEYS = Statement(f"""
        DELETE FROM mqlite_dedup
         WHERE ctid = ANY (ARRAY(SELECT ctid FROM mqlite_dedup {EXPIRED}))
    """)

    PRUNE_RECEIPTS = Statement(f"""
        DELETE FROM mqlite_settlement_receipts
         WHERE ctid = ANY (ARRAY(SELECT ctid FROM mqlite_settlement_receipts {EXPIRED}))
    """)
