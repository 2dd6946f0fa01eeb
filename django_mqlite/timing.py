"""Time: the clock, durations, and conversions of epoch milliseconds."""

import re
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from functools import lru_cache
from typing import Protocol

from .utils.foreign_code import safe_repr

CLOCK_TOLERANCE_MS = 60_000
"""A stored time that is further in the future shows that the clock was set back."""


class Clock(Protocol):
    """The interface of a clock."""

    def now_ms(self) -> int:
        """Return the time in epoch milliseconds, UTC."""
        ...


class SystemClock:
    """The wall clock, because leases must have the same meaning in every process."""

    offset_ms = 0
    """The time by which the clock of the database server is ahead of this machine's."""

    def now_ms(self) -> int:
        return time.time_ns() // 1_000_000 + self.offset_ms

    def follow(self, read: Callable[[], int]) -> int:
        """Read and return the time of a server, and adjust the offset to it.

        A difference within the duration of the round trip is ignored.
        """
        sent_at = machine_ms()
        now = read()
        self.adjust(now, sent_at=sent_at)
        return now

    def adjust(self, now: int, *, sent_at: int) -> None:
        """Adjust the offset to the time in a server response that has just arrived."""
        self.offset_ms = min(max(self.offset_ms, now - machine_ms()), now - sent_at)


def machine_ms() -> int:
    """Return this machine's time in epoch milliseconds."""
    return time.time_ns() // 1_000_000


_clock: Clock = SystemClock()


def clock_in_use() -> Clock:
    """Return the clock in use."""
    return _clock


def now_ms() -> int:
    """Return the time of the clock in use in epoch milliseconds."""
    return _clock.now_ms()


def monotonic_ms() -> int:
    """Return the milliseconds of a clock that is never set, or those of a test's clock."""
    if isinstance(_clock, SystemClock):
        return time.monotonic_ns() // 1_000_000
    return _clock.now_ms() - 10**12  # the clocks differ in tests too, so that a mix-up shows


@contextmanager
def use_clock(clock: Clock) -> Iterator[Clock]:
    """Use `clock` inside the block, in every thread of this process."""
    global _clock
    previous, _clock = _clock, clock
    try:
        yield clock
    finally:
        _clock = previous


EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
MILLISECOND = timedelta(milliseconds=1)

# One day inside the range of datetime, so that both can be shown in every time zone.
FIRST = datetime.min.replace(tzinfo=UTC) + timedelta(days=1)
LAST = datetime.max.replace(tzinfo=UTC) - timedelta(days=1)
_FIRST_MS, _LAST_MS = (FIRST - EPOCH) // MILLISECOND, (LAST - EPOCH) // MILLISECOND


@lru_cache(maxsize=1024)  # the messages of a batch share most of their times
def moment(epoch_ms: int) -> datetime | None:
    """Return the aware UTC datetime for epoch milliseconds; None for 0, which means "never".

    Times outside the range of datetime, which only other programs write, are clamped to it, so that
    their rows remain readable.
    """
    if not epoch_ms:
        return None
    if _FIRST_MS <= epoch_ms <= _LAST_MS:
        return EPOCH + MILLISECOND * epoch_ms
    return LAST if epoch_ms > 0 else FIRST


def iso(epoch_ms: int | None) -> str | None:
    """Return the time in ISO 8601, or None for 0 and None."""
    at = moment(epoch_ms or 0)
    return at.isoformat() if at else None


allows_naive: Callable[[], bool] = lambda: False  # noqa: E731
"""A test for `USE_TZ = False`. The app replaces it, because this module cannot import Django."""


def epoch_ms(at: datetime) -> int:
    """Return a datetime in epoch milliseconds.

    Without USE_TZ, a naive one is a local time, like timezone.now(); otherwise raise ValueError.
    """
    if at.tzinfo is not None:
        return (at - EPOCH) // MILLISECOND
    if not allows_naive():
        raise ValueError(
            f"{at!r} has no time zone: pass an aware datetime, for example datetime.now(UTC)"
        )
    return timedelta(seconds=at.timestamp()) // MILLISECOND


