"""The statements for lists of messages on SQLite."""

from ....message.mail import MAIL
from ....store.base.rows import MessageRow
from ....store.base.rules import IS_RETRY, TASK_TYPES, union_of_states
from ....store.base.sqlite import M_COLUMNS, MESSAGE_COLUMNS, SQLite
from ....store.base.statement import Statement
from . import common
from .lists import IS_LISTED_RETRY, MATCHES_FILTERS

# True if the message in the middle, or the next one after it, was enqueued at the time or later.
IS_LATER = """coalesce((SELECT enqueued_at FROM mqlite_messages
                                    WHERE id >= (low + high) / 2
                                    ORDER BY id LIMIT 1) >= %(at)s, 1)"""

BROWSED_IDS = union_of_states("""
    SELECT +id AS id FROM mqlite_messages
     WHERE queue = %(queue)s AND state = '{state}' AND +id >= %(from_id)s
       AND (%(state)s IS NULL OR %(state)s = '{state}')""")

PAGE_BY_SUBJECT = f"""
         WHERE subject >= %(lowest)s AND subject < %(highest)s
           AND (subject NOT IN (SELECT value FROM json_each(%(tasks)s))
                OR coalesce(content_type, '') NOT IN {TASK_TYPES})
           AND {MATCHES_FILTERS}
         ORDER BY subject, m.id
         LIMIT %(limit)s OFFSET %(position)s"""

# A plain message matches only if its subject is the text of the search.
MATCHES_AS_TASK = f"""(content_type IN {TASK_TYPES} OR subject = %(text)s)
           AND (%(queue)s IS NULL OR queue = %(queue)s)
           AND (%(group)s IS NULL OR group_id = %(group)s)
           AND (%(state)s IS NULL OR state = %(state)s
                OR %(state)s = 'retrying' AND state = 'scheduled' AND {IS_RETRY}
                OR %(state)s = 'blocked' AND state = 'active' AND blocked = 1)"""


