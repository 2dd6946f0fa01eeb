"""Debounced messages, which are replaced by each repeat until they are due.

The messages of one key form a *series*. It is their ordering group unless they have another,
so an older one never runs beside or after a newer one. Two kinds of rows in mqlite_dedup extend
this to redrives: one has the latest id of a series, and the other marks an id as superseded.
"""

import json
from hashlib import sha256
from typing import Protocol

from ..message import TASK
from ..message.former_names import original_path
from ..types import NewMessage
from .base.postgresql import PostgreSQL
from .base.postgresql_locks import GROUPS, QUEUE_LOCK
from .base.rows import MessageRow, OrderingGroup, Stored
from .base.sqlite import SQLite
from .base.statement import Connection, Statement, Template
from .base.subject import Subject
from .ordering_groups import Groups

SERIES_LIFE_MS = 30 * 24 * 3_600_000
"""The lifetime of both kinds of rows."""

LATEST = "(SELECT message FROM mqlite_dedup WHERE queue = %(queue)s AND key = %(series)s)"

NEXT_DUE = """CASE WHEN visible_at >= debounce_until THEN visible_at
                   ELSE $least(%(due)s, debounce_until) END"""
"""The due time after a repeat. It is fixed once it has reached its limit, as by a postponement."""

SET_CONTENTS = """
        UPDATE mqlite_messages
           SET body = %(body)s, content_type = %(content_type)s,
               properties = %(properties)s$as_json,
               subject = %(subject)s, correlation_id = %(correlation_id)s, reply_to = %(reply_to)s,
               limit_key = %(limit_key)s, priority = %(priority)s, cost = %(cost)s,
               max_delivery_count = %(max_delivery_count)s,"""


def series_of(message: NewMessage) -> str:
    """Return the name of the series. It is a hash, because a key may contain arguments."""
    subject = message.subject if message.content_type == TASK else None
    task = subject and original_path(subject)
    identity = json.dumps([message.unique_key, message.group_id, task])
    return f"debounce:{sha256(identity.encode()).hexdigest()[:32]}"


