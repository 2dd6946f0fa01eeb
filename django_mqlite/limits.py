"""Limits of a queue: a rate such as 100/min, its token bucket, and the leases that may be held."""

import math
import re
from dataclasses import dataclass, replace
from datetime import timedelta
from fractions import Fraction
from typing import Any, Final, Self

from .timing import NUMBER, check_length, iso, milliseconds, seconds_in
from .utils.foreign_code import safe_repr
from .utils.validation import integer_from_text

UNITS: Final = {"s": 1_000, "min": 60_000, "h": 3_600_000, "d": 86_400_000}
"""Milliseconds by unit of a rate, as it is shown."""

RATE_TEXT = re.compile(rf"({NUMBER})(?: */ *| +per +)(.+)")

MAX_RATE_COUNT = 1_000_000
MAX_RATE_PERIOD_MS = 366 * UNITS["d"]
"""Together with MAX_RATE_COUNT, this keeps the level of a bucket within 63 bits."""

SHAPE = (
    'a number of attempts and a period, such as "100/min", "10/s", "1000/h", "1/30s" or '
    "(100, timedelta(minutes=1))"
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Rate:
    """At most `count` deliveries in any period.

    One period can use a full bucket and its refill, so the count is divided between the two.
    """

    count: int
    period_ms: int

    @property
    def burst(self) -> int:
        """The number of deliveries that can start at once: a tenth of the count, rounded up."""
        return -(-self.count // 10)

    @property
    def refill(self) -> int:
        """The tokens that a period adds. The last one comes when the next period has begun."""
        return self.count if self.burst == 1 else self.count - self.count // 10

    def __str__(self) -> str:
        """Return the rate as it is written, such as 100/min or 1/30s."""
        unit = next((unit for unit in reversed(UNITS) if self.period_ms % UNITS[unit] == 0), "s")
        number = self.period_ms / UNITS[unit]
        return f"{self.count}/{'' if number == 1 else f'{number:.15g}'}{unit}"


def read_rate(value: Any, name: str) -> Rate:
    """Return the rate for "100/min", or for a pair of a count and a period; raise ValueError or
    TypeError, naming `name`, for anything else.

    "100 per minute" and "0.5/s" are valid too. The period is a unit or a duration.
    """
    if isinstance(value, str):
        return _parsed_rate(value, name)
    if not isinstance(value, tuple | list) or len(value) != 2:
        raise TypeError(f"{name} must be {SHAPE}, not {safe_repr(value)}")
    count, period = integer_from_text(value[0]), value[1]
    if isinstance(count, bool) or not isinstance(count, int):
        raise TypeError(f"{name} must be {SHAPE}, not {safe_repr(value)}")
    return _checked_rate(count, milliseconds(period, f"the period of {name}", minimum=1), name)


def _parsed_rate(text: str, name: str) -> Rate:
    """Return the rate. A fraction becomes a whole count in another period: 0.5/s is 1/2s.

    The result is never faster than the text.
    """
    check_length(text, name)
    match = RATE_TEXT.fullmatch(text.strip())
    seconds = match and seconds_in(f"1{match[2]}" if match[2].isalpha() else match[2])
    if match is None or seconds is None or not match[2][-1].isalpha():
        raise ValueError(f"{name} must be {SHAPE}, not {safe_repr(text)}")
    number, period_ms = Fraction(match[1]), round(seconds * 1000)
    if number.denominator == 1:
        return _checked_rate(int(number), period_ms, name)
    count = max(1, int(number))
    return _checked_rate(count, math.ceil(period_ms * count / number), name)


def _checked_rate(count: int, period_ms: int, name: str) -> Rate:
    if not (0 < count <= MAX_RATE_COUNT and 0 < period_ms <= MAX_RATE_PERIOD_MS):
        raise ValueError(
            f"{name} must be 1 to {MAX_RATE_COUNT:,} attempts in a period of 1 ms to "
            f"{timedelta(milliseconds=MAX_RATE_PERIOD_MS).days} days, not {safe_repr(count)} in "
            f"{period_ms / 1000:g} s"
        )
    return Rate(count=count, period_ms=period_ms)


@dataclass(frozen=True, slots=True, kw_only=True)
class Bucket:
    """A token bucket: it holds at most `rate.burst` tokens, and refills evenly.

    A token is `rate.period_ms` units of `level`, so each millisecond adds exactly `rate.refill`
    units and no fraction is lost. `updated_at` is in epoch milliseconds.
    """

    rate: Rate
    level: int
    updated_at: int
    is_restarted: bool = False
    """True if the clock was set back since `updated_at`, so that the refill starts from now."""

    def at(self, now: int) -> Self:
        """Return the bucket at `now`.

        A time before `updated_at` adds no tokens. The bucket refills from there, because waiting
        until the clock has reached `updated_at` again could take hours.
        """
        elapsed = min(max(0, now - self.updated_at), self.rate.period_ms)
        return replace(
            self,
            level=min(self.level + elapsed * self.rate.refill, self._full),
            updated_at=now,
            is_restarted=now < self.updated_at,
        )

    @property
    def tokens(self) -> int:
        """The number of deliveries that the bucket allows."""
        return self.level // self.rate.period_ms

    @property
    def next_token_at(self) -> int | None:
        """The time of the next token; None if the bucket is full."""
        if self.level >= self._full:
            return None
        missing = self.rate.period_ms - self.level % self.rate.period_ms
        return self.updated_at + -(-missing // self.rate.refill)

    def take(self, count: int) -> Self:
        """Return the bucket without `count` tokens."""
        return replace(self, level=self.level - count * self.rate.period_ms)

    def with_rate(self, rate: Rate) -> Self:
        """Return a bucket of the new rate with the same number of tokens, at most its burst."""
        level = self.level * rate.period_ms // self.rate.period_ms
        return replace(self, rate=rate, level=min(level, rate.burst * rate.period_ms))

    @property
    def _full(self) -> int:
        return self.rate.burst * self.rate.period_ms


NO_LIMIT: Final = 2**63 - 1


@dataclass(frozen=True, slots=True, kw_only=True)
class KeyLimits:
    """The limits for each limit key of a queue; `max_in_flight` 0 and `rate` None mean no limit."""

    max_in_flight: int = 0
    rate: Rate | None = None
    fair: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class QueueLimits:
    """The limits of a queue and their use at the time `at`. Times are in epoch milliseconds.

    `max_in_flight` 0 and `bucket` None mean no limit. `in_flight` is the number of live leases and
    of discarded calls that still run, and `first_expiry` the time at which the first lease ends
    unless it is settled or renewed; without `max_in_flight` they are not counted. `keys` is None
    unless the queue is fair or has a limit per key.
    """

    at: int = 0
    max_in_flight: int = 0
    in_flight: int = 0
    first_expiry: int | None = None
    bucket: Bucket | None = None
    keys: KeyLimits | None = None

    @property
    def is_set(self) -> bool:
        """True if the queue has a limit or is fair."""
        return self.max_in_flight > 0 or self.bucket is not None or self.keys is not None

    @property
    def free_leases(self) -> int:
        """The number of leases that `max_in_flight` allows now."""
        return max(0, self.max_in_flight - self.in_flight) if self.max_in_flight else NO_LIMIT

    @property
    def tokens(self) -> int:
        """The number of deliveries that the rate allows now."""
        return self.bucket.tokens if self.bucket else NO_LIMIT

    @property
    def room(self) -> int:
        """The number of messages that can be claimed now, apart from limits per key."""
        return min(self.free_leases, self.tokens)

    @property
    def facts(self) -> dict[str, Any]:
        """The limits and their use as JSON types, None for a limit that is not set.

        `next_token_at` is None while the rate has a token.
        """
        bucket, keys = self.bucket, self.keys or KeyLimits()
        return {
            "max_in_flight": self.max_in_flight or None,
            "in_flight": self.in_flight if self.max_in_flight else None,
            "rate": None if bucket is None else str(bucket.rate),
            "tokens": None if bucket is None else bucket.tokens,
            "next_token_at": None if bucket is None or bucket.tokens else iso(bucket.next_token_at),
            "max_in_flight_per_key": keys.max_in_flight or None,
            "rate_per_key": None if keys.rate is None else str(keys.rate),
            "fair": keys.fair or None,
        }

    @property
    def opens_at(self) -> int:
        """The earliest time for a claim unless a message is settled before; 0 for now.

        A bucket that the clock has restarted needs a claim, which stores its new time.
        """
        if self.bucket is not None and self.bucket.is_restarted:
            return 0
        # Without an expiry ahead, the slots belong to late workers, which may still renew them.
        lease = 0 if self.free_leases else (self.first_expiry or self.at + 1_000)
        token = 0 if self.tokens or self.bucket is None else (self.bucket.next_token_at or 0)
        return max(lease, token)


UNLIMITED: Final = QueueLimits()
