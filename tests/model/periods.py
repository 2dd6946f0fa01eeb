"""What a rate must refuse and what it must allow, from a plain list of the starts.

Between the two lies a twentieth of a period, in which the queue may do either.
"""

from collections.abc import Sequence
from typing import NamedTuple

from tests.model.values import Rate


class Start(NamedTuple):
    """One delivery. `elapsed` is its time on a clock that is never set back."""

    at: int
    elapsed: int
    cost: int
    kept_for: int
    """How long it certainly counts: a longer period need not recall what a shorter one forgot."""
    slack: int = 0
    """How much longer than a period it may count, because of the rates before a change."""
    has_cost_rate: bool = True
    """False if no cost rate applied to it, so that a later one may count 0, 1 or its cost."""


type Starts = Sequence[Start]


def longest(rates: Sequence[Rate | None]) -> int:
    return max((rate[1] for rate in rates if rate), default=0)


def most_left(starts: Starts, rate: Rate, elapsed: int, *, of_cost: bool = False) -> int:
    """Return the number of starts, or the cost, beyond which a period would exceed the rate."""
    count, period = rate
    counted = [s for s in starts if s.elapsed + min(period, s.kept_for) > elapsed]
    return max(0, count - sum(s.cost * s.has_cost_rate if of_cost else 1 for s in counted))


def least_left(starts: Starts, rate: Rate, now: int, *, of_cost: bool = False) -> int:
    """Return the number of starts, or the cost, that the rate has to allow."""
    counted = [start for start in starts if forgotten_at(start, rate) > now]
    costs = (max(s.cost, not s.has_cost_rate) if of_cost else 1 for s in counted)
    return max(0, rate[0] - sum(costs))


def forgotten_at(start: Start, rate: Rate) -> int:
    return start.at + rate[1] + max(rate[1] // 20, start.slack)


def after_change(starts: Starts, old: int, new: int) -> Starts:
    """Return the starts after the longest period has changed; 0 means that there is no rate."""
    slack = max([old // 20, *(start.slack for start in starts)])
    return [s._replace(kept_for=min(s.kept_for, new), slack=slack) for s in starts]


def not_after(starts: Starts, now: int) -> Starts:
    """Return the starts as they count after the clock was set back."""
    return [start._replace(at=min(start.at, now)) for start in starts]
