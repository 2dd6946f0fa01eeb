"""The statements for enqueues on SQLite."""

import json
from collections.abc import Sequence
from operator import attrgetter

from ...message.task_properties import other_keys
from ...types import TEXT_OPTIONS, NewMessage
from ..base.rows import Stored
from ..base.rules import NEW_TURN, TEXT_VALUES, TEXTS, UNFINISHED
from ..base.sqlite import SQLite
from ..base.statement import Statement
from ..duplicates import data_sha256, possible_keys
from . import common
from .common import INSERT_MESSAGES

TEXTS_OF_DRAFT = ", ".join(
    f"iif(%(has_{name})s, json_extract(value, '$[{index}]'), NULL) AS {name}"
    for index, name in enumerate(TEXT_OPTIONS, 9)
)
"""The text options at the end of an array that _encoded() has made. Unused ones are not read."""

_texts_of = attrgetter(*TEXT_OPTIONS)

PLAIN_COLUMNS = (
    "queue",
    "priority",
    "max_delivery_count",
    *(name for name in TEXT_OPTIONS if name not in ("group_id", "unique_key", "limit_key")),
    "content_type",
    "properties",
    "body",
)
"""The columns that a plain message fills with its fields of the same names."""

_plain_values_of = attrgetter(*PLAIN_COLUMNS)


class SQLiteEnqueue(SQLite, common.Enqueue):
    # One statement checks the queue's rules and stores the message. It returns no row if a rule
    # rejects the message, if the deduplication window must be checked first, or if an unfinished
    # message has its unique key or another key of the same call.
    #
    # `blocked` starts at 1 in a group; the trigger mqlite_line_join clears it for the head.
    ENQUEUE = Statement(f"""
        {INSERT_MESSAGES}
        SELECT name,
               CASE WHEN %(visible_from)s > %(now)s THEN 'scheduled' ELSE 'active' END,
               %(priority)s,
               CASE ordering_mode WHEN 'strict_fifo' THEN '' ELSE %(group_id)s END,
               ordering_mode = 'strict_fifo' OR %(group_id)s IS NOT NULL,
               %(visible_from)s, %(now)s,
               CASE WHEN %(ttl_ms)s = 0 AND default_ttl_ms = 0 THEN 0
                    WHEN %(ttl_ms)s = 0 THEN %(visible_from)s + default_ttl_ms
                    WHEN default_ttl_ms = 0 THEN %(visible_from)s + %(ttl_ms)s
                    ELSE %(visible_from)s + min(%(ttl_ms)s, default_ttl_ms) END,
               %(max_delivery_count)s, {TEXT_VALUES}, %(content_type)s, %(properties)s, %(body)s,
               %(cost)s, {NEW_TURN}
          FROM mqlite_queues
         WHERE name = %(queue)s
           AND (dedup_window_ms = 0 OR %(deduplicated)s)
           AND (ordering_mode <> 'group_fifo' OR %(group_id)s IS NOT NULL)
           AND (ordering_mode <> 'strict_fifo' OR %(priority)s = 0)
           AND (%(unique_key)s IS NULL OR NOT EXISTS (
                   SELECT 1 FROM mqlite_messages
                    WHERE queue = %(queue)s AND unique_key = %(unique_key)s AND {UNFINISHED}))
           AND (%(other_keys)s IS NULL OR NOT EXISTS (
                   SELECT 1 FROM json_each(%(other_keys)s) AS other CROSS JOIN mqlite_messages
                    WHERE queue = %(queue)s AND unique_key = other.value AND {UNFINISHED}))
        RETURNING id, state, line, enqueued_at, expires_at
    """)

    def enqueue(
        self, message: NewMessage, *, now: int, deduplicated: bool = False
    ) -> Stored | None:
        if message.is_plain and not deduplicated:
            return self._insert_plain(message, now)
        params = _values(message, now, deduplicated=deduplicated)
        rows = self.ENQUEUE.rows(self.connection, params)
        return Stored(*rows[0]) if rows else None

    # ENQUEUE for a plain message. Binding and testing the options that it lacks would add about
    # 5% to the instructions of its enqueue.
    INSERT_PLAIN = Statement(f"""
        INSERT INTO mqlite_messages (
            {", ".join(PLAIN_COLUMNS)}, line, blocked, visible_at, enqueued_at, expires_at, turn)
        SELECT {", ".join(f"%({name})s" for name in PLAIN_COLUMNS)},
               CASE ordering_mode WHEN 'strict_fifo' THEN '' END, ordering_mode = 'strict_fifo',
               %(now)s, %(now)s, iif(default_ttl_ms = 0, 0, %(now)s + default_ttl_ms), {NEW_TURN}
          FROM mqlite_queues
         WHERE name = %(queue)s
           AND dedup_window_ms = 0
           AND ordering_mode <> 'group_fifo'
           AND (ordering_mode <> 'strict_fifo' OR %(priority)s = 0)
        RETURNING id, line, expires_at
    """)

    def _insert_plain(self, message: NewMessage, now: int) -> Stored | None:
        params = dict(zip(PLAIN_COLUMNS, _plain_values_of(message), strict=True), now=now)
        for id, line, expires_at in self.INSERT_PLAIN.rows(self.connection, params):
            return Stored(id, "active", line, now, expires_at)
        return None

    # Stores a whole batch. The bodies are passed as one BLOB with offsets, because JSON cannot
    # contain arbitrary bytes. ORDER BY assigns the ids in the order of the batch. substr() of an
    # empty BLOB is NULL. executemany() is slower, and plain rows of values would need the queue's
    # rules in Python.
    ENQUEUE_MANY = Statement(f"""
        {INSERT_MESSAGES}
        SELECT name,
               CASE WHEN visible_at > %(now)s THEN 'scheduled' ELSE 'active' END,
               priority,
               CASE ordering_mode WHEN 'strict_fifo' THEN '' ELSE group_id END,
               ordering_mode = 'strict_fifo' OR group_id IS NOT NULL,
               visible_at, %(now)s,
               CASE WHEN ttl = 0 AND default_ttl_ms = 0 THEN 0
                    WHEN ttl = 0 THEN visible_at + default_ttl_ms
                    WHEN default_ttl_ms = 0 THEN visible_at + ttl
                    ELSE visible_at + min(ttl, default_ttl_ms) END,
               message_max_delivery_count, {TEXTS}, content_type, properties,
               coalesce(substr(%(bodies)s, body_start, body_length), x''), cost, {NEW_TURN}
          FROM (SELECT key AS place,
                       json_extract(value, '$[0]') AS visible_at,
                       json_extract(value, '$[1]') AS ttl,
                       json_extract(value, '$[2]') AS priority,
                       json_extract(value, '$[3]') AS message_max_delivery_count,
                       json_extract(value, '$[4]') AS content_type,
                       json_extract(value, '$[5]') AS properties,
                       json_extract(value, '$[6]') AS body_start,
                       json_extract(value, '$[7]') AS body_length,
                       iif(%(has_cost)s, json_extract(value, '$[8]'), 1) AS cost,
                       {TEXTS_OF_DRAFT}
                  FROM json_each(%(drafts)s))
         CROSS JOIN mqlite_queues
         WHERE name = %(queue)s
           AND (dedup_window_ms = 0 OR %(deduplicated)s)
           AND (ordering_mode <> 'group_fifo' OR group_id IS NOT NULL)
           AND (ordering_mode <> 'strict_fifo' OR priority = 0)
         ORDER BY place
        RETURNING id, state, line, enqueued_at, expires_at
    """)

    def enqueue_many(
        self, messages: Sequence[NewMessage], *, now: int, deduplicated: bool = False
    ) -> list[Stored]:
        params = _batch_values(messages, now, deduplicated=deduplicated)
        return sorted(Stored(*row) for row in self.ENQUEUE_MANY.rows(self.connection, params))

    ANY_KNOWN_KEY = Statement("""
        SELECT 1 FROM json_each(%(keys)s) AS requested
         CROSS JOIN mqlite_dedup AS d ON d.queue = %(queue)s AND d.key = requested.value
         WHERE d.expires_at + 0 > %(now)s LIMIT 1
    """)

    REMEMBER_KEYS = Statement("""
        INSERT INTO mqlite_dedup (queue, key, data_sha256, message, expires_at)
        SELECT name, json_extract(value, '$[0]'), json_extract(value, '$[1]'),
               json_extract(value, '$[2]'), %(now)s + dedup_window_ms
          FROM mqlite_queues CROSS JOIN json_each(%(rows)s) WHERE name = %(queue)s
        ON CONFLICT (queue, key) DO UPDATE
           SET data_sha256 = excluded.data_sha256, message = excluded.message,
               expires_at = excluded.expires_at
    """)

    def enqueue_many_if_new(self, messages: Sequence[NewMessage], *, now: int) -> list[Stored]:
        if any(message.unique_key is not None for message in messages):
            return []
        params = {"queue": messages[0].queue, "now": now}
        keys = {pair["key"]: pair["former_key"] for pair in map(possible_keys, messages)}
        if len(keys) < len(messages) or self.ANY_KNOWN_KEY.one(
            self.connection, keys=self.array({*keys, *keys.values()}), **params
        ):
            return []
        stored = self.enqueue_many(messages, now=now, deduplicated=True)
        ids = [row.id for row in stored]
        rows = list(zip(keys, map(data_sha256, messages), ids, strict=True))
        self.REMEMBER_KEYS.run(self.connection, rows=json.dumps(rows), **params)
        return stored

    QUEUE_RULES = Statement(common.RULES)