Duration = timedelta | int | float | str
"""A timedelta, seconds, or a text such as "90", "500ms", "1h30m" or "2 days"."""

MAX_DURATION_MS = 100 * 366 * 24 * 3_600_000
"""A hundred years. Longer durations are mistakes, and sums could exceed the year 9999."""

UNIT_SECONDS = {
    **dict.fromkeys(("ms", "millisecond", "milliseconds"), 0.001),
    **dict.fromkeys(("s", "sec", "secs", "second", "seconds"), 1),
    **dict.fromkeys(("m", "min", "mins", "minute", "minutes"), 60),
    **dict.fromkeys(("h", "hr", "hrs", "hour", "hours"), 3_600),
    **dict.fromkeys(("d", "day", "days"), 86_400),
    **dict.fromkeys(("w", "week", "weeks"), 604_800),
}
"""Months and years are missing, because their length varies."""

MAX_CHARACTERS = 100
"""The longest text of a duration or a rate. Searching millions of digits would take seconds."""

NUMBER = r"(?:[0-9]{1,20}(?:\.[0-9]{1,20})?|\.[0-9]{1,20})"
_PART = re.compile(rf"({NUMBER}) *([a-z]+) *")


def check_length(text: str, name: str) -> None:
    """Raise ValueError if the text is too long for a duration or a rate."""
    if len(text) > MAX_CHARACTERS:
        raise ValueError(f"{name} must have at most {MAX_CHARACTERS} characters, not {len(text):,}")


def seconds_in(text: str) -> float | None:
    """Return the seconds in a text such as "90", "500ms" or "1h30m"; None for any other text.

    "1h30" and "1M" are refused, because they are ambiguous.
    """
    if len(text) > MAX_CHARACTERS:
        return None
    text = text.strip()
    if re.fullmatch(NUMBER, text):
        return float(text)
    parts = _PART.findall(text)
    if not parts or _PART.sub("", text) or any(unit not in UNIT_SECONDS for _, unit in parts):
        return None
    return sum(float(number) * UNIT_SECONDS[unit] for number, unit in parts)


def milliseconds(value: Duration, name: str, *, minimum: int = 0) -> int:
    """Return `value` in whole milliseconds, rounded up, so that a tiny delay does not become 0.

    Floats are rounded to the microsecond first: 2.007 s is 2,007 ms, although the float is larger.

    Raises TypeError for anything but a Duration, and ValueError for an invalid text, for NaN, for
    less than `minimum` milliseconds and for more than a hundred years; both name the argument.
    """
    seconds = _seconds(value, name)
    if not minimum / 1000 <= seconds <= MAX_DURATION_MS / 1000:  # NaN fails this as well
        raise ValueError(
            f"{name} must be at least {minimum / 1000:g} s and at most 100 years, "
            f"not {safe_repr(value)}"
        )
    duration = value if isinstance(value, timedelta) else timedelta(seconds=seconds)
    return -(-duration // MILLISECOND) or int(seconds > 0)


def _seconds(value: Duration, name: str) -> float:
    if isinstance(value, timedelta):
        return value.total_seconds()
    if isinstance(value, bool) or not isinstance(value, int | float | str):
        raise TypeError(
            f"{name} must be a timedelta or a number of seconds, not {safe_repr(value)}"
        )
    if not isinstance(value, str):
        return value
    check_length(value, name)
    if (seconds := seconds_in(value)) is None:
        raise ValueError(
            f"{name} must be seconds, or numbers that each have one of the units ms, s, m, h, d "
            f'and w, such as "1h30m", not {safe_repr(value)}'
        )
    return seconds


FIRST_TIMESTAMP = 1_000_000_000
"""Seconds: as a timestamp the year 2001, as a delay 31 years."""


def run_after_ms(value: Duration) -> int:
    """Return the milliseconds of a duration that was given as `run_after`."""
    if isinstance(value, int | float) and value >= FIRST_TIMESTAMP:
        raise ValueError(
            f"run_after={safe_repr(value)} looks like a timestamp, but a number means seconds from "
            "now: pass a datetime"
        )
    return milliseconds(value, "run_after")
