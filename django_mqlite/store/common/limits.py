"""Read the limits of queues and their use, and take tokens from the bucket of a rate."""

from abc import abstractmethod
from collections.abc import Iterable
from typing import Any, Protocol

from ...limits import Bucket, KeyLimits, QueueLimits, Rate
from ..base.rules import IS_HELD
from ..base.statement import Statement
from ..base.subject import Subject
from .holds import HOLDS_OF_QUEUE

OPTION_COLUMNS = """max_in_flight, rate_count, rate_period_ms, rate_tokens, rate_updated_at,
           max_in_flight_per_key, key_rate_count, key_rate_period_ms, fair"""

# An expired lease of claim() makes room before the reaper has seen it. The leases are served by
# mqlite_messages_locked (queue, locked_until) WHERE state = 'locked', and not read at all in a
# queue without max_in_flight.
LIMIT_COLUMNS = f"""{OPTION_COLUMNS},
           CASE WHEN max_in_flight > 0
                THEN (SELECT count(*) FROM mqlite_messages
                       WHERE queue = name AND state = 'locked' AND {IS_HELD})
                     + {HOLDS_OF_QUEUE}
                ELSE 0 END,
           CASE WHEN max_in_flight > 0
                THEN (SELECT min(locked_until) FROM mqlite_messages
                       WHERE queue = name AND state = 'locked' AND locked_until > %(now)s) END"""
"""The columns that queue_limits() reads, for a statement on mqlite_queues."""


class Limits(Subject, Protocol):
    LIMITS: Statement

    def limits_of(self, queues: Iterable[str], *, now: int) -> dict[str, QueueLimits]:
        """Return the limits of those queues that exist."""
        rows = self.LIMITS.all(self.connection, queues=self.array(queues), now=now)
        return {name: queue_limits(columns, now=now) for name, *columns in rows}

    @abstractmethod
    def limits_for_claim(self, queue: str, *, now: int, wait: bool = True) -> QueueLimits | None:
        """Return the limits of the queue; no other claim changes their use before the commit."""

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
    bucket = None
    if count > 0 and period_ms > 0:  # other programs may have written anything
        rate = Rate(count=count, period_ms=period_ms)
        bucket = Bucket(rate=rate, level=tokens, updated_at=updated_at).at(now)
    return QueueLimits(
        at=now,
        max_in_flight=max_in_flight,
        in_flight=in_flight,
        first_expiry=first_expiry,
        bucket=bucket,
        keys=_key_limits(*per_key) if any(per_key) else None,
    )


def _key_limits(max_in_flight: int, count: int, period_ms: int, fair: int) -> KeyLimits:
    rate = Rate(count=count, period_ms=period_ms) if count > 0 and period_ms > 0 else None
    return KeyLimits(max_in_flight=max_in_flight, rate=rate, fair=bool(fair))