def _values(message: NewMessage, now: int, *, deduplicated: bool = False) -> dict[str, object]:
    values = message._asdict()
    values.update(now=now, deduplicated=int(deduplicated), visible_from=message.visible_from(now))
    keys = None if deduplicated or message.unique_key is None else other_keys(message)
    values["other_keys"] = json.dumps(keys) if keys else None
    return values


def _batch_values(
    messages: Sequence[NewMessage], now: int, *, deduplicated: bool = False
) -> dict[str, object]:
    drafts, start = [], 1
    for message in messages:
        drafts.append(_encoded(message, start, now))
        start += len(message.body)
    texts = zip(TEXT_OPTIONS, zip(*map(_texts_of, messages), strict=True), strict=True)
    return {
        "queue": messages[0].queue,
        "now": now,
        "deduplicated": int(deduplicated),
        "drafts": json.dumps(drafts),
        "bodies": b"".join(message.body for message in messages),
        "has_cost": int(set(map(attrgetter("cost"), messages)) != {1}),
        **{f"has_{name}": int(column.count(None) < len(column)) for name, column in texts},
    }


def _encoded(message: NewMessage, start: int, now: int) -> tuple[object, ...]:
    return (
        message.visible_from(now),
        message.ttl_ms,
        message.priority,
        message.max_delivery_count,
        message.content_type,
        message.properties,
        start,
        len(message.body),
        message.cost,
        *_texts_of(message),
    )
