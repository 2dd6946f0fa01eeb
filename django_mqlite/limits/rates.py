"""Rates such as 100/min, as users write them and as they are stored, and the cost of a call."""

import math
import re
from collections.abc import Iterable
from dataclasses import dataclass
from datetime import timedelta
from decimal import Decimal
from fractions import Fraction
from functools import lru_cache
from typing import Any, Final, Self

from ..timing import NUMBER, check_length, milliseconds, seconds_in
from ..utils.foreign_code import safe_repr
from ..utils.validation import integer_from_text

UNITS: Final = {"s": 1_000, "min": 60_000, "h": 3_600_000, "d": 86_400_000}
"""Milliseconds by unit of a rate, as it is shown."""

RATE_TEXT = re.compile(rf"({NUMBER})(?: */ *| +per +)(.+)")

STORED_RATE = re.compile(r"([1-9][0-9]{0,15})/([1-9][0-9]{0,10})ms")

MAX_RATE_COUNT = 1_000_000
MAX_COST = 10**15
MAX_RATE_PERIOD_MS = 366 * UNITS["d"]
MAX_RATES = 8

SHAPE = (
    'a number and a period, such as "100/min", "10/s", "1000/h", "1/30s" or '
    "(100, timedelta(minutes=1))"
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Rate:
    """At most `count` starts, or that much cost, in any period."""

    count: int
    period_ms: int

    def __str__(self) -> str:
        """Return the rate as it is written, such as 100/min or 1/30s."""
        unit = next((unit for unit in reversed(UNITS) if self.period_ms % UNITS[unit] == 0), "s")
        number = self.period_ms / UNITS[unit]
        return f"{self.count}/{'' if number == 1 else f'{number:.15g}'}{unit}"


class Rates(tuple[Rate, ...]):
    """Rates that apply together, the shortest period first. Without any, there is no limit."""

    __slots__ = ()

    def __new__(cls, rates: Iterable[Rate] = ()) -> Self:
        return super().__new__(cls, sorted(set(rates), key=lambda r: (r.period_ms, r.count)))

    def __str__(self) -> str:
        """Return the rates as they are written, such as 50/s, 3000/min."""
        return ", ".join(map(str, self))

    @property
    def as_option(self) -> Rate | Self | None:
        """The only rate, all of them if there are several, or None."""
        return self if len(self) > 1 else next(iter(self), None)

    @property
    def stored(self) -> str:
        """The text that stored_rates() reads."""
        return " ".join(f"{rate.count}/{rate.period_ms}ms" for rate in self)


NO_RATES: Final = Rates()


@lru_cache(maxsize=256)
def stored_rates(text: str, count: int = 0, period_ms: int = 0) -> Rates:
    """Return the rates of a text, and one more from two columns. Damaged parts are left out."""
    pairs = [(int(n), int(ms)) for n, ms in STORED_RATE.findall(text)] + [(count, period_ms)]
    return Rates(Rate(count=n, period_ms=ms) for n, ms in pairs if n > 0 and ms > 0)


def read_rates(value: Any, name: str, *, maximum: int = MAX_RATE_COUNT) -> Rates:
    """Return one rate, a list of rates, or those of a text with commas; None means no limit."""
    if value is None:
        return NO_RATES
    parts = [value]
    if isinstance(value, str) and re.search(r"[a-z] *,", value):  # not "1,000/min"
        parts = value.split(",", MAX_RATES)
    elif isinstance(value, tuple | list) and value and _is_whole_rate(value[0]):
        parts = list(value)
    if len(parts) > MAX_RATES:
        raise ValueError(f"{name} can have at most {MAX_RATES} rates, not {safe_repr(value)}")
    return Rates(read_rate(part, name, maximum=maximum) for part in parts)


def _is_whole_rate(value: object) -> bool:
    """Return False for the count of a pair, which may be text."""
    return isinstance(integer_from_text(value), Rate | tuple | list | str)


def read_rate(value: Any, name: str, *, maximum: int = MAX_RATE_COUNT) -> Rate:
    """Return the rate for "100/min", or for a pair of a count and a period; raise ValueError or
    TypeError, naming `name`, for anything else.

    "100 per minute" and "0.5/s" are valid too. The period is a unit or a duration.
    """
    count, period_ms = _count_and_period(value, name)
    if not (0 < count <= maximum and 0 < period_ms <= MAX_RATE_PERIOD_MS):
        raise ValueError(
            f"{name} must be 1 to {maximum:,} in a period of 1 ms to "
            f"{timedelta(milliseconds=MAX_RATE_PERIOD_MS).days} days, not {safe_repr(count)} in "
            f"{period_ms / 1000:,.15g} s"
        )
    return Rate(count=count, period_ms=period_ms)


def _count_and_period(value: Any, name: str) -> tuple[int, int]:
    if isinstance(value, Rate):
        return value.count, value.period_ms
    if isinstance(value, str):
        return _parsed_rate(value, name)
    if not isinstance(value, tuple | list) or len(value) != 2:
        raise TypeError(f"{name} must be {SHAPE}, not {safe_repr(value)}")
    count, period = integer_from_text(value[0]), value[1]
    if isinstance(count, bool) or not isinstance(count, int):
        raise TypeError(f"{name} must be {SHAPE}, not {safe_repr(value)}")
    return count, milliseconds(period, f"the period of {name}", minimum=1)


def _parsed_rate(text: str, name: str) -> tuple[int, int]:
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
        return int(number), period_ms
    count = max(1, int(number))
    return count, math.ceil(period_ms * count / number)


def checked_cost(value: object, name: str) -> int:
    """Return a cost, rounded up to a whole number; raise TypeError or ValueError."""
    if isinstance(value, bool) or not isinstance(value, int | float | Decimal | Fraction):
        raise TypeError(f"{name} must be a number, not {safe_repr(value)}")
    is_nan = isinstance(value, Decimal) and value.is_nan()  # comparing it would raise
    if is_nan or not 0 <= value <= MAX_COST:
        raise ValueError(f"{name} must be between 0 and {MAX_COST:,}, not {safe_repr(value)}")
    return math.ceil(value)
