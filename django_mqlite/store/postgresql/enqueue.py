"""Store messages under the rules of their queue."""

import json
from collections.abc import Sequence

from ...types import TEXT_OPTIONS, NewMessage
from ..common import enqueue as common
from ..common.enqueue import INSERT_MESSAGES
from ..rows import Stored
from ..rules import NEW_TURN, TAKES_TURNS, TEXTS
from ..statement import Statement
from .base import PostgreSQL
from .locks import GATE, LINES

DRAFT_COLUMNS = (
    "priority",
    "max_delivery_count",
    *TEXT_OPTIONS,
    "content_type",
    "properties",
    "body",
)

FIELDS = [name for name in NewMessage._fields if name != "debounce_max_ms"]

ARGUMENTS = ", ".join(f"%({name})s" for name in (*FIELDS, "now", "deduplicated"))

NUMBERS = ("delay_ms", "ttl_ms", "priority", "max_delivery_count", "now")
"""These arguments are sent as text. For a small integer, the planner would run a cast to BIGINT."""

TEXT_ARRAYS = ", ".join(f"%({name})s::text[]" for name in TEXT_OPTIONS)


class Enqueue(PostgreSQL, common.Enqueue):
    ENQUEUE = Statement(f"SELECT mqlite_enqueue({ARGUMENTS})")

    def enqueue(
        self, message: NewMessage, *, now: int, deduplicated: bool = False
    ) -> Stored | None:
        """Call the function of migration 0007. `now` 0 means the time of the server."""
        params = message._asdict()
        params.update(now=now, deduplicated=deduplicated)
        for name in NUMBERS:
            params[name] = str(params[name])
        ((stored,),) = self.ENQUEUE.rows(self.connection, params)
        return None if stored is None else Stored._make(json.loads(stored))

    # Stores a whole batch. ORDER BY assigns the ids in the order of the batch. The locks of its
    # lines are taken before the first row is read.
    ENQUEUE_MANY = Statement(f"""
        WITH new AS MATERIALIZED (
            SELECT visible_at, ttl, priority, d.max_delivery_count, {TEXTS}, content_type,
                   properties, body, place, name, default_ttl_ms, {NEW_TURN} AS turn,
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
               max_delivery_count, {TEXTS}, content_type, properties::json, body, turn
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
        columns = {name: [getattr(message, name) for message in messages] for name in DRAFT_COLUMNS}
        for values in columns.values():
            if values.count(None) == len(values):
                values.clear()  # unnest() pads a short array with NULL
        rows = self.ENQUEUE_MANY.all(
            self.connection,
            queue=messages[0].queue,
            now=now,
            visible_at=[message.visible_from(now) for message in messages],
            ttl=[message.ttl_ms for message in messages],
            **columns,
        )
        return sorted(Stored(*row) for row in rows)

    QUEUE_RULES = Statement(f"""
        SELECT ordering_mode, dedup_window_ms, {TAKES_TURNS} FROM mqlite_queues
         WHERE name = %(queue)s AND {GATE}
           FOR KEY SHARE
    """)
