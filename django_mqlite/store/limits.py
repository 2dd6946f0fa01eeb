"""Read the limits of queues and their use, and store the starts that their rates count."""

from abc import abstractmethod
from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from typing import Any, Protocol

from ..limits.quota import Quota, with_stored
from ..limits.rates import NO_RATES, stored_rates
from ..limits.state import UNLIMITED, KeyLimits, QueueLimits
from .base.postgresql import PostgreSQL
from .base.rules import COUNT_STARTS, IS_HELD, IS_LIMITED, OF_WORKER, TAKES_TURNS
from .base.sqlite import SQLite
from .base.statement import Connection, Statement, Template
from .base.subject import Subject
from .cancellation_leases import CANCELLATIONS_OF_QUEUE
from .turns.common import IS_DIRTY_KEY

OPTION_COLUMNS = """max_in_flight, paused, paused_until, next_resume_at, backfill_from,
           more_rates, rate_count, rate_period_ms, rate_tokens, rate_updated_at, cost_rates, starts,
           max_in_flight_per_key, more_key_rates, key_rate_count, key_rate_period_ms,
           key_cost_rates, fair, has_key_rules"""

# In two cases, only a claim can find the next message, so no cost is reported: a dirty key may
# admit another message first, and a claim withdraws a first message whose group is paused.
NEXT_COST = f"""CASE WHEN cost_rates = '' THEN 0
                WHEN NOT {TAKES_TURNS}
                THEN (SELECT cost FROM mqlite_messages
                       WHERE queue = name AND state = 'active' AND blocked = false
                         AND (expires_at = 0 OR expires_at > %(now)s)
                       ORDER BY priority DESC, id LIMIT 1)
                WHEN (SELECT key FROM mqlite_dedup WHERE queue = name AND {IS_DIRTY_KEY}
                       ORDER BY key LIMIT 1) IS NULL
                THEN $first_admitted_cost END"""

# An expired lease of claim() makes room before the reaper has seen it. The leases are served by
# mqlite_messages_locked (queue, locked_until) WHERE state = 'locked', and not read at all in a
# queue without max_in_flight.
LIMIT_COLUMNS = f"""{OPTION_COLUMNS},
           CASE WHEN max_in_flight > 0
                THEN (SELECT {COUNT_STARTS.format("lock_token")} FROM mqlite_messages
                       WHERE queue = name AND state = 'locked' AND {IS_HELD})
                     + {CANCELLATIONS_OF_QUEUE}
                ELSE 0 END,
           CASE WHEN max_in_flight > 0
                THEN (SELECT min(locked_until) FROM mqlite_messages
                       WHERE queue = name AND state = 'locked' AND locked_until > %(now)s) END,
           {NEXT_COST}"""
"""The columns that queue_limits() reads, for a Template on mqlite_queues."""

HAS_RATES = """(rate_count > 0 OR cost_rates <> '' OR key_rate_count > 0 OR key_cost_rates <> ''
                OR has_key_rules)"""
"""The condition that the queue or one of its keys may have a rate."""

# A pause does not count as a change, because workers often stop right after one.
LOCK_QUEUE = f"""SELECT CASE WHEN paused THEN 0 ELSE updated_at END, {OPTION_COLUMNS}, 0, NULL, 0
          FROM mqlite_queues WHERE name = %(queue)s AND (%(always)s OR {HAS_RATES})"""