class SQLiteFind(SQLite, common.Find):
    # Sections in the order of a list: locked, active, scheduled, deferred, dead-lettered,
    # completed. Each section is served by the partial index of its state. They are one statement,
    # because most of them are empty and a page would have to query all of them. The sort keys are
    # returned with each row, because SQLite does not guarantee the order of a UNION ALL.
    IDS_BY_STATE = Statement("""
        SELECT section, name, first, second, third
          FROM (SELECT 0 AS section, q.name, m.locked_until AS first, 0 AS second, m.id AS third
                  FROM mqlite_queues AS q
                 CROSS JOIN mqlite_messages AS m ON m.queue = q.name
                 WHERE (%(queue)s IS NULL OR q.name = %(queue)s)
                   AND m.state = 'locked'
                   AND (%(state)s IS NULL OR %(state)s = 'locked')
                   AND +m.id >= %(first)s AND +m.id < %(end)s
                 ORDER BY q.name, m.locked_until, m.id
                 LIMIT CASE WHEN 0 < %(section)s THEN 0 ELSE %(limit)s END
                OFFSET CASE WHEN 0 = %(section)s THEN %(position)s ELSE 0 END)
         UNION ALL
        SELECT section, name, first, second, third
          FROM (SELECT 1 AS section, q.name, m.blocked AS first, -m.priority AS second,
                       m.id AS third
                  FROM mqlite_queues AS q
                 CROSS JOIN mqlite_messages AS m ON m.queue = q.name
                 WHERE (%(queue)s IS NULL OR q.name = %(queue)s)
                   AND m.state = 'active'
                   AND (%(state)s IS NULL OR %(state)s = 'active')
                   AND +m.id >= %(first)s AND +m.id < %(end)s
                 ORDER BY q.name, m.blocked, m.priority DESC, m.id
                 LIMIT CASE WHEN 1 < %(section)s THEN 0 ELSE %(limit)s END
                OFFSET CASE WHEN 1 = %(section)s THEN %(position)s ELSE 0 END)
         UNION ALL
        SELECT section, name, first, second, third
          FROM (SELECT 2 AS section, q.name, m.visible_at AS first, 0 AS second, m.id AS third
                  FROM mqlite_queues AS q
                 CROSS JOIN mqlite_messages AS m ON m.queue = q.name
                 WHERE (%(queue)s IS NULL OR q.name = %(queue)s)
                   AND m.state = 'scheduled'
                   AND (%(state)s IS NULL OR %(state)s = 'scheduled')
                   AND +m.id >= %(first)s AND +m.id < %(end)s
                 ORDER BY q.name, m.visible_at, m.id
                 LIMIT CASE WHEN 2 < %(section)s THEN 0 ELSE %(limit)s END
                OFFSET CASE WHEN 2 = %(section)s THEN %(position)s ELSE 0 END)
         UNION ALL
        SELECT section, name, first, second, third
          FROM (SELECT 3 AS section, q.name, 0 AS first, 0 AS second, m.id AS third
                  FROM mqlite_queues AS q
                 CROSS JOIN mqlite_messages AS m ON m.queue = q.name
                 WHERE (%(queue)s IS NULL OR q.name = %(queue)s)
                   AND m.state = 'deferred'
                   AND (%(state)s IS NULL OR %(state)s = 'deferred')
                   AND +m.id >= %(first)s AND +m.id < %(end)s
                 ORDER BY q.name, m.id
                 LIMIT CASE WHEN 3 < %(section)s THEN 0 ELSE %(limit)s END
                OFFSET CASE WHEN 3 = %(section)s THEN %(position)s ELSE 0 END)
         UNION ALL
        SELECT section, name, first, second, third
          FROM (SELECT 4 AS section, q.name, -m.finished_at AS first, 0 AS second, -m.id AS third
                  FROM mqlite_queues AS q
                 CROSS JOIN mqlite_messages AS m ON m.queue = q.name
                 WHERE (%(queue)s IS NULL OR q.name = %(queue)s)
                   AND m.state = 'dead_lettered'
                   AND (%(state)s IS NULL OR %(state)s = 'dead_lettered')
                   AND +m.id >= %(first)s AND +m.id < %(end)s
                 ORDER BY q.name, m.finished_at DESC, m.id DESC
                 LIMIT CASE WHEN 4 < %(section)s THEN 0 ELSE %(limit)s END
                OFFSET CASE WHEN 4 = %(section)s THEN %(position)s ELSE 0 END)
         UNION ALL
        SELECT section, name, first, second, third
          FROM (SELECT 5 AS section, q.name, -m.finished_at AS first, 0 AS second, -m.id AS third
                  FROM mqlite_queues AS q
                 CROSS JOIN mqlite_messages AS m ON m.queue = q.name
                 WHERE (%(queue)s IS NULL OR q.name = %(queue)s)
                   AND m.state = 'completed' AND m.finished_at >= %(since)s
                   AND (%(state)s IS NULL OR %(state)s = 'completed')
                   AND +m.id >= %(first)s AND +m.id < %(end)s
                 ORDER BY q.name, m.finished_at DESC, m.id DESC
                 LIMIT CASE WHEN 5 < %(section)s THEN 0 ELSE %(limit)s END
                OFFSET CASE WHEN 5 = %(section)s THEN %(position)s ELSE 0 END)
    """)

    # Served by mqlite_messages_died (finished_at, id), which covers all queues.
    DEAD_LETTER_IDS = Statement("""
        SELECT id FROM mqlite_messages
         WHERE state = 'dead_lettered' AND finished_at >= 0
           AND +id >= %(first)s AND +id < %(end)s
         ORDER BY finished_at DESC, id DESC
         LIMIT %(limit)s OFFSET %(position)s
    """)

    # Served by mqlite_messages_scheduled (queue, visible_at, id, state, delivery_count).
    RETRYING_IDS = Statement(f"""
        SELECT m.id
          FROM mqlite_queues AS q
         CROSS JOIN mqlite_messages AS m ON m.queue = q.name
         WHERE (%(queue)s IS NULL OR q.name = %(queue)s)
           AND m.state = 'scheduled' AND {IS_LISTED_RETRY}
           AND +m.id >= %(first)s AND +m.id < %(end)s
         ORDER BY q.name, m.visible_at, m.id
         LIMIT %(limit)s OFFSET %(position)s
    """)

    # Served by mqlite_messages_active (queue, blocked, priority DESC, id).
    BLOCKED_IDS = Statement("""
        SELECT m.id
          FROM mqlite_queues AS q
         CROSS JOIN mqlite_messages AS m ON m.queue = q.name
         WHERE (%(queue)s IS NULL OR q.name = %(queue)s)
           AND m.state = 'active' AND m.blocked = 1
           AND +m.id >= %(first)s AND +m.id < %(end)s
         ORDER BY q.name, m.priority DESC, m.id
         LIMIT %(limit)s OFFSET %(position)s
    """)

    # Continues from an id, because an offset would read all rows that it skips.
    NEWEST_IDS = Statement("""
        SELECT id FROM mqlite_messages
         WHERE id < min(%(position)s, %(end)s) AND id >= %(first)s
         ORDER BY id DESC
         LIMIT %(limit)s
    """)

    # Served by mqlite_messages_group_id (group_id).
    GROUP_IDS = Statement("""
        SELECT id FROM mqlite_messages
         WHERE group_id = %(group)s AND id < min(%(position)s, %(end)s) AND id >= %(first)s
           AND (%(queue)s IS NULL OR queue = %(queue)s)
           AND (%(state)s IS NULL OR state = %(state)s)
         ORDER BY id DESC
         LIMIT %(limit)s
    """)

    # A sequence number, a message id or a correlation id. Each matches few rows, through its own
    # index.
    IDENTIFIER_IDS = Statement("""
        SELECT id FROM mqlite_messages
         WHERE (%(queue)s IS NULL OR queue = %(queue)s)
           AND (%(state)s IS NULL OR state = %(state)s)
           AND (%(group)s IS NULL OR group_id = %(group)s)
           AND +id >= %(first)s AND +id < %(end)s
           AND id IN (SELECT id FROM mqlite_messages WHERE id = %(number)s
                       UNION
                      SELECT id FROM mqlite_messages WHERE message_id = %(text)s
                       UNION
                      SELECT id FROM mqlite_messages WHERE correlation_id = %(text)s)
         ORDER BY id DESC
         LIMIT %(limit)s OFFSET %(position)s
    """)

    # Served by mqlite_messages_subject (subject).
    SUBJECT_IDS = Statement(f"SELECT id FROM mqlite_messages AS m {PAGE_BY_SUBJECT}")

    SUBJECT_IDS_AMONG = Statement(f"""
        SELECT m.id
          FROM json_each(%(ids)s) AS listed
         CROSS JOIN mqlite_messages AS m NOT INDEXED ON m.id = listed.value {PAGE_BY_SUBJECT}
    """)

    # The index has the messages of a subject in the order of their ids.
    TASK_IDS = Statement(f"""
        SELECT id FROM mqlite_messages INDEXED BY mqlite_messages_subject
         WHERE subject = %(path)s AND id >= %(first)s AND id < %(end)s
           AND {MATCHES_AS_TASK}
         ORDER BY id DESC
         LIMIT %(limit)s
    """)

    TASK_IDS_AMONG = Statement(f"""
        SELECT m.id
          FROM json_each(%(ids)s) AS listed
         CROSS JOIN mqlite_messages AS m NOT INDEXED ON m.id = listed.value
         WHERE subject IN (SELECT value FROM json_each(%(tasks)s))
           AND {MATCHES_AS_TASK}
    """)

    # Bisects the ids, which ascend with the times at which messages are enqueued, so that no index
    # on the time is needed. Messages that were enqueued while the clock was set back may be on the
    # wrong side.
    FIRST_ID_SINCE = Statement(f"""
        WITH RECURSIVE bisected(low, high) AS (
            SELECT 0, coalesce((SELECT seq FROM sqlite_sequence WHERE name = 'mqlite_messages'), 0)
                      + 1
             UNION ALL
            SELECT CASE WHEN {IS_LATER} THEN low ELSE (low + high) / 2 + 1 END,
                   CASE WHEN {IS_LATER} THEN (low + high) / 2 ELSE high END
              FROM bisected
             WHERE low < high)
        SELECT low FROM bisected WHERE low >= high
    """)

    # A sent mail has no line feed.
    ENVELOPES = Statement(f"""
        SELECT m.id, substr(m.body, 1, coalesce(nullif(instr(m.body, x'0a'), 0), length(m.body)))
          FROM json_each(%(ids)s) AS listed
         CROSS JOIN mqlite_messages AS m NOT INDEXED ON m.id = listed.value
         WHERE m.content_type = '{MAIL}'
    """)

    # Each partial index covers one state, and the ids are sorted. The plus signs keep SQLite from
    # walking the primary key, which would read the rows of other queues.
    BROWSE_SIZES = Statement(f"""
        SELECT m.id, length(m.body)
          FROM ({BROWSED_IDS} ORDER BY id LIMIT %(limit)s) AS page
         CROSS JOIN mqlite_messages AS m NOT INDEXED ON m.id = page.id
         ORDER BY page.id
    """)

    MESSAGES_BY_ID = Statement(f"""
        SELECT {M_COLUMNS}
          FROM json_each(%(ids)s) AS requested
         CROSS JOIN mqlite_messages AS m NOT INDEXED ON m.id = requested.value
         WHERE m.queue = %(queue)s
    """)

    # Served by the primary key.
    ARRIVALS = Statement(f"""
        SELECT {MESSAGE_COLUMNS}
          FROM mqlite_messages
         WHERE id > %(after)s AND (%(queue)s IS NULL OR queue = %(queue)s)
         ORDER BY id
         LIMIT %(limit)s
    """)

    def arrivals(self, queue: str | None, *, after: int, limit: int) -> list[MessageRow]:
        rows = self.ARRIVALS.all(self.connection, queue=queue, after=after, limit=limit)
        return [MessageRow._make(row) for row in rows]
