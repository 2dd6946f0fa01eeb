"""The statements for queue rows on SQLite."""

from ...message.task_properties import WORKFLOW_ROLE
from ..base.rules import UNFINISHED
from ..base.sqlite import SQLite
from ..base.statement import Statement
from ..limits import LIMIT_COLUMNS
from . import common

# Each subquery reads one partial index, so a large number of finished messages costs nothing. Where
# an index answers two questions, json_array() returns both, because a second subquery would read
# it again.
#
# The two columns after the counts, and the second value of the first column, are the earliest times
# at which a message became due. For active messages it is the smallest visible_at of any priority,
# so that a starving message of low priority is noticed. Due schedules and expired leases count too:
# they wait for a reaper, and without one nothing else would show it.
STATS_COLUMNS = f"""
           name, paused,
           (SELECT json_array(count(*), min(visible_at)) FROM mqlite_messages
             WHERE queue = name AND state = 'active' AND blocked = 0),
           (SELECT json_array(count(*), min(id)) FROM mqlite_messages
             WHERE queue = name AND state = 'active' AND blocked = 1),
           (SELECT json_array(count(*), sum(delivery_count > 0)) FROM mqlite_messages
             WHERE queue = name AND state = 'scheduled'),
           (SELECT count(*) FROM mqlite_messages WHERE queue = name AND state = 'locked'),
           (SELECT count(*) FROM mqlite_messages WHERE queue = name AND state = 'deferred'),
           (SELECT count(*) FROM mqlite_messages WHERE queue = name AND state = 'dead_lettered'),
           (SELECT count(*) FROM mqlite_messages
             WHERE queue = name AND state = 'dead_lettered' AND finished_at > %(recent)s),
           (SELECT count(*) FROM mqlite_messages WHERE queue = name AND state = 'completed'),
           (SELECT visible_at FROM mqlite_messages
             WHERE queue = name AND state = 'scheduled' AND visible_at <= %(now)s AND blocked = 0
             ORDER BY visible_at LIMIT 1),
           (SELECT locked_until FROM mqlite_messages
             WHERE queue = name AND state = 'locked' AND locked_until <= %(now)s
             ORDER BY locked_until LIMIT 1),
           {LIMIT_COLUMNS}"""


class SQLiteQueues(SQLite, common.Queues):
    def lock_configuration(self) -> None:
        """Do nothing: the transaction has the write lock."""

    def lock_queue(self, name: str) -> None:
        """Do nothing: the transaction has the write lock."""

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
               AND instr(h.properties, '"{WORKFLOW_ROLE}"') > 0
          FROM json_each(%(ids)s) AS chosen
         CROSS JOIN mqlite_messages AS b ON b.id = chosen.value
         CROSS JOIN mqlite_messages AS h ON h.queue = b.queue AND h.line = b.line
         WHERE h.id <> b.id AND h.blocked = 0
           AND h.{UNFINISHED}
    """)

    # The message with the smallest id is the oldest, because `enqueued_at` increases with the id.
    # The plus keeps SQLite from walking all messages by their ids.
    OLDEST_ENQUEUED_AT = Statement("""
        SELECT enqueued_at FROM mqlite_messages NOT INDEXED
         WHERE id = (SELECT min(id)
                       FROM (SELECT min(+id) AS id FROM mqlite_messages
                              WHERE queue = %(queue)s AND state = 'active'
                              UNION ALL
                             SELECT min(+id) FROM mqlite_messages
                              WHERE queue = %(queue)s AND state = 'locked'))
    """)

    # One branch per state, because each partial index covers one state and none covers all of them.
    EMPTY_QUEUE = Statement("""
        DELETE FROM mqlite_messages
         WHERE id IN (SELECT id FROM mqlite_messages WHERE queue = %(queue)s AND state = 'active'
                       UNION ALL
                      SELECT id FROM mqlite_messages WHERE queue = %(queue)s AND state = 'locked'
                       UNION ALL
                      SELECT id FROM mqlite_messages WHERE queue = %(queue)s AND state = 'scheduled'
                       UNION ALL
                      SELECT id FROM mqlite_messages WHERE queue = %(queue)s AND state = 'deferred'
                       UNION ALL
                      SELECT id FROM mqlite_messages WHERE queue = %(queue)s AND state = 'completed'
                       UNION ALL
                      SELECT id FROM mqlite_messages WHERE queue = %(queue)s
                                                       AND state = 'dead_lettered'
                       LIMIT %(limit)s)
           AND queue = %(queue)s
    """)

    def empty_queue(self, queue: str, *, limit: int) -> int:
        return self.EMPTY_QUEUE.run(self.connection, queue=queue, limit=limit)