class Limits(Subject, Protocol):
    LIMITS: Statement
    LOCK: Statement

    def limits_of(self, queues: Iterable[str], *, now: int) -> dict[str, QueueLimits]:
        """Return the limits of those queues that exist."""
        rows = self.LIMITS.all(self.connection, queues=self.array(queues), now=now)
        return {name: queue_limits(columns, now=now) for name, *columns in rows}

    OPTIONS: Statement = Statement(
        f"SELECT {OPTION_COLUMNS}, 0, NULL, 0 FROM mqlite_queues WHERE name = %(queue)s"
    )

    def options_of(self, queue: str, *, now: int) -> QueueLimits | None:
        """Return the limits of the queue without reading a message; None if it does not exist."""
        row = self.OPTIONS.one(self.connection, queue=queue)
        return None if row is None else queue_limits(row, now=now)

    @abstractmethod
    def limits_for_claim(self, queue: str, *, now: int, wait: bool = True) -> QueueLimits | None:
        """Return the limits of the queue; no other claim changes their use before the commit."""

    def lock(self, queue: str, *, now: int, always: bool = True) -> tuple[int, QueueLimits] | None:
        """Return the time of the queue's last change and its options; claims wait for the commit.

        Returns None if the queue is missing. Without `always`, also if it has no rates.
        """
        row = self.LOCK.one(self.connection, queue=queue, always=always)
        return None if row is None else (row[0], queue_limits(row[1:], now=self.time_after(now)))

    @abstractmethod
    def time_after(self, now: int) -> int:
        """Return the time after a wait for a lock."""

    @abstractmethod
    def is_in_use(self, queue: str, *, always: bool = True) -> bool:
        """Return whether lock() would have to wait; otherwise take its lock."""

    WRITE_STARTS: Statement = Statement(
        "UPDATE mqlite_queues SET starts = %(starts)s WHERE name = %(queue)s"
    )

    def write_quota(self, queue: str, quota: Quota) -> None:
        """Store the starts that the rates of the queue count."""
        self.WRITE_STARTS.run(self.connection, queue=queue, starts=quota.stored)

    REPLACE_BUCKET: Statement = Statement("""
        UPDATE mqlite_queues SET starts = %(starts)s, rate_tokens = 0, rate_updated_at = 0
         WHERE name = %(queue)s AND rate_updated_at > 0
    """)

    def replace_bucket(self, queue: str, quota: Quota) -> None:
        """Store the starts of a token bucket of format 5, which means nothing with another rate."""
        self.REPLACE_BUCKET.run(self.connection, queue=queue, starts=quota.stored)


def queue_limits(columns: Sequence[Any], *, now: int) -> QueueLimits:
    """Return the values of LIMIT_COLUMNS as the limits at `now`."""
    max_in_flight, paused, paused_until, next_resume_at, backfill_from = columns[:5]
    per_key, (in_flight, first_expiry, next_cost) = columns[12:19], columns[19:]
    return QueueLimits(
        at=now,
        max_in_flight=max_in_flight,
        in_flight=in_flight,
        first_expiry=first_expiry,
        quota=_quota(columns[5:12], now),
        next_cost=max(0, next_cost or 0),
        keys=_key_limits(per_key) if any(per_key) else None,
        is_paused=bool(paused) and not 0 < paused_until <= now,
        paused_until=paused_until,
        next_resume_at=next_resume_at,
        backfill_from=backfill_from if any(per_key) else 0,
    )


def _quota(columns: Sequence[Any], now: int) -> Quota:
    more_rates, count, period_ms, level, updated_at, cost_rates, starts = columns
    if not (count or cost_rates):
        return Quota(at=now)
    rates = stored_rates(more_rates, count, period_ms) if count else NO_RATES
    quota = Quota(rates, stored_rates(cost_rates), now)
    return with_stored(quota, starts, (count, period_ms, level, updated_at))


def _key_limits(columns: Sequence[Any]) -> KeyLimits:
    max_in_flight, more_rates, count, period_ms, cost_rates, fair, has_rules = columns
    rates = stored_rates(more_rates, count, period_ms) if count else NO_RATES
    return KeyLimits(max_in_flight, rates, stored_rates(cost_rates), bool(fair), bool(has_rules))


