"""Activate due messages, end messages whose TTL has expired, and find the next sweep's time."""

from ..base.postgresql import IN_ANY_QUEUE, PostgreSQL
from ..base.postgresql_locks import LINE_IS_FREE
from ..base.rules import BATCH_ROWS, FREE_DEBOUNCED_KEY
from ..base.statement import Statement
from ..common import sweeps as common
from ..common.holds import IS_HOLD
from ..common.schedules import FIRST_DUE_KEY
from ..leases.postgresql import RELEASED_COLUMNS


class Sweeps(PostgreSQL, common.Sweeps):
    # Served by mqlite_messages_scheduled (queue, visible_at) WHERE state = 'scheduled'. Rows that
    # another transaction uses are left out, so several reapers share the work and none waits. The
    # message keeps its place in its line. Batches that activate messages or release leases need no
    # size limit, because an update does not copy a large body.
    ACTIVATE_DUE = Statement(f"""
        UPDATE mqlite_messages AS m
           SET state = 'active', {FREE_DEBOUNCED_KEY}
         WHERE m.id = ANY (ARRAY(
                   SELECT id FROM mqlite_messages
                    WHERE {IN_ANY_QUEUE} AND state = 'scheduled'
                      AND visible_at BETWEEN %(since)s AND %(now)s
                    ORDER BY queue, visible_at
                    LIMIT %(limit)s
                      FOR NO KEY UPDATE SKIP LOCKED))
           AND m.state || '' = 'scheduled' AND m.visible_at <= %(now)s
    """)

    # Served by mqlite_messages_expiring (expires_at). Locked messages are skipped until their lease
    # ends. Messages that another transaction uses are left out, so that the sweep does not wait for
    # it: the locks last only as long as this statement.
    TTL_EXPIRED = Statement(f"""
        WITH due AS (
            SELECT pg_column_size(body) AS size FROM mqlite_messages
             WHERE expires_at > 0 AND expires_at BETWEEN %(since)s AND %(now)s
               AND state IN ('active', 'deferred', 'scheduled')
             ORDER BY expires_at)
        SELECT e.id, (SELECT dead_letter_on_expire FROM mqlite_queues WHERE name = e.queue)
          FROM mqlite_messages AS e
         WHERE e.expires_at > 0 AND e.expires_at BETWEEN %(since)s AND %(now)s
           AND e.state IN ('active', 'deferred', 'scheduled') AND {LINE_IS_FREE}
         ORDER BY e.expires_at
         LIMIT {BATCH_ROWS}
           FOR UPDATE SKIP LOCKED
    """)

    DEAD_LETTER_TTL_EXPIRED = Statement(f"""
        UPDATE mqlite_messages AS m
           SET state = 'dead_lettered', blocked = false, finished_at = %(now)s,
               dead_letter_reason = 'TTLExpired',
               dead_letter_description = 'its time to live ended before it was handled'
         WHERE m.id = ANY(%(ids)s::bigint[])
           AND m.expires_at > 0 AND m.expires_at <= %(now)s
           AND m.state || '' IN ('active', 'deferred', 'scheduled')
        RETURNING {RELEASED_COLUMNS}
    """)

    DELETE_TTL_EXPIRED = Statement("""
        DELETE FROM mqlite_messages
         WHERE id = ANY(%(ids)s::bigint[])
           AND expires_at > 0 AND expires_at <= %(now)s
           AND state || '' IN ('active', 'deferred', 'scheduled')
    """)

    # Returns the time of the next lease expiry, due schedule or TTL expiry; NULL for none. Two
    # seeks per queue and one for the TTLs. With min(), the planner may read a whole range.
    # The second column spares an idle reaper a statement for the schedules created at run time.
    NEXT_EVENT = Statement(f"""
        SELECT min(at), {FIRST_DUE_KEY},
               (extract(epoch FROM clock_timestamp() - statement_timestamp()) * 1000)::bigint
          FROM (
            SELECT (SELECT locked_until FROM mqlite_messages
                     WHERE queue = name AND state = 'locked'
                       AND locked_until BETWEEN %(since)s AND %(until)s
                     ORDER BY locked_until LIMIT 1) AS at FROM mqlite_queues
            UNION ALL
            SELECT (SELECT visible_at FROM mqlite_messages
                     WHERE queue = name AND state = 'scheduled'
                       AND visible_at BETWEEN %(since)s AND %(until)s
                     ORDER BY visible_at LIMIT 1) FROM mqlite_queues
            UNION ALL
            SELECT min(updated_at) FROM mqlite_meta WHERE {IS_HOLD} AND updated_at <= %(until)s
            UNION ALL
            SELECT (SELECT expires_at FROM mqlite_messages
                     WHERE expires_at > 0 AND state IN ('active', 'deferred', 'scheduled')
                       AND expires_at BETWEEN %(since)s AND %(until)s
                     ORDER BY expires_at LIMIT 1)
        ) AS events
    """)

    def has_leftovers(self, *, due_at: int) -> bool:
        has_expired = any(self.find_ttl_expired(now=due_at, limit=1))
        return has_expired or bool(self.store.retention.completed_to_prune(now=due_at, limit=1))
