"""Count the starts of sliding periods, for all rates of a queue or a key together.

Starts that are close together form a *slice*, which counts until a period after its last start.
No period can therefore exceed a rate. A slice spans at most a twentieth of the shortest period that
still counts it, so the history stays short, and a backlog loses at most that share of the rate.
"""

import json
from collections.abc import Iterator, Sequence
from operator import attrgetter
from typing import Final, NamedTuple, Self

from .rates import NO_RATES, Rate, Rates

NO_LIMIT: Final = 2**63 - 1

SLICES_PER_PERIOD = 20


class Slice(NamedTuple):
    """The number and the cost of the starts from `first` to `last`, in epoch milliseconds."""

    first: int
    last: int
    calls: int
    cost: int


class Window(NamedTuple):
    """A rate, and how much of it the last period has `used`. `of_cost`: it is a cost rate."""

    rate: Rate
    of_cost: bool
    used: int

    @property
    def left(self) -> int:
        """The number of starts, or the cost, that this rate still allows."""
        return max(0, self.rate.count - self.used)


class Quota(NamedTuple):
    """The rates of a queue or a key, and their use at the time `at`, in epoch milliseconds."""

    rates: Rates = NO_RATES
    cost_rates: Rates = NO_RATES
    at: int = 0
    slices: Sequence[Slice] = ()
    is_restarted: bool = False
    """True if the clock was set back, so that starts in the future count as starts at `at`."""
    kept_ms: int = 0
    """The longest period that has counted these starts. That rate may be restored."""

    @property
    def is_set(self) -> bool:
        """True if there is a rate of either kind."""
        return bool(self.rates or self.cost_rates)

    @property
    def windows(self) -> list[Window]:
        """Each rate with its use."""
        return [Window(rate, of_cost, self._used(rate, of_cost)) for rate, of_cost in self._all()]

    @property
    def tokens(self) -> int:
        """The number of starts that the rates allow now, whatever they cost."""
        return self._left(self.rates, of_cost=False)

    @property
    def cost_left(self) -> int:
        """The total cost that the cost rates allow now."""
        return self._left(self.cost_rates, of_cost=True)

    @property
    def max_cost(self) -> int:
        """The highest cost that a call can ever have."""
        return min((rate.count for rate in self.cost_rates), default=NO_LIMIT)

    def opens_at(self, cost: int = 0) -> int:
        """Return the time from which a call of at most `max_cost` may start.

        It may be in the past, and is 0 if no known start has used up a rate.
        """
        return max((self.room_at(*pair, cost) for pair in self._all()), default=0)

    def room_at(self, rate: Rate, of_cost: bool, cost: int) -> int:
        """Return the same as opens_at(), for one of the rates."""
        if not (total := cost if of_cost else 1):
            return 0
        for part in reversed(self.slices):
            total += part.cost if of_cost else part.calls
            if total > rate.count:
                return part.last + rate.period_ms
        return 0

    def with_starts(self, calls: int, cost: int) -> Self:
        """Return the quota after these starts at `at`, without the slices that are too old."""
        periods = [*sorted(rate.period_ms for rate, _ in self._all()), self._longest_ms]
        kept: list[Slice] = []
        for part in (*self.slices, Slice(self.at, self.at, calls, cost)):
            period = next((ms for ms in periods if part.last + ms > self.at), None)
            if period is None or not part.calls:
                continue
            if kept and part.last - (old := kept[-1]).first <= period // SLICES_PER_PERIOD:
                kept[-1] = Slice(old.first, part.last, old.calls + part.calls, old.cost + part.cost)
            else:
                kept.append(part)
        return self._replace(slices=kept)

    def without_start(self, claimed_at: int, cost: int) -> Self:
        """Return the quota without a claim whose message has not started."""
        slices = list(self.slices)
        for index, part in enumerate(slices):
            if part.first <= claimed_at <= part.last and part.calls:
                slices[index] = part._replace(calls=part.calls - 1, cost=max(0, part.cost - cost))
                break
        return self._replace(slices=slices)

    def with_history(self, slices: Sequence[Slice], kept_ms: int = 0) -> Self:
        """Return the quota with stored slices.

        Those after `at` move there, because waiting for a clock that was set back could take hours.
        """
        if not slices or slices[-1].last <= self.at:
            return self._replace(slices=slices, kept_ms=kept_ms)
        moved = [p._replace(first=min(p.first, self.at), last=min(p.last, self.at)) for p in slices]
        return self._replace(slices=moved, kept_ms=kept_ms, is_restarted=True)

    @property
    def stored(self) -> str:
        """The text that stored_history() reads."""
        return json.dumps([self.slices, self._longest_ms], separators=(",", ":"))

    @property
    def forgotten_at(self) -> int:
        """The time from which all of the starts are too old."""
        return self.at + self._longest_ms

    @property
    def _longest_ms(self) -> int:
        return max([self.kept_ms, *(rate.period_ms for rate, _ in self._all())])

    def _all(self) -> Iterator[tuple[Rate, bool]]:
        yield from ((rate, False) for rate in self.rates)
        yield from ((rate, True) for rate in self.cost_rates)

    def _used(self, rate: Rate, of_cost: bool) -> int:
        since = self.at - rate.period_ms
        return sum(p.cost if of_cost else p.calls for p in self.slices if p.last > since)

    def _left(self, rates: Rates, *, of_cost: bool) -> int:
        return max(0, min((r.count - self._used(r, of_cost) for r in rates), default=NO_LIMIT))


def stored_history(text: str) -> tuple[list[Slice], int]:
    """Return the slices and `kept_ms` of a text; none if another program has damaged it."""
    try:
        slices, kept_ms = json.loads(text)
        return [Slice._make(map(int, part)) for part in slices], int(kept_ms)
    except ValueError, TypeError, OverflowError, RecursionError:
        return [], 0


def with_stored(quota: Quota, text: str, bucket: Sequence[int]) -> Quota:
    """Return the quota with its stored history, and with the starts of a newer token bucket.

    `bucket` has the arguments of slices_of_bucket(). It is newer after 0.9.0 has claimed.
    """
    slices, kept_ms = stored_history(text) if text else ([], 0)
    if bucket and (not slices or slices[-1].last < bucket[-1] <= quota.at):
        slices = sorted([*slices, *slices_of_bucket(*bucket)], key=attrgetter("last"))
    return quota.with_history(slices, kept_ms)


def slices_of_bucket(count: int, period_ms: int, level: int, updated_at: int) -> list[Slice]:
    """Return the most starts that a token bucket of format 5 can have allowed in its last period.

    It held a tenth of the count, had `period_ms` units of `level` per token, and refilled evenly.
    """
    if min(count, period_ms, updated_at) <= 0:
        return []
    burst = -(-count // 10)
    refill = count if burst == 1 else count - count // 10
    missing = max(0, burst * period_ms - level)
    slices, total = [], 0
    for index in range(SLICES_PER_PERIOD):
        refilled = refill * period_ms * (index + 1) // SLICES_PER_PERIOD
        if calls := min(count, (missing + refilled) // period_ms) - total:
            at = updated_at - period_ms * index // SLICES_PER_PERIOD
            slices.append(Slice(at, at, calls, calls))
            total += calls
    return slices[::-1]
