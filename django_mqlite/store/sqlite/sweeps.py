"""Activate due messages, end messages whose TTL has expired, and find the next sweep's time."""

from ..base.rules import BATCH_ROWS, FREE_DEBOUNCED_KEY
from ..base.sqlite import SQLite
from ..base.statement import Statement
from ..common import sweeps as common
from ..common.holds import IS_HOLD
from ..common.schedules import FIRST_DUE_KEY
from ..leases.sqlite import RELEASED_COLUMNS


class Sweeps(SQLite, common.Sweeps):
    # Served by mqlite_messages_scheduled (queue, visible_at) WHERE state = 'scheduled', one seek
    # per queue. SQLite copies the body of each row that it updates.
    ACTIVATE_DUE = Statement(f"""
        UPDATE mqlite_messages NOT INDEXED
           SET state = 'active', {FREE_DEBOUNCED_KEY}
         WHERE id IN (WITH due AS NOT MATERIALIZED (
                          SELECT m.id, length(m.body) AS size
                            FROM mqlite_queues AS q
                           CROSS JOIN mqlite_messages AS m ON m.queue = q.name
                           WHERE m.state = 'scheduled' AND m.visible_at <= %(now)s)
                      SELECT id FROM due LIMIT {BATCH_ROWS})
           AND state = 'scheduled' AND visible_at <= %(now)s
    """)

    # Served by mqlite_messages_expiring (expires_at). Locked messages are skipped until their
    # lease ends.
    TTL_EXPIRED = Statement(f"""
        WITH due AS NOT MATERIALIZED (
            SELECT m.id, length(m.body) AS size, q.dead_letter_on_expire
              FROM mqlite_messages AS m
              JOIN mqlite_queues AS q ON q.name = m.queue
             WHERE m.expires_at > 0 AND m.expires_at <= %(now)s
               AND m.state IN ('active', 'deferred', 'scheduled'))
        SELECT id, dead_letter_on_expire FROM due LIMIT {BATCH_ROWS}
    """)

    DEAD_LETTER_TTL_EXPIRED = Statement(f"""
        UPDATE mqlite_messages NOT INDEXED
           SET state = 'dead_lettered', blocked = 0, finished_at = %(now)s,
               dead_letter_reason = 'TTLExpired',
               dead_letter_description = 'its time to live ended before it was handled'
         WHERE id IN (SELECT value FROM json_each(%(ids)s))
           AND expires_at > 0 AND expires_at <= %(now)s
           AND state IN ('active', 'deferred', 'scheduled')
        RETURNING {RELEASED_COLUMNS}
    """)

    DELETE_TTL_EXPIRED = Statement("""
        DELETE FROM mqlite_messages NOT INDEXED
         WHERE id IN (SELECT value FROM json_each(%(ids)s))
           AND expires_at > 0 AND expires_at <= %(now)s
           AND state IN ('active', 'deferred', 'scheduled')
    """)

    # Returns the time of the next lease expiry, due schedule or TTL expiry; NULL for none. Two
    # seeks per queue and one for the TTLs. A read, so an idle reaper takes no write lock. Messages
    # whose queue is missing are ignored, because no sweep can change them.
    # The second column spares an idle reaper a statement for the schedules created at run time.
    NEXT_EVENT = Statement(f"""
        SELECT min(at), {FIRST_DUE_KEY} FROM (
            SELECT (SELECT min(locked_until) FROM mqlite_messages
                     WHERE queue = name AND state = 'locked') AS at FROM mqlite_queues
            UNION ALL
            SELECT (SELECT min(visible_at) FROM mqlite_messages
                     WHERE queue = name AND state = 'scheduled') FROM mqlite_queues
            UNION ALL
            SELECT (SELECT min(updated_at) FROM mqlite_meta WHERE {IS_HOLD})
            UNION ALL
            SELECT (SELECT min(expires_at) FROM mqlite_messages AS m
                     WHERE expires_at > 0 AND state IN ('active', 'deferred', 'scheduled')
                       AND EXISTS (SELECT 1 FROM mqlite_queues WHERE name = m.queue)))
    """)

    def has_leftovers(self, *, due_at: int) -> bool:
        at = self.NEXT_EVENT.value(self.connection)
        is_due = at is not None and at <= due_at
        return is_due or bool(self.store.retention.completed_to_prune(now=due_at, limit=1))
