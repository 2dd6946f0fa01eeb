"""The statements for lists of messages on PostgreSQL."""

from ....message.mail import MAIL
from ....store.base.postgresql import M_COLUMNS, MESSAGE_COLUMNS, PostgreSQL
from ....store.base.rows import MessageRow
from ....store.base.rules import IS_RETRY, TASK_TYPES, union_of_states
from ....store.base.statement import Statement
from . import common
from .lists import IS_LISTED_RETRY, MATCHES_FILTERS, Criteria, PageCursor

# True if the message in the middle, or the next one after it, was enqueued at the time or later.
IS_LATER = """coalesce((SELECT enqueued_at >= %(at)s FROM mqlite_messages
                          WHERE id >= (low + high) / 2
                          ORDER BY id LIMIT 1), true)"""

BROWSED_IDS = union_of_states("""
    SELECT +id AS id FROM mqlite_messages
     WHERE queue = %(queue)s AND state = '{state}' AND id >= %(from_id)s
       AND (%(state)s::text IS NULL OR %(state)s = '{state}')""")

PAGE_BY_SUBJECT = f"""
         WHERE subject >= %(lowest)s AND subject < %(highest)s
           AND (subject <> ALL(%(tasks)s::text[]) OR coalesce(content_type, '') NOT IN {TASK_TYPES})
           AND {MATCHES_FILTERS}
         ORDER BY subject, m.id
         LIMIT %(limit)s OFFSET %(position)s"""

# A plain message matches only if its subject is the text of the search.
MATCHES_AS_TASK = f"""(content_type IN {TASK_TYPES} OR subject = %(text)s::text)
           AND (%(queue)s::text IS NULL OR queue = %(queue)s)
           AND (%(group)s::text IS NULL OR group_id = %(group)s)
           AND (%(state)s::text IS NULL OR state = %(state)s
                OR %(state)s = 'retrying' AND state = 'scheduled' AND {IS_RETRY}
                OR %(state)s = 'blocked' AND state = 'active' AND blocked)"""

# Served by the primary key; the OFFSET keeps other conditions from choosing an index.
LISTED = """(SELECT id, subject, content_type, queue, group_id, state, delivery_count, blocked,
                    reply_to
               FROM mqlite_messages WHERE id = ANY(%(ids)s::bigint[]) OFFSET 0)"""

MANY = 2_000
"""A task with at least this many messages is first looked up among the RECENT newest rows."""
RECENT = 20_000

COMMIT_WAIT_MS = 10_000
"""How long arrivals() waits for older transactions: the others are more useful than the order."""


