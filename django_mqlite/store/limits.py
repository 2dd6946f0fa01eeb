"""Read the limits of queues and their use, and take tokens from the bucket of a rate."""

from abc import abstractmethod
from collections.abc import Callable, Iterable
from dataclasses import replace
from typing import Any, NamedTuple, Protocol

from ..limits import UNLIMITED, Bucket, KeyLimits, QueueLimits, Rate
from .base.postgresql import PostgreSQL
from .base.rules import IS_HELD, IS_LIMITED, OF_WORKER
from .base.sqlite import SQLite
from .base.statement import Connection, Statement
from .base.subject import Subject
from .cancellation_leases import CANCELLATIONS_OF_QUEUE

OPTION_COLUMNS = """max_in_flight, rate_count, rate_period_ms, rate_tokens, rate_updated_at,
           max_in_flight_per_key, key_rate_count, key_rate_period_ms, fair"""

# An expired lease of claim() makes room before the reaper has seen it. The leases are served by
# mqlite_messages_locked (queue, locked_until) WHERE state = 'locked', and not read at all in a
# queue without max_in_flight.
LIMIT_COLUMNS = f"""{OPTION_COLUMNS},
           CASE WHEN max_in_flight > 0
                THEN (SELECT count(*) FROM mqlite_messages
                       WHERE queue = name AND state = 'locked' AND {IS_HELD})
                     + {CANCELLATIONS_OF_QUEUE}
                ELSE 0 END,
           CASE WHEN max_in_flight > 0
                THEN (SELECT min(locked_until) FROM mqlite_messages
                       WHERE queue = name AND state = 'locked' AND locked_until > %(now)s) END"""
"""The columns that queue_limits() reads, for a statement on mqlite_queues."""

RATES = """SELECT rate_count, rate_period_ms, rate_tokens, rate_updated_at,
               key_rate_count, key_rate_period_ms, CASE WHEN paused THEN 0 ELSE updated_at END
          FROM mqlite_queues
         WHERE name = %(queue)s AND (rate_count > 0 OR key_rate_count > 0)"""


class Rates(NamedTuple):
    """A queue's bucket as it is stored, its rate per key, and the time of its last change.

    A pause does not count as a change, because workers often stop right after one.
    """

    bucket: Bucket | None
    per_key: Rate | None
    since: int


class Limits(Subject, Protocol):
    LIMITS: Statement
    LOCK_RATES: Statement

    def limits_of(self, queues: Iterable[str], *, now: int) -> dict[str, QueueLimits]:
        """Return the limits of those queues that exist."""
        rows = self.LIMITS.all(self.connection, queues=self.array(queues), now=now)
        return {name: queue_limits(columns, now=now) for name, *columns in rows}

    @abstractmethod
    def limits_for_claim(self, queue: str, *, now: int, wait: bool = True) -> QueueLimits | None:
        """Return the limits of the queue; no other claim changes their use before the commit."""

    def lock_rates(self, queue: str) -> Rates | None:
        """Return the rates of the queue, if any; no claim takes a token before the commit."""
        row = self.LOCK_RATES.one(self.connection, queue=queue)
        return None if row is None else Rates(_bucket(*row[:4]), _rate(*row[4:6]), row[6])

    @abstractmethod
    def rates_in_use(self, queue: str) -> bool:
        """Return whether lock_rates() would have to wait; otherwise take its lock."""

    WRITE_BUCKET: Statement = Statement("""
        UPDATE mqlite_queues SET rate_tokens = %(level)s, rate_updated_at = %(updated_at)s
         WHERE name = %(queue)s
    """)

    def write_bucket(self, queue: str, bucket: Bucket | None) -> None:
        """Store the level of the bucket; None means that the next one is full."""
        self.WRITE_BUCKET.run(
            self.connection,
            queue=queue,
            level=0 if bucket is None else bucket.level,
            updated_at=0 if bucket is None else bucket.updated_at,
        )


def queue_limits(columns: Iterable[Any], *, now: int) -> QueueLimits:
    """Return the values of LIMIT_COLUMNS as limits, with the bucket refilled to `now`."""
    max_in_flight, count, period_ms, tokens, updated_at, *per_key, in_flight, first_expiry = columns
    bucket = _bucket(count, period_ms, tokens, updated_at)
    return QueueLimits(
        at=now,
        max_in_flight=max_in_flight,
        in_flight=in_flight,
        first_expiry=first_expiry,
        bucket=bucket and bucket.at(now),
        keys=_key_limits(*per_key) if any(per_key) else None,
    )


