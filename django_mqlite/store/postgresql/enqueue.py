"""Store messages under the rules of their queue."""

from collections.abc import Sequence

from ...types import TEXT_OPTIONS, NewMessage
from ..common import enqueue as common
from ..common.enqueue import INSERT_MESSAGES
from ..rows import Stored
from ..rules import TEXT_VALUES, TEXTS, UNFINISHED
from ..statement import Statement
from .base import PostgreSQL
from .locks import GATE, LINES, UNIQUE_KEYS, lock_names

DRAFT_COLUMNS = (
    "priority",
    "max_delivery_count",
    *TEXT_OPTIONS,
    "content_type",
    "properties",
    "body",
)

TEXT_ARRAYS = ", ".join(f"%({name})s::text[]" for name in TEXT_OPTIONS)


class Enqueue(PostgreSQL, common.Enqueue):
    # The lock of the line is taken before the row gets its id, so that the ids of a line are in the
    # order of the commits. MATERIALIZED keeps the planner from moving the lock behind the insert.
    # The trigger mqlite_line_join runs its own statements, which see what was committed before the
    # lock.
    #
    # FOR KEY SHARE waits for a change of the queue's rules, and then reads the new ones.
    #
    # The rest is the statement of the SQLite store.
    ENQUEUE = Statement(f"""
        WITH target AS MATERIALIZED (
            SELECT name, default_ttl_ms, line, now,
                   coalesce(%(visible_at)s, now + %(delay_ms)s) AS due,
                   CASE WHEN line IS NOT NULL THEN mqlite_lock({LINES}, name, line) END
              FROM (SELECT name, default_ttl_ms,
                           coalesce(nullif(%(now)s::bigint, 0),
                                    floor(extract(epoch FROM clock_timestamp()) * 1000)::bigint)
                               AS now,
                           CASE ordering_mode WHEN 'strict_fifo' THEN ''
                                              ELSE %(group_id)s::text END AS line
                      FROM mqlite_queues
                     WHERE name = %(queue)s AND {GATE}
                       AND (dedup_window_ms = 0 OR %(deduplicated)s)
                       AND (ordering_mode <> 'group_fifo' OR %(group_id)s::text IS NOT NULL)
                       AND (ordering_mode <> 'strict_fifo' OR %(priority)s = 0)
                       AND (%(unique_key)s::text IS NULL OR NOT EXISTS (
                               SELECT 1 FROM mqlite_messages
                                WHERE queue = %(queue)s AND unique_key = %(unique_key)s
                                  AND {UNFINISHED}))
                       FOR KEY SHARE) AS allowed
        )
        {INSERT_MESSAGES}
        SELECT name,
               CASE WHEN due > now THEN 'scheduled' ELSE 'active' END,
               %(priority)s, line, line IS NOT NULL,
               due, now,
               CASE WHEN %(ttl_ms)s = 0 AND default_ttl_ms = 0 THEN 0
                    WHEN %(ttl_ms)s = 0 THEN due + default_ttl_ms
                    WHEN default_ttl_ms = 0 THEN due + %(ttl_ms)s
                    ELSE due + least(%(ttl_ms)s, default_ttl_ms) END,
               %(max_delivery_count)s, {TEXT_VALUES}, %(content_type)s, %(properties)s::json,
               %(body)s
          FROM target
        RETURNING id, state, line, enqueued_at, expires_at
    """)

    def enqueue(
        self, message: NewMessage, *, now: int, deduplicated: bool = False
    ) -> Stored | None:
        """Lock a unique key first, so that the statement sees a concurrent message with it.

        `now` 0 means the time of the server.
        """
        if message.unique_key is not None:
            lock_names(self.connection, UNIQUE_KEYS, [(message.queue, message.unique_key)])
        return super().enqueue(message, now=now, deduplicated=deduplicated)

    # Stores a whole batch. ORDER BY assigns the ids in the order of the batch. The locks of its
    # lines are taken before the first row is read.
    ENQUEUE_MANY = Statement(f"""
        WITH new AS MATERIALIZED (
            SELECT visible_at, ttl, priority, d.max_delivery_count, {TEXTS}, content_type,
                   properties, body, place, name, default_ttl_ms,
                   CASE ordering_mode WHEN 'strict_fifo' THEN '' ELSE group_id END AS line
              FROM unnest(%(visible_at)s::bigint[], %(ttl)s::bigint[], %(priority)s::bigint[],
                          %(max_delivery_count)s::bigint[], {TEXT_ARRAYS},
                          %(content_type)s::text[], %(properties)s::text[], %(body)s::bytea[])
                   WITH ORDINALITY
                   AS d (visible_at, ttl, priority, max_delivery_count, {TEXTS}, content_type,
                         properties, body, place)
             CROSS JOIN mqlite_queues AS q
             WHERE name = %(queue)s
               AND dedup_window_ms = 0
               AND (ordering_mode <> 'group_fifo' OR group_id IS NOT NULL)
               AND (ordering_mode <> 'strict_fifo' OR priority = 0)
        ), locked AS MATERIALIZED (
            SELECT mqlite_lock_all({LINES}, array_agg(name), array_agg(line))
              FROM new WHERE line IS NOT NULL
        )
        {INSERT_MESSAGES}
        SELECT name,
               CASE WHEN visible_at > %(now)s THEN 'scheduled' ELSE 'active' END,
               priority, line, line IS NOT NULL, visible_at, %(now)s,
               CASE WHEN ttl = 0 AND default_ttl_ms = 0 THEN 0
                    WHEN ttl = 0 THEN visible_at + default_ttl_ms
                    WHEN default_ttl_ms = 0 THEN visible_at + ttl
                    ELSE visible_at + least(ttl, default_ttl_ms) END,
               max_delivery_count, {TEXTS}, content_type, properties::json, body
          FROM new
         WHERE (SELECT count(*) FROM locked) >= 0
         ORDER BY place
        RETURNING id, state, line, enqueued_at, expires_at
    """)

    def enqueue_many(self, messages: Sequence[NewMessage], *, now: int) -> list[Stored]:
        """Store messages of one queue; ids follow the given order.

        Call check_rules() first, and do not pass messages whose unique key is in use: holders()
        locks the keys.
        """
        rows = self.ENQUEUE_MANY.all(
            self.connection,
            queue=messages[0].queue,
            now=now,
            visible_at=[message.visible_from(now) for message in messages],
            ttl=[message.ttl_ms for message in messages],
            **{name: [getattr(message, name) for message in messages] for name in DRAFT_COLUMNS},
        )
        return sorted(map(Stored._make, rows))

    QUEUE_RULES = Statement(f"""
        SELECT ordering_mode, dedup_window_ms FROM mqlite_queues
         WHERE name = %(queue)s AND {GATE}
           FOR KEY SHARE
    """)
