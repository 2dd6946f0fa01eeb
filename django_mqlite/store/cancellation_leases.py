"""Cancellation leases: a discarded call keeps its place and its slot while its code may still run.

A discard replaces a worker's lease with a row of mqlite_meta, which outlives the dead letter. The
worker renews it, and it is valid until someone ends it. A *follower* must not start before then.
A worker does the same when it fails an attempt whose code has outlasted its timeout.
"""

import json
from abc import abstractmethod
from collections.abc import Iterable, Sequence
from typing import Any, Protocol

from .base.fence import HAS_LEASE
from .base.meta import MetaRows
from .base.postgresql import PostgreSQL
from .base.rows import CancellationLease, MessageRow
from .base.rules import COUNT_STARTS, OF_WORKER
from .base.sqlite import SQLite
from .base.statement import Statement
from .leases.common import NO_LEASE

# A key is 'hold:', the queue, a space and the lock token. `updated_at` is the deadline.
CANCELLATION = "key > 'hold:' AND key < 'hold;'"

CANCELLATIONS_OF_QUEUE = f"""(SELECT {COUNT_STARTS.format("key")} FROM mqlite_meta
                      WHERE key > 'hold:' || name || ' ' AND key < 'hold:' || name || '!')"""
"""The number of cancellation leases, given the row of their queue."""

COLUMNS = """queue, lock_token, locked_until, id, locked_by, line, unique_key, limit_key,
               (SELECT lock_duration_ms FROM mqlite_queues WHERE name = queue)"""
"""The first fields of a CancellationLease, given the row of its locked message."""

DETAILS = {
    **dict.fromkeys(("id", "lock_duration_ms", "discarded_at"), int),
    **dict.fromkeys(("worker", "line", "unique_key", "limit_key"), str),
    "followers": list,
}
"""The types of the fields that are stored as JSON."""


class Cancellations(MetaRows, Protocol):
    OF_LEASES: Statement
    RECALL: Statement

    def of_leases(self, ids: Sequence[int], *, now: int) -> list[CancellationLease]:
        """Return a new cancellation lease for each of these messages that a worker has claimed."""
        rows = self.OF_LEASES.all(self.connection, ids=self.array(ids))
        return [CancellationLease(*row)._replace(discarded_at=now) for row in rows]

    STORED: Statement = Statement(
        f"SELECT key, value, updated_at FROM mqlite_meta WHERE {CANCELLATION}"
    )

    def stored(self) -> list[CancellationLease]:
        """Return all cancellation leases. There are no more of them than running calls."""
        return [parsed_cancellation(*row) for row in self.STORED.all(self.connection)]

    @abstractmethod
    def lock(self, cancellations: Iterable[CancellationLease]) -> list[CancellationLease]:
        """Lock and reread the cancellation leases; skip those that have ended or are in use."""

    def write(self, cancellation: CancellationLease) -> None:
        """Store a new cancellation lease, or replace a locked one."""
        details = {name: getattr(cancellation, name) for name in DETAILS}
        self._write(key_of(cancellation), json.dumps(details), now=cancellation.until)

    def end(self, cancellation: CancellationLease, *, now: int) -> None:
        """Delete the locked row, and make its followers due."""
        self._take(key_of(cancellation))
        if cancellation.followers:
            self.RECALL.run(self.connection, ids=self.array(cancellation.followers), now=now)

    # The trigger mqlite_line_return ignores a blocked message. On PostgreSQL, it would wait for the
    # lock of the ordering group, which a sender holds until its transaction ends.
    UNDO_CLAIM: Statement = Statement(f"""
        UPDATE mqlite_messages
           SET state = 'scheduled', visible_at = %(until)s, blocked = line IS NOT NULL,
               delivery_count = delivery_count - 1, {NO_LEASE}
         WHERE {HAS_LEASE}
    """)

    UNBLOCK: Statement = Statement("UPDATE mqlite_messages SET blocked = false WHERE id = %(id)s")

    def undo_claim(self, row: MessageRow, *, until: int) -> None:
        """Schedule a claimed follower for `until`, without a trace of its delivery."""
        values = {**row.lease._asdict(), "until": until}
        if self.UNDO_CLAIM.run(self.connection, **values) and row.line is not None:
            self.UNBLOCK.run(self.connection, id=row.id)


def key_of(cancellation: CancellationLease) -> str:
    return f"hold:{cancellation.queue} {cancellation.lock_token}"


def parsed_cancellation(key: str, value: str, until: int) -> CancellationLease:
    """Parse a stored row. Damaged details are dropped, so that they fail no claim."""
    queue, _, token = key.removeprefix("hold:").partition(" ")
    try:
        stored: dict[str, Any] = dict(json.loads(value))
    except ValueError, TypeError, RecursionError:
        stored = {}
    details = {name: stored[name] for name in DETAILS if type(stored.get(name)) is DETAILS[name]}
    details["followers"] = tuple(id for id in details.get("followers", ()) if type(id) is int)
    return CancellationLease(queue, token, until, **details)


class SQLiteCancellations(SQLite, Cancellations):
    OF_LEASES = Statement(f"""
        SELECT {COLUMNS}
          FROM mqlite_messages NOT INDEXED
         WHERE id IN (SELECT value FROM json_each(%(ids)s)) AND {OF_WORKER}
    """)

    def lock(self, cancellations: Iterable[CancellationLease]) -> list[CancellationLease]:
        """Only read the cancellation leases again: the write lock covers them."""
        keys = set(map(key_of, cancellations))
        return [c for c in self.stored() if key_of(c) in keys]

    RECALL = Statement("""
        UPDATE mqlite_messages NOT INDEXED
           SET state = 'active', visible_at = min(visible_at, %(now)s)
         WHERE id IN (SELECT value FROM json_each(%(ids)s)) AND state = 'scheduled'
    """)


class PostgreSQLCancellations(PostgreSQL, Cancellations):
    """No statement waits for the row of a cancellation lease or of a scheduled follower."""

    OF_LEASES = Statement(f"""
        SELECT {COLUMNS}
          FROM mqlite_messages
         WHERE id = ANY (%(ids)s::bigint[]) AND {OF_WORKER}
    """)

    LOCK = Statement("""
        SELECT key, value, updated_at FROM mqlite_meta
         WHERE key = ANY (%(keys)s::text[])
           FOR UPDATE SKIP LOCKED
    """)

    def lock(self, cancellations: Iterable[CancellationLease]) -> list[CancellationLease]:
        rows = self.LOCK.all(self.connection, keys=list(map(key_of, cancellations)))
        return [parsed_cancellation(*row) for row in rows]

    # A follower that is skipped becomes due at the time for which it is scheduled.
    RECALL = Statement("""
        UPDATE mqlite_messages
           SET state = 'active', visible_at = least(visible_at, %(now)s)
         WHERE id = ANY (ARRAY(SELECT id FROM mqlite_messages
                                WHERE id = ANY (%(ids)s::bigint[]) AND state || '' = 'scheduled'
                                  FOR NO KEY UPDATE SKIP LOCKED))
           AND state || '' = 'scheduled'
    """)
