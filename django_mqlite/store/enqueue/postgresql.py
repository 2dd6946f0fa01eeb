"""The statements for enqueues on PostgreSQL.

A single message is usually stored by mqlite_enqueue(). The SQL functions are defined in
schema/postgresql/core.sql.
"""

import json
from collections import deque
from collections.abc import Sequence
from typing import Any
from weakref import WeakKeyDictionary

from ...message.task_properties import other_keys
from ...types import TEXT_OPTIONS, NewMessage
from ..base.postgresql import PostgreSQL
from ..base.postgresql_locks import GROUPS, LISTENERS, QUEUE_LOCK, QUEUES
from ..base.rows import Stored
from ..base.rules import NEW_TURN, TAKES_TURNS, TEXT_VALUES, TEXTS, UNFINISHED
from ..base.statement import Statement
from . import common
from .common import INSERT_MESSAGES

DRAFT_COLUMNS = (
    "priority",
    "max_delivery_count",
    *TEXT_OPTIONS,
    "content_type",
    "properties",
    "body",
    "cost",
)

FIELDS = NewMessage._fields[: NewMessage._fields.index("debounce_max_ms")]

ARGUMENTS = ", ".join(f"%({name})s" for name in (*FIELDS, "now", "deduplicated", "cost"))

NUMBERS = ("delay_ms", "ttl_ms", "priority", "max_delivery_count", "now", "cost")
"""These arguments are sent as text. For a small integer, the planner would run a cast to BIGINT."""

TEXT_ARRAYS = ", ".join(f"%({name})s::text[]" for name in TEXT_OPTIONS)

CLOCK = "floor(date_part('epoch', clock_timestamp()) * '1000')::bigint"
"""The server's time in milliseconds. extract() returns NUMERIC, which costs a new session more."""

BUCKET = "(hashtextextended(%(queue)s::text || '/', '0') & '1023')::integer"
"""The same as mqlite_bucket(queue, ''), which a new session would have to load and parse."""

HAS_LISTENER = f"""CASE WHEN pg_try_advisory_lock('{LISTENERS}')
    THEN NOT pg_advisory_unlock('{LISTENERS}') ELSE true END"""
"""The same as NOT mqlite_is_free(LISTENERS), for the same reason."""

FIRST_ENQUEUES = 8
"""The enqueues on a connection that may use INSERT_PLAIN. Later, the function's plans pay off."""

_enqueues: WeakKeyDictionary[Any, int] = WeakKeyDictionary()
"""The plain inserts of each connection of the driver; FIRST_ENQUEUES once it uses the function."""

_function_queues: deque[str] = deque(maxlen=100)
"""The queues for which INSERT_PLAIN was refused or no faster, so that it is not tried again."""