def _key_limits(max_in_flight: int, count: int, period_ms: int, fair: int) -> KeyLimits:
    return KeyLimits(max_in_flight=max_in_flight, rate=_rate(count, period_ms), fair=bool(fair))


def _bucket(count: int, period_ms: int, level: int, updated_at: int) -> Bucket | None:
    rate = _rate(count, period_ms)
    return None if rate is None else Bucket(rate=rate, level=level, updated_at=updated_at)


def _rate(count: int, period_ms: int) -> Rate | None:
    is_set = count > 0 and period_ms > 0  # other programs may have written anything
    return Rate(count=count, period_ms=period_ms) if is_set else None


class SQLiteLimits(SQLite, Limits):
    LIMITS = Statement(f"""
        SELECT name, {LIMIT_COLUMNS}
          FROM mqlite_queues
         WHERE name IN (SELECT value FROM json_each(%(queues)s))
    """)

    def limits_for_claim(self, queue: str, *, now: int, wait: bool = True) -> QueueLimits | None:
        """Return the limits of the queue; no other claim changes their use before the commit.

        With the write lock held, there is nothing to `wait` for.
        """
        return self.limits_of([queue], now=now).get(queue)

    LOCK_RATES = Statement(RATES)

    def rates_in_use(self, queue: str) -> bool:
        """Return False: with the write lock held, no other transaction holds a row."""
        return False


# NO KEY, because storing a message locks the key of its queue. After a wait, the inner query has
# the newest row, and the outer one reads the time. The snapshot is too old to count the leases.
LIMITED_QUEUE = f"""
    SELECT mqlite_now(), *, 0, NULL
      FROM (SELECT {OPTION_COLUMNS}
              FROM mqlite_queues
             WHERE name = %(queue)s AND {IS_LIMITED}
               FOR NO KEY UPDATE"""


class PostgreSQLLimits(PostgreSQL, Limits):
    def __init__(self, connection: Connection, queue_exists: Callable[[str], bool]) -> None:
        self.connection, self.queue_exists = connection, queue_exists

    LIMITS = Statement(f"""
        SELECT name, {LIMIT_COLUMNS}
          FROM mqlite_queues
         WHERE name = ANY (%(queues)s::text[])
    """)

    LOCK_RATES = Statement(f"{RATES} FOR NO KEY UPDATE")

    RATES_IN_USE = Statement(
        f"SELECT EXISTS ({RATES}) AND NOT EXISTS ({RATES} FOR NO KEY UPDATE SKIP LOCKED)"
    )

    def rates_in_use(self, queue: str) -> bool:
        return bool(self.RATES_IN_USE.value(self.connection, queue=queue))

    LOCK_LIMITS = Statement(f"{LIMITED_QUEUE}) AS locked")

    LOCK_FREE_LIMITS = Statement(f"{LIMITED_QUEUE} SKIP LOCKED) AS locked")

    # An expired lease whose row is in use may be one that is renewed at this moment: the renewal
    # began in time and is not committed. The other rows are locked, so their leases cannot be
    # renewed. One snapshot counts both kinds and the cancellation leases, or a renewal or a discard
    # that commits in between would be missed.
    COUNT_HELD = Statement(f"""
        WITH ended AS MATERIALIZED (
            SELECT id FROM mqlite_messages
             WHERE queue = %(queue)s AND state = 'locked' AND locked_until <= %(now)s
               AND NOT {OF_WORKER}
               FOR NO KEY UPDATE SKIP LOCKED)
        SELECT (SELECT count(*) FROM mqlite_messages WHERE queue = %(queue)s AND state = 'locked')
               - (SELECT count(*) FROM ended)
               + (SELECT {CANCELLATIONS_OF_QUEUE} FROM mqlite_queues WHERE name = %(queue)s)
    """)

    def limits_for_claim(self, queue: str, *, now: int, wait: bool = True) -> QueueLimits | None:
        """Return the limits of the queue; no other claim changes their use before the commit.

        The row of a queue with limits is locked. The leases are counted after that, at the time
        after the wait. Without `wait`, a row that is in use gives no limits, and so nothing to
        claim within.
        """
        row = (self.LOCK_LIMITS if wait else self.LOCK_FREE_LIMITS).one(
            self.connection, queue=queue
        )
        if row is None:
            return UNLIMITED if self.queue_exists(queue) else None
        now = max(now, row[0])
        limits = queue_limits(row[1:], now=now)
        if limits.max_in_flight == 0:
            return limits
        return replace(
            limits, in_flight=self.COUNT_HELD.value(self.connection, queue=queue, now=now)
        )
