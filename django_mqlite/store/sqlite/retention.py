"""Find and delete messages and records whose retention period has ended."""

from ..base.rules import BATCH_ROWS
from ..base.sqlite import SQLite
from ..base.statement import Statement
from ..common import retention as common


class Retention(SQLite, common.Retention):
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

    # Restarts the retention period of a finished message that could not be deleted.
    KEEP_LONGER = Statement("""
        UPDATE mqlite_messages
           SET finished_at = %(now)s, kept_until = %(now)s + max(1, kept_until - finished_at)
         WHERE id = %(id)s AND state IN ('completed', 'dead_lettered')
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

    # Served by mqlite_attempts_expiry (expires_at). The batch is bounded by count only, although
    # the attempts of claim_and_delete() contain bodies.
    PRUNE_ATTEMPTS = Statement("""
        DELETE FROM mqlite_receive_attempts
         WHERE (queue, attempt_id) IN (SELECT queue, attempt_id FROM mqlite_receive_attempts
                                        WHERE expires_at <= %(now)s
                                        LIMIT %(limit)s)
    """)

    # Served by mqlite_dedup_expiry (expires_at).
    PRUNE_KEYS = Statement("""
        DELETE FROM mqlite_dedup
         WHERE (queue, key) IN (SELECT queue, key FROM mqlite_dedup
                                 WHERE expires_at <= %(now)s
                                 LIMIT %(limit)s)
    """)

    # Served by mqlite_receipts_expiry (expires_at).
    PRUNE_RECEIPTS = Statement("""
        DELETE FROM mqlite_settlement_receipts
         WHERE (message, lock_token) IN (SELECT message, lock_token
                                           FROM mqlite_settlement_receipts
                                          WHERE expires_at <= %(now)s
                                          LIMIT %(limit)s)
    """)