class PostgreSQLEnqueue(PostgreSQL, common.Enqueue):
    def enqueue(
        self, message: NewMessage, *, now: int, deduplicated: bool = False
    ) -> Stored | None:
        """Store the message as the base class describes. `now` 0 means the time of the server.

        A session's first call of mqlite_enqueue() loads PL/pgSQL and compiles the function. With
        CONN_MAX_AGE=0, every request would pay for that, so a new connection tries an INSERT first.
        """
        params = message._asdict()
        params.update(now=now, deduplicated=deduplicated)
        for name in NUMBERS:
            params[name] = str(params[name])
        driver = self.connection.connection
        is_new = driver is None or _enqueues.get(driver, 0) < FIRST_ENQUEUES
        is_tried = is_new and message.is_plain and message.queue not in _function_queues
        if is_tried and (stored := self._insert_plain(params)):
            return stored
        statement = self.ENQUEUE
        if message.unique_key is not None and not deduplicated and (keys := other_keys(message)):
            statement, params["other_keys"] = self.ENQUEUE_UNLESS_HELD, keys
        ((result,),) = statement.rows(self.connection, params)
        if is_tried and result is not None:  # otherwise the queue may not exist yet
            _function_queues.append(message.queue)
        if is_new:
            _enqueues[self.connection.connection] = FIRST_ENQUEUES
        return None if result is None else Stored._make(json.loads(result))

    ENQUEUE = Statement(f"SELECT mqlite_enqueue({ARGUMENTS})")

    # The same call may be waiting with another unique key.
    ENQUEUE_UNLESS_HELD = Statement(f"""
        SELECT CASE WHEN NOT EXISTS (
                   SELECT FROM mqlite_messages
                    WHERE queue = %(queue)s AND unique_key = ANY (%(other_keys)s::text[])
                      AND {UNFINISHED})
               THEN mqlite_enqueue({ARGUMENTS}) END
    """)

    # Does what mqlite_enqueue() does for a plain message in a queue without rules for senders:
    # the queue lock, the queue's row, the time, the insert, and the check for listeners. Otherwise
    # it returns no row. docs/development/internals.md explains its form.
    INSERT_PLAIN = Statement(f"""
        INSERT INTO mqlite_messages (
            queue, priority, visible_at, enqueued_at, max_delivery_count, {TEXTS}, content_type,
            properties, body)
        SELECT %(queue)s, %(priority)s, now, now, %(max_delivery_count)s, {TEXT_VALUES},
               %(content_type)s, %(properties)s, %(body)s
          FROM (SELECT coalesce(nullif(%(now)s::bigint, '0'), {CLOCK}) AS now
                  FROM (SELECT FROM mqlite_queues
                         WHERE current_setting('transaction_isolation') <> 'serializable'
                           AND name = %(queue)s
                           AND CASE WHEN ordering_mode = 'standard' AND dedup_window_ms = 0
                                     AND default_ttl_ms = 0 AND NOT {TAKES_TURNS}
                                    THEN pg_advisory_xact_lock_shared({QUEUES}, {BUCKET})
                                         IS NOT NULL END
                           FOR KEY SHARE) AS locked) AS timed
        RETURNING id, enqueued_at, pg_backend_pid(), {HAS_LISTENER}
    """)

    def _insert_plain(self, params: dict[str, Any]) -> Stored | None:
        """Store a plain message, or return None if the function has to decide."""
        rows = self.INSERT_PLAIN.rows(self.connection, params)
        if not rows:
            return None
        ((id, enqueued_at, session, is_awaited),) = rows
        driver = self.connection.connection
        _enqueues[driver] = _enqueues.get(driver, 0) + 1
        if session != driver.info.backend_pid:  # a pooler, whose sessions keep the function
            _function_queues.append(params["queue"])
        return Stored(id, "active", None, enqueued_at, 0, is_awaited)

    # Stores a whole batch. ORDER BY assigns the ids in the order of the batch. The locks of its
    # ordering groups are taken before the first row is read.
    ENQUEUE_MANY = Statement(f"""
        WITH new AS MATERIALIZED (
            SELECT visible_at, ttl, priority, d.max_delivery_count, {TEXTS}, content_type,
                   properties, body, cost, place, name, default_ttl_ms, {NEW_TURN} AS turn,
                   CASE ordering_mode WHEN 'strict_fifo' THEN '' ELSE group_id END AS line
              FROM unnest(%(visible_at)s::bigint[], %(ttl)s::bigint[], %(priority)s::bigint[],
                          %(max_delivery_count)s::bigint[], {TEXT_ARRAYS},
                          %(content_type)s::text[], %(properties)s::text[], %(body)s::bytea[],
                          %(cost)s::bigint[])
                   WITH ORDINALITY
                   AS d (visible_at, ttl, priority, max_delivery_count, {TEXTS}, content_type,
                         properties, body, cost, place)
             CROSS JOIN mqlite_queues AS q
             WHERE name = %(queue)s
               AND dedup_window_ms = 0
               AND (ordering_mode <> 'group_fifo' OR group_id IS NOT NULL)
               AND (ordering_mode <> 'strict_fifo' OR priority = 0)
        ), locked AS MATERIALIZED (
            SELECT mqlite_lock_all({GROUPS}, array_agg(name), array_agg(line))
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
               max_delivery_count, {TEXTS}, content_type, properties::json, body, cost, turn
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

    QUEUE_RULES = Statement(f"{common.RULES} AND {QUEUE_LOCK} FOR KEY SHARE")