class Debounce(Subject, Protocol):
    groups: Groups

    def __init__(self, connection: Connection, groups: Groups) -> None:
        self.connection, self.groups = connection, groups

    def lock_group(self, message: NewMessage) -> None:
        """Do nothing: only PostgreSQL has locks of ordering groups."""
        return

    # A redriven message has `errors`, and is never replaced.
    REPLACE: Statement = Template(f"""{SET_CONTENTS}
               visible_at = {NEXT_DUE},
               expires_at = CASE WHEN expires_at = 0 THEN 0
                                 ELSE expires_at - visible_at + {NEXT_DUE} END
         WHERE id = %(id)s AND state || '' = 'scheduled' AND unique_key || '' = %(unique_key)s
           AND visible_at > %(now)s AND debounce_until > %(now)s AND errors IS NULL
        RETURNING $message_columns
    """)

    def replace(self, holder: MessageRow, message: NewMessage, *, now: int) -> MessageRow | None:
        """Give the message the contents of a repeat; return None if it is no longer debounced.

        It keeps its message id, its group and the length of its time to live.
        """
        values = message._asdict() | {"id": holder.id, "unique_key": holder.unique_key}
        row = self.REPLACE.one(self.connection, now=now, due=message.visible_from(now), **values)
        return None if row is None else MessageRow._make(row)

    REPLACE_BLOCKED: Statement = Template(f"""{SET_CONTENTS}
               visible_at = %(now)s,
               expires_at = CASE WHEN expires_at = 0 THEN 0
                                 ELSE expires_at - visible_at + %(now)s END
         WHERE id = {LATEST} AND line || '' = %(series)s AND blocked AND state || '' = 'active'
           AND queue || '' = %(queue)s AND errors IS NULL
           AND (expires_at = 0 OR expires_at > %(now)s)
        RETURNING $message_columns
    """)

    def replace_blocked(self, message: NewMessage, *, now: int) -> MessageRow | None:
        """Replace a due message that waits for an older one, so that no backlog builds up."""
        row = self.REPLACE_BLOCKED.one(
            self.connection, series=series_of(message), now=now, **message._asdict()
        )
        return None if row is None else MessageRow._make(row)

    BEGIN: Statement = Statement(
        "UPDATE mqlite_messages SET debounce_until = %(until)s WHERE id = %(id)s"
    )

    def begin(self, id: int, *, until: int) -> None:
        """Mark a message that this transaction has stored: repeats may postpone it `until`."""
        self.BEGIN.run(self.connection, id=id, until=until)

    JOIN_GROUP: Statement = Statement(
        "UPDATE mqlite_messages SET line = %(series)s, blocked = true WHERE id = %(id)s"
    )

    # A message that waits for a retry gets one last attempt, by the time its successor is due,
    # unless it was postponed. One that is running gets at most one retry.
    CUT_RETRIES: Statement = Statement(f"""
        UPDATE mqlite_messages
           SET max_delivery_count = delivery_count + 1,
               visible_at = CASE WHEN visible_at < %(due)s OR visible_at = debounce_until
                                 THEN visible_at ELSE %(due)s END
         WHERE id = {LATEST} AND line || '' = %(series)s AND state || '' IN ('scheduled', 'locked')
           AND delivery_count < coalesce(
                   nullif(max_delivery_count, 0),
                   (SELECT max_delivery_count FROM mqlite_queues WHERE name = %(queue)s))
           AND delivery_count > 0 AND coalesce(turn, 0) >= 0 AND queue || '' = %(queue)s
    """)

    SUPERSEDE: Statement = Statement(f"""
        INSERT INTO mqlite_dedup (queue, key, data_sha256, message, expires_at)
        SELECT queue, 'superseded:' || id, '', id, %(expires_at)s FROM mqlite_messages
         WHERE id = {LATEST} AND state <> 'completed'
        ON CONFLICT DO NOTHING
    """)

    SET_LATEST: Statement = Statement("""
        INSERT INTO mqlite_dedup (queue, key, data_sha256, message, expires_at)
        VALUES (%(queue)s, %(series)s, '', %(id)s, %(expires_at)s)
        ON CONFLICT (queue, key) DO UPDATE
           SET message = excluded.message, expires_at = excluded.expires_at
    """)

    def join_series(self, stored: Stored, message: NewMessage, *, now: int) -> Stored:
        """Make a message that this transaction has stored the latest of its series."""
        series = series_of(message)
        values = {"queue": message.queue, "series": series, "expires_at": now + SERIES_LIFE_MS}
        if stored.line is None:
            self.JOIN_GROUP.run(self.connection, id=stored.id, series=series)
            stored = stored._replace(line=series)
            if not self.groups.promote_first(OrderingGroup(message.queue, series), wait=True):
                self.CUT_RETRIES.run(self.connection, due=message.visible_from(now), **values)
        self.SUPERSEDE.run(self.connection, **values)
        self.SET_LATEST.run(self.connection, id=stored.id, **values)
        return stored

    FREE_KEY: Statement = Statement(
        "UPDATE mqlite_messages SET unique_key = NULL WHERE id = %(id)s AND unique_key <> ''"
    )

    def free_key(self, id: int) -> None:
        """Remove the unique key from a message, so that a new one can have it."""
        self.FREE_KEY.run(self.connection, id=id)


class SQLiteDebounce(SQLite, Debounce):
    """The shared statements, with their templates filled in for SQLite."""


class PostgreSQLDebounce(PostgreSQL, Debounce):
    LOCK_GROUP = Statement(f"""
        SELECT mqlite_lock({GROUPS}, name, line)
          FROM (SELECT name,
                       CASE ordering_mode WHEN 'strict_fifo' THEN '' ELSE %(line)s END AS line
                  FROM mqlite_queues
                 WHERE name = %(queue)s AND {QUEUE_LOCK}
                   FOR KEY SHARE) AS q
    """)

    def lock_group(self, message: NewMessage) -> None:
        """Take the locks that storing the message needs, which come before any message's row."""
        group = message.group_id or series_of(message)
        self.LOCK_GROUP.all(self.connection, queue=message.queue, line=group)
