"""The statements for queue rows on PostgreSQL."""

from ...message.task_properties import WORKFLOW_ROLE
from ..base.postgresql import PostgreSQL
from ..base.postgresql_locks import lock_lines_of
from ..base.rules import UNFINISHED
from ..base.statement import Statement
from ..limits import LIMIT_COLUMNS
from . import common

# Each subquery reads one partial index, so a large number of finished messages costs nothing. Where
# an index answers two questions, an array returns both, because a second subquery would read it
# again.
#
# The two columns after the counts, and the second value of the first column, are the earliest times
# at which a message became due. For active messages it is the smallest visible_at of any priority,
# so that a starving message of low priority is noticed. Due schedules and expired leases count too:
# they wait for a reaper, and without one nothing else would show it.
STATS_COLUMNS = f"""
           name, paused,
           (SELECT json_build_array(count(*), min(visible_at))::text FROM mqlite_messages
             WHERE queue = name AND state = 'active' AND NOT blocked),
           (SELECT json_build_array(count(*), min(+id))::text FROM mqlite_messages
             WHERE queue = name AND state = 'active' AND blocked),
           (SELECT json_build_array(count(*), count(*) FILTER (WHERE delivery_count > 0))::text
              FROM mqlite_messages WHERE queue = name AND state = 'scheduled'),
           (SELECT count(*) FROM mqlite_messages WHERE queue = name AND state = 'locked'),
           (SELECT count(*) FROM mqlite_messages WHERE queue = name AND state = 'deferred'),
           (SELECT count(*) FROM mqlite_messages WHERE queue = name AND state = 'dead_lettered'),
           (SELECT count(*) FROM mqlite_messages
             WHERE queue = name AND state = 'dead_lettered' AND finished_at > %(recent)s),
           (SELECT count(*) FROM mqlite_messages WHERE queue = name AND state = 'completed'),
           (SELECT visible_at FROM mqlite_messages
             WHERE queue = name AND state = 'scheduled' AND visible_at <= %(now)s AND NOT blocked
             ORDER BY visible_at LIMIT 1),
           (SELECT locked_until FROM mqlite_messages
             WHERE queue = name AND state = 'locked' AND locked_until <= %(now)s
             ORDER BY locked_until LIMIT 1),
           {LIMIT_COLUMNS}"""


class PostgreSQLQueues(PostgreSQL, common.Queues):
    # One configuration changes at a time, because the names of queues and topics are one namespace.
    LOCK_CONFIGURATION = Statement(
        "SELECT pg_advisory_xact_lock(hashtextextended('mqlite:configuration', 0))"
    )

    def lock_configuration(self) -> None:
        self.LOCK_CONFIGURATION.all(self.connection)

    # Waits for transactions that have stored messages in the queue: their foreign keys hold the row
    # FOR KEY SHARE. New ones wait behind it at the gate.
    LOCK_QUEUE = Statement("SELECT mqlite_lock_queue(%(name)s)")

    def lock_queue(self, name: str) -> None:
        """Wait for transactions that have stored messages in it or changed a configuration."""
        self.lock_configuration()
        self.LOCK_QUEUE.all(self.connection, name=name)

    QUEUE_STATS = Statement(f"""
        SELECT {STATS_COLUMNS}
          FROM mqlite_queues
         ORDER BY name
    """)

    STATS_OF_QUEUE = Statement(f"""
        SELECT {STATS_COLUMNS}
          FROM mqlite_queues
         WHERE name = %(name)s
    """)

    # Finds the blocked messages by id, and each head by mqlite_messages_head (queue, line).
    BLOCKING_HEADS = Statement(f"""
        SELECT b.id, b.visible_at, h.id, h.state, h.visible_at, h.delivery_count > 0,
               h.delivery_count + h.uncounted_retries = 0
               AND (h.state = 'deferred' OR h.state = 'scheduled' AND h.errors IS NOT NULL)
               AND strpos(h.properties::text, '"{WORKFLOW_ROLE}"') > 0
          FROM mqlite_messages AS b
          JOIN mqlite_messages AS h ON h.queue = b.queue AND h.line = b.line
         WHERE b.id = ANY(%(ids)s::bigint[]) AND h.id <> b.id AND NOT h.blocked
           AND h.{UNFINISHED}
    """)

    # The message with the smallest id is the oldest, because `enqueued_at` increases with the id.
    # The plus keeps PostgreSQL from walking all messages by their ids.
    OLDEST_ENQUEUED_AT = Statement("""
        SELECT enqueued_at FROM mqlite_messages
         WHERE id = (SELECT min(id)
                       FROM (SELECT min(+id) AS id FROM mqlite_messages
                              WHERE queue = %(queue)s AND state = 'active'
                              UNION ALL
                             SELECT min(+id) FROM mqlite_messages
                              WHERE queue = %(queue)s AND state = 'locked') AS oldest)
    """)

    # One branch per state, because each partial index covers one state and none covers all of them.
    IDS_OF_QUEUE = Statement("""
        SELECT id FROM mqlite_messages WHERE queue = %(queue)s AND state = 'active'
         UNION ALL
        SELECT id FROM mqlite_messages WHERE queue = %(queue)s AND state = 'locked'
         UNION ALL
        SELECT id FROM mqlite_messages WHERE queue = %(queue)s AND state = 'scheduled'
         UNION ALL
        SELECT id FROM mqlite_messages WHERE queue = %(queue)s AND state = 'deferred'
         UNION ALL
        SELECT id FROM mqlite_messages WHERE queue = %(queue)s AND state = 'completed'
         UNION ALL
        SELECT id FROM mqlite_messages WHERE queue = %(queue)s AND state = 'dead_lettered'
         LIMIT %(limit)s
    """)

    # The rows are locked in the order of their ids, as by every statement that changes several
    # rows.
    EMPTY_QUEUE = Statement("""
        WITH chosen AS (
            SELECT id FROM mqlite_messages WHERE id = ANY(%(ids)s::bigint[]) ORDER BY id FOR UPDATE)
        DELETE FROM mqlite_messages
         WHERE id IN (SELECT id FROM chosen) AND queue = %(queue)s
    """)

    def empty_queue(self, queue: str, *, limit: int) -> int:
        ids = [id for (id,) in self.IDS_OF_QUEUE.all(self.connection, queue=queue, limit=limit)]
        lock_lines_of(self.connection, ids)
        self.EMPTY_QUEUE.run(self.connection, queue=queue, ids=ids)
        return len(ids)