class PostgreSQLFind(PostgreSQL, common.Find):
    # Sections in the order of a list: locked, active, scheduled, deferred, dead-lettered,
    # completed. Each section is served by the partial index of its state. Those of finished
    # messages are read backwards, one queue after the other, because the queues are sorted
    # forwards. The sort keys are returned with each row, because UNION ALL has no order.
    IDS_BY_STATE = Statement("""
        SELECT section, name, first, second, third
          FROM (SELECT 0 AS section, queue AS name, locked_until AS first, 0 AS second,
                       id AS third
                  FROM mqlite_messages
                 WHERE state = 'locked' AND (%(queue)s::text IS NULL OR queue = %(queue)s)
                   AND (%(state)s::text IS NULL OR %(state)s = 'locked')
                   AND id >= CAST(%(first)s AS bigint) AND id < CAST(%(end)s AS bigint)
                 ORDER BY queue, locked_until, id
                 LIMIT CASE WHEN 0 < %(section)s THEN 0 ELSE %(limit)s END
                OFFSET CASE WHEN 0 = %(section)s THEN %(position)s ELSE 0 END) AS locked
         UNION ALL
        SELECT section, name, first, second, third
          FROM (SELECT 1 AS section, queue AS name, blocked::int AS first, ~priority AS second,
                       id AS third
                  FROM mqlite_messages
                 WHERE state = 'active' AND (%(queue)s::text IS NULL OR queue = %(queue)s)
                   AND (%(state)s::text IS NULL OR %(state)s = 'active')
                   AND id >= CAST(%(first)s AS bigint) AND id < CAST(%(end)s AS bigint)
                 ORDER BY queue, blocked, priority DESC, id
                 LIMIT CASE WHEN 1 < %(section)s THEN 0 ELSE %(limit)s END
                OFFSET CASE WHEN 1 = %(section)s THEN %(position)s ELSE 0 END) AS active
         UNION ALL
        SELECT section, name, first, second, third
          FROM (SELECT 2 AS section, queue AS name, visible_at AS first, 0 AS second,
                       id AS third
                  FROM mqlite_messages
                 WHERE state = 'scheduled' AND (%(queue)s::text IS NULL OR queue = %(queue)s)
                   AND (%(state)s::text IS NULL OR %(state)s = 'scheduled')
                   AND id >= CAST(%(first)s AS bigint) AND id < CAST(%(end)s AS bigint)
                 ORDER BY queue, visible_at, id
                 LIMIT CASE WHEN 2 < %(section)s THEN 0 ELSE %(limit)s END
                OFFSET CASE WHEN 2 = %(section)s THEN %(position)s ELSE 0 END) AS scheduled
         UNION ALL
        SELECT section, name, first, second, third
          FROM (SELECT 3 AS section, queue AS name, 0 AS first, 0 AS second,
                       id AS third
                  FROM mqlite_messages
                 WHERE state = 'deferred' AND (%(queue)s::text IS NULL OR queue = %(queue)s)
                   AND (%(state)s::text IS NULL OR %(state)s = 'deferred')
                   AND id >= CAST(%(first)s AS bigint) AND id < CAST(%(end)s AS bigint)
                 ORDER BY queue, id
                 LIMIT CASE WHEN 3 < %(section)s THEN 0 ELSE %(limit)s END
                OFFSET CASE WHEN 3 = %(section)s THEN %(position)s ELSE 0 END) AS deferred
         UNION ALL
        SELECT section, name, first, second, third
          FROM (SELECT 4 AS section, q.name, m.first, 0 AS second, m.third
                  FROM mqlite_queues AS q
                 CROSS JOIN LATERAL
                       (SELECT -finished_at AS first, -id AS third
                          FROM mqlite_messages
                         WHERE queue = q.name AND state = 'dead_lettered'
                           AND (%(state)s::text IS NULL OR %(state)s = 'dead_lettered')
                           AND id >= CAST(%(first)s AS bigint) AND id < CAST(%(end)s AS bigint)
                         ORDER BY finished_at DESC, id DESC
                         LIMIT CASE WHEN 4 < %(section)s THEN 0
                                    WHEN 4 = %(section)s THEN %(limit)s + %(position)s
                                    ELSE %(limit)s END) AS m
                 WHERE (%(queue)s::text IS NULL OR q.name = %(queue)s)
                 ORDER BY q.name, m.first, m.third
                 LIMIT %(limit)s
                OFFSET CASE WHEN 4 = %(section)s THEN %(position)s ELSE 0 END) AS dead_lettered
         UNION ALL
        SELECT section, name, first, second, third
          FROM (SELECT 5 AS section, q.name, m.first, 0 AS second, m.third
                  FROM mqlite_queues AS q
                 CROSS JOIN LATERAL
                       (SELECT -finished_at AS first, -id AS third
                          FROM mqlite_messages
                         WHERE queue = q.name AND state = 'completed' AND finished_at >= %(since)s
                           AND (%(state)s::text IS NULL OR %(state)s = 'completed')
                           AND id >= CAST(%(first)s AS bigint) AND id < CAST(%(end)s AS bigint)
                         ORDER BY finished_at DESC, id DESC
                         LIMIT CASE WHEN 5 < %(section)s THEN 0
                                    WHEN 5 = %(section)s THEN %(limit)s + %(position)s
                                    ELSE %(limit)s END) AS m
                 WHERE (%(queue)s::text IS NULL OR q.name = %(queue)s)
                 ORDER BY q.name, m.first, m.third
                 LIMIT %(limit)s
                OFFSET CASE WHEN 5 = %(section)s THEN %(position)s ELSE 0 END) AS completed
    """)

    # Served by mqlite_messages_died (finished_at, id), which covers all queues.
    DEAD_LETTER_IDS = Statement("""
        SELECT id FROM mqlite_messages
         WHERE state = 'dead_lettered'
           AND id >= CAST(%(first)s AS bigint) AND id < CAST(%(end)s AS bigint)
         ORDER BY finished_at DESC, id DESC
         LIMIT %(limit)s OFFSET %(position)s
    """)

    # Served by mqlite_messages_scheduled (queue, visible_at, id), which has delivery_count.
    RETRYING_IDS = Statement(f"""
        SELECT id FROM mqlite_messages
         WHERE (%(queue)s::text IS NULL OR queue = %(queue)s)
           AND state = 'scheduled' AND {IS_LISTED_RETRY}
           AND id >= CAST(%(first)s AS bigint) AND id < CAST(%(end)s AS bigint)
         ORDER BY queue, visible_at, id
         LIMIT %(limit)s OFFSET %(position)s
    """)

    # Served by mqlite_messages_active (queue, blocked, priority DESC, id).
    BLOCKED_IDS = Statement("""
        SELECT id FROM mqlite_messages
         WHERE (%(queue)s::text IS NULL OR queue = %(queue)s)
           AND state = 'active' AND blocked
           AND id >= CAST(%(first)s AS bigint) AND id < CAST(%(end)s AS bigint)
         ORDER BY queue, priority DESC, id
         LIMIT %(limit)s OFFSET %(position)s
    """)

    # Continues from an id, because an offset would read all rows that it skips. A negative literal
    # is numeric, and an index on bigint cannot serve it without the cast. The range is open for
    # the same reason as in RECENT_TASK_IDS.
    NEWEST_IDS = Statement("""
        SELECT id FROM (SELECT id FROM mqlite_messages
                         WHERE id < CAST(LEAST(%(position)s, %(end)s) AS bigint)
                         ORDER BY id DESC LIMIT %(limit)s) AS newest
         WHERE id >= %(first)s
         ORDER BY id DESC
    """)

    # Served by mqlite_messages_group_id (group_id).
    GROUP_IDS = Statement("""
        SELECT id FROM mqlite_messages
         WHERE group_id = %(group)s AND id < CAST(LEAST(%(position)s, %(end)s) AS bigint)
           AND id >= CAST(%(first)s AS bigint)
           AND (%(queue)s::text IS NULL OR queue = %(queue)s)
           AND (%(state)s::text IS NULL OR state = %(state)s)
         ORDER BY id DESC
         LIMIT %(limit)s
    """)

    # A sequence number, a message id or a correlation id. Each matches few rows, through its own
    # index. The additions keep the planner from reading the range of ids.
    IDENTIFIER_IDS = Statement("""
        SELECT m.id
          FROM (SELECT id FROM mqlite_messages WHERE id = %(number)s
                 UNION
                SELECT id FROM mqlite_messages WHERE message_id = %(text)s
                 UNION
                SELECT id FROM mqlite_messages WHERE correlation_id = %(text)s) AS matching
          JOIN mqlite_messages AS m ON m.id = matching.id
         WHERE (%(queue)s::text IS NULL OR m.queue = %(queue)s)
           AND (%(state)s::text IS NULL OR m.state = %(state)s)
           AND (%(group)s::text IS NULL OR m.group_id = %(group)s)
           AND m.id + 0 >= %(first)s AND m.id + 0 < %(end)s
         ORDER BY m.id DESC
         LIMIT %(limit)s OFFSET %(position)s
    """)

    # Served by mqlite_messages_subject (subject).
    SUBJECT_IDS = Statement(f"SELECT id FROM mqlite_messages AS m {PAGE_BY_SUBJECT}")

    SUBJECT_IDS_AMONG = Statement(f"SELECT id FROM {LISTED} AS m {PAGE_BY_SUBJECT}")

    # Served by mqlite_messages_subject, which lacks the ids, so all messages of the task are read.
    # The additions keep the planner from walking the ids, which would read those of all tasks.
    TASK_IDS = Statement(f"""
        SELECT id FROM mqlite_messages
         WHERE subject = %(path)s AND id + 0 >= %(first)s AND id + 0 < %(end)s
           AND {MATCHES_AS_TASK}
         ORDER BY id + 0 DESC
         LIMIT %(limit)s
    """)

    TASK_IDS_AMONG = Statement(f"""
        SELECT id FROM {LISTED} AS listed
         WHERE subject = ANY(%(tasks)s::text[])
           AND {MATCHES_AS_TASK}
    """)

    # Served by mqlite_messages_subject.
    HAS_MANY = Statement("""
        SELECT EXISTS (SELECT 1 FROM unnest(%(tasks)s::text[]) AS path
                        WHERE path = (SELECT subject FROM mqlite_messages WHERE subject >= path
                                       ORDER BY subject LIMIT 1 OFFSET %(many)s))
    """)

    # Walks the primary key backwards until the page is full. Without statistics, the planner would
    # take a range with two ends for a short one, and sort all of it.
    RECENT_TASK_IDS = Statement(f"""
        SELECT id
          FROM (SELECT id, subject, content_type, queue, group_id, state, delivery_count, blocked,
                       reply_to
                  FROM mqlite_messages
                 WHERE id < CAST(%(end)s AS bigint)
                 ORDER BY id DESC
                 LIMIT %(recent)s) AS recent
         WHERE subject = ANY(%(tasks)s::text[]) AND id >= %(first)s
           AND {MATCHES_AS_TASK}
         ORDER BY id DESC
         LIMIT %(limit)s
    """)

    def task_ids_by_subject(self, criteria: Criteria, limit: int) -> list[int]:
        """Try the newest messages first: a task that has many usually fills the page there."""
        tasks = self.array(criteria.tasks)
        if tasks and self.HAS_MANY.value(self.connection, tasks=tasks, many=MANY):
            values = criteria._asdict() | {"tasks": tasks, "limit": limit}
            rows = self.RECENT_TASK_IDS.all(self.connection, **values, recent=RECENT)
            if len(rows) == limit:
                return [id for (id,) in rows]
        return super().task_ids_by_subject(criteria, limit)

    # Bisects the ids, which ascend with the times at which messages are enqueued, so that no index
    # on the time is needed. Messages that were enqueued at the same moment by different
    # transactions may be on the wrong side.
    FIRST_ID_SINCE = Statement(f"""
        WITH RECURSIVE bisected(low, high) AS (
            SELECT 0::bigint, coalesce((SELECT max(id) FROM mqlite_messages), 0) + 1
             UNION ALL
            SELECT CASE WHEN {IS_LATER} THEN low ELSE (low + high) / 2 + 1 END,
                   CASE WHEN {IS_LATER} THEN (low + high) / 2 ELSE high END
              FROM bisected
             WHERE low < high)
        SELECT low FROM bisected WHERE low >= high
    """)

    # A sent mail has no line feed. position() reads its whole argument, so it first gets only the
    # beginning of the body, where most envelopes end.
    ENVELOPES = Statement(f"""
        SELECT id, substr(body, 1,
                          coalesce(nullif(position(chr(10)::bytea IN substr(body, 1, 8000)), 0),
                                   nullif(position(chr(10)::bytea IN body), 0), length(body)))
          FROM mqlite_messages
         WHERE id = ANY(%(ids)s::bigint[]) AND content_type = '{MAIL}'
    """)

    # Each partial index covers one state, and the ids are sorted. The plus signs keep PostgreSQL
    # from walking the primary key, which would read the rows of other queues.
    BROWSE_SIZES = Statement(f"""
        SELECT m.id, length(m.body)
          FROM ({BROWSED_IDS} ORDER BY id LIMIT %(limit)s) AS page
          JOIN mqlite_messages AS m ON m.id = page.id
         ORDER BY page.id
    """)

    MESSAGES_BY_ID = Statement(f"""
        SELECT {M_COLUMNS}
          FROM mqlite_messages AS m
         WHERE m.id = ANY(%(ids)s::bigint[]) AND m.queue = %(queue)s
    """)

    # Served by the primary key. Ids are assigned when a message is stored and visible after its
    # commit, so a lower id can become visible later. The page ends before the first message that
    # was stored while a transaction was open that is open still, but does not wait for one longer
    # than `held_back_ms`. A transaction that has written sees its own messages, and waits for no
    # other.
    ARRIVALS = Statement(f"""
        WITH page AS MATERIALIZED (
            SELECT {MESSAGE_COLUMNS},
                   pg_current_xact_id_if_assigned() IS NULL
                   AND age(xmin) <= age(pg_snapshot_xmin(pg_current_snapshot())::xid)
                   AND enqueued_at > mqlite_now() - %(held_back_ms)s AS is_held_back
              FROM mqlite_messages
             WHERE id > %(after)s AND (%(queue)s::text IS NULL OR queue = %(queue)s)
             ORDER BY id
             LIMIT %(limit)s)
        SELECT {MESSAGE_COLUMNS}
          FROM page
         WHERE id < coalesce((SELECT min(id) FROM page WHERE is_held_back), 9223372036854775807)
         ORDER BY id
    """)

    def arrivals(self, queue: str | None, *, after: int, limit: int) -> list[MessageRow]:
        """Return the first messages with an id above `after`, of one queue or of all.

        Messages that could be preceded by one of an open transaction are returned when it has
        ended, or after 10 seconds.
        """
        rows = self.ARRIVALS.all(
            self.connection, queue=queue, after=after, limit=limit, held_back_ms=COMMIT_WAIT_MS
        )
        return [MessageRow._make(row) for row in rows]

    def find(
        self, criteria: Criteria, *, limit: int, position: PageCursor
    ) -> tuple[list[int], PageCursor | None]:
        """Find nothing for a text with U+0000, because PostgreSQL cannot store it."""
        if any("\0" in value for value in criteria if isinstance(value, str)):
            return [], None
        return super().find(criteria, limit=limit, position=position)