class SQLiteLimits(SQLite, Limits):
    """The transaction has the write lock, so there is nothing to wait for."""

    LIMITS = Template(f"""
        SELECT name, {LIMIT_COLUMNS}
          FROM mqlite_queues
         WHERE name IN (SELECT value FROM json_each(%(queues)s))
    """)

    def limits_for_claim(self, queue: str, *, now: int, wait: bool = True) -> QueueLimits | None:
        limits = self.limits_of([queue], now=now).get(queue)
        return replace(limits, next_cost=0) if limits and limits.next_cost else limits

    LOCK = Statement(LOCK_QUEUE)

    def time_after(self, now: int) -> int:
        return now

    def is_in_use(self, queue: str, *, always: bool = True) -> bool:
        return False


# NO KEY, because storing a message locks the key of its queue. After a wait, the inner query has
# the newest row, and the outer one reads the time. The snapshot is too old to count the leases.
LIMITED_QUEUE = f"""
    SELECT mqlite_now(), *, 0, NULL, 0
      FROM (SELECT {OPTION_COLUMNS}
              FROM mqlite_queues
             WHERE name = %(queue)s AND ({IS_LIMITED} OR next_resume_at BETWEEN 1 AND %(now)s)
               FOR NO KEY UPDATE"""


class PostgreSQLLimits(PostgreSQL, Limits):
    def __init__(self, connection: Connection, queue_exists: Callable[[str], bool]) -> None:
        self.connection, self.queue_exists = connection, queue_exists

    LIMITS = Template(f"""
        SELECT name, {LIMIT_COLUMNS}
          FROM mqlite_queues
         WHERE name = ANY (%(queues)s::text[])
    """)

    LOCK = Statement(f"{LOCK_QUEUE} FOR NO KEY UPDATE")

    NOW = Statement("SELECT mqlite_now()")

    def time_after(self, now: int) -> int:
        return max(now, int(self.NOW.value(self.connection)))

    IS_IN_USE = Statement(
        f"SELECT EXISTS ({LOCK_QUEUE}) AND NOT EXISTS ({LOCK_QUEUE} FOR NO KEY UPDATE SKIP LOCKED)"
    )

    def is_in_use(self, queue: str, *, always: bool = True) -> bool:
        return bool(self.IS_IN_USE.value(self.connection, queue=queue, always=always))

    LOCK_LIMITS = Statement(f"{LIMITED_QUEUE}) AS locked")

    LOCK_FREE_LIMITS = Statement(f"{LIMITED_QUEUE} SKIP LOCKED) AS locked")

    # An expired lease whose row is in use may be one that is renewed at this moment: the renewal
    # began in time and is not committed. The other rows are locked, so their leases cannot be
    # renewed. One snapshot counts both kinds and the cancellation leases, or a renewal or a discard
    # that commits in between would be missed.
    COUNT_HELD = Statement(f"""
        WITH ended AS MATERIALIZED (
            SELECT lock_token FROM mqlite_messages
             WHERE queue = %(queue)s AND state = 'locked' AND locked_until <= %(now)s
               AND NOT {OF_WORKER}
               FOR NO KEY UPDATE SKIP LOCKED)
        SELECT (SELECT {COUNT_STARTS.format("lock_token")} FROM mqlite_messages
                 WHERE queue = %(queue)s AND state = 'locked')
               - (SELECT {COUNT_STARTS.format("lock_token")} FROM ended)
               + (SELECT {CANCELLATIONS_OF_QUEUE} FROM mqlite_queues WHERE name = %(queue)s)
    """)

    def limits_for_claim(self, queue: str, *, now: int, wait: bool = True) -> QueueLimits | None:
        """Return the limits of the queue; no other claim changes their use before the commit.

        The row of a queue with limits is locked. The leases are counted after that, at the time
        after the wait. Without `wait`, a row that is in use gives no limits, and so nothing to
        claim within.
        """
        row = (self.LOCK_LIMITS if wait else self.LOCK_FREE_LIMITS).one(
            self.connection, queue=queue, now=now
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
