"""Holds: the place and the slot that a discarded call keeps while its code may still run.

A discard replaces each lease of a worker with a row of mqlite_meta, which outlives the dead letter.
Like that lease, a hold is renewed by its worker, and is valid until someone ends it. A *follower*
is a message that must not start before then.
"""

import json
from abc import abstractmethod
from collections.abc import Iterable, Sequence
from typing import Any, Protocol

from .base.meta import MetaRows
from .base.postgresql import PostgreSQL
from .base.rows import Hold, MessageRow
from .base.rules import OF_WORKER
from .base.sqlite import SQLite
from .base.statement import Statement
from .leases.common import NO_LEASE

# A key is 'hold:', the queue, a space and the lock token. `updated_at` is the deadline.
IS_HOLD = "key > 'hold:' AND key < 'hold;'"

HOLDS_OF_QUEUE = """(SELECT count(*) FROM mqlite_meta
                      WHERE key > 'hold:' || name || ' ' AND key < 'hold:' || name || '!')"""
"""The number of holds, given the row of their queue."""

HOLD_COLUMNS = """queue, lock_token, locked_until, id, locked_by, line, unique_key, limit_key,
               (SELECT lock_duration_ms FROM mqlite_queues WHERE name = queue)"""
"""The first fields of a Hold, given the row of its locked message."""

DETAILS = {
    **dict.fromkeys(("id", "lock_duration_ms", "discarded_at"), int),
    **dict.fromkeys(("worker", "line", "unique_key", "limit_key"), str),
    "followers": list,
}
"""The types of the fields that are stored as JSON."""


class Holds(MetaRows, Protocol):
    OF_LEASES: Statement
    RECALL: Statement
    MARK_KEY_DIRTY: Statement

    def of_leases(self, ids: Sequence[int], *, now: int) -> list[Hold]:
        """Return a new hold for each of these messages that a worker has claimed."""
        rows = self.OF_LEASES.all(self.connection, ids=self.array(ids))
        return [Hold(*row)._replace(discarded_at=now) for row in rows]

    STORED: Statement = Statement(f"SELECT key, value, updated_at FROM mqlite_meta WHERE {IS_HOLD}")

    def stored(self) -> list[Hold]:
        """Return all holds. There are no more of them than running handlers."""
        return [parsed_hold(*row) for row in self.STORED.all(self.connection)]

    @abstractmethod
    def lock(self, holds: Iterable[Hold]) -> list[Hold]:
        """Lock the holds and read them again; skip those that have ended or are in use."""

    def write(self, hold: Hold) -> None:
        """Store a new hold, or replace a locked one."""
        details = {name: getattr(hold, name) for name in DETAILS}
        self._write(key_of(hold), json.dumps(details), now=hold.until)

    def end(self, hold: Hold, *, now: int) -> None:
        """Delete a locked hold, make its followers due, and mark its limit key dirty."""
        self._take(key_of(hold))
        if hold.followers:
            self.RECALL.run(self.connection, ids=self.array(hold.followers), now=now)
        if hold.limit_key is not None:
            self.MARK_KEY_DIRTY.run(self.connection, queue=hold.queue, key=f"key:{hold.limit_key}")

    # The trigger mqlite_line_return ignores a blocked message. On PostgreSQL, it would wait for the
    # lock of the line, which a sender holds until its transaction ends.
    UNDO_CLAIM: Statement = Statement(f"""
        UPDATE mqlite_messages
           SET state = 'scheduled', visible_at = %(until)s, blocked = line IS NOT NULL,
               delivery_count = delivery_count - 1, {NO_LEASE}
         WHERE id = %(id)s AND lock_token = %(lock_token)s
    """)

    UNBLOCK: Statement = Statement("UPDATE mqlite_messages SET blocked = false WHERE id = %(id)s")

    def undo_claim(self, row: MessageRow, *, until: int) -> None:
        """Schedule a claimed follower for `until`, without a trace of its delivery."""
        values = {"id": row.id, "lock_token": row.lock_token, "until": until}
        if self.UNDO_CLAIM.run(self.connection, **values) and row.line is not None:
            self.UNBLOCK.run(self.connection, id=row.id)


def key_of(hold: Hold) -> str:
    return f"hold:{hold.queue} {hold.lock_token}"


def parsed_hold(key: str, value: str, until: int) -> Hold:
    """Return the hold of a row. Damaged details are dropped, so that they fail no claim."""
    queue, _, token = key.removeprefix("hold:").partition(" ")
    try:
        stored: dict[str, Any] = dict(json.loads(value))
    except (ValueError, TypeError, RecursionError):
        stored = {}
    details = {name: stored[name] for name in DETAILS if type(stored.get(name)) is DETAILS[name]}
    details["followers"] = tuple(id for id in details.get("followers", ()) if type(id) is int)
    return Hold(queue, token, until, **details)


class SQLiteHolds(SQLite, Holds):
    OF_LEASES = Statement(f"""
        SELECT {HOLD_COLUMNS}
          FROM mqlite_messages NOT INDEXED
         WHERE id IN (SELECT value FROM json_each(%(ids)s)) AND {OF_WORKER}
    """)

    def lock(self, holds: Iterable[Hold]) -> list[Hold]:
        """Only read the holds again: the write lock covers them."""
        keys = set(map(key_of, holds))
        return [hold for hold in self.stored() if key_of(hold) in keys]

    RECALL = Statement("""
        UPDATE mqlite_messages NOT INDEXED
           SET state = 'active', visible_at = min(visible_at, %(now)s)
         WHERE id IN (SELECT value FROM json_each(%(ids)s)) AND state = 'scheduled'
    """)

    # The same row as the trigger mqlite_key_change writes.
    MARK_KEY_DIRTY = Statement("""
        INSERT INTO mqlite_dedup (queue, key, data_sha256, message, expires_at)
        SELECT name, 'turn:' || %(key)s, %(key)s, 0, 253402300799999
          FROM mqlite_queues WHERE name = %(queue)s
        ON CONFLICT DO NOTHING
    """)


class PostgreSQLHolds(PostgreSQL, Holds):
    """No statement waits for the row of a hold or of a scheduled follower."""

    OF_LEASES = Statement(f"""
        SELECT {HOLD_COLUMNS}
          FROM mqlite_messages
         WHERE id = ANY (%(ids)s::bigint[]) AND {OF_WORKER}
    """)

    LOCK = Statement("""
        SELECT key, value, updated_at FROM mqlite_meta
         WHERE key = ANY (%(keys)s::text[])
           FOR UPDATE SKIP LOCKED
    """)

    def lock(self, holds: Iterable[Hold]) -> list[Hold]:
        rows = self.LOCK.all(self.connection, keys=list(map(key_of, holds)))
        return [parsed_hold(*row) for row in rows]

    # A follower that is skipped becomes due at the time for which it is scheduled.
    RECALL = Statement("""
        UPDATE mqlite_messages
           SET state = 'active', visible_at = least(visible_at, %(now)s)
         WHERE id = ANY (ARRAY(SELECT id FROM mqlite_messages
                                WHERE id = ANY (%(ids)s::bigint[]) AND state || '' = 'scheduled'
                                  FOR NO KEY UPDATE SKIP LOCKED))
           AND state || '' = 'scheduled'
    """)

    MARK_KEY_DIRTY = Statement("SELECT mqlite_note_key(%(queue)s, %(key)s)")
