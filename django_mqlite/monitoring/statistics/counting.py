"""The periods, outcomes and durations by which the counts of queues and of tasks are kept."""

import math
from bisect import bisect_left
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import lru_cache
from itertools import accumulate, zip_longest
from typing import NamedTuple

from ...types import DeliveryTimes


class Window(NamedTuple):
    """A time span that ends now: the length of its periods, and their number."""

    period_ms: int
    periods: int

    def start_of(self, ms: int) -> int:
        """Return the start of the period that contains a time."""
        return ms - ms % self.period_ms

    def since(self, now: int) -> int:
        """Return the start of the oldest period."""
        return self.start_of(now) - (self.periods - 1) * self.period_ms

    def starts(self, now: int) -> range:
        """Return the start of every period, the current one last."""
        return range(self.since(now), now + 1, self.period_ms)


OUTCOMES = ("completed", "retried", "dead_lettered", "deferred")
"""The outcomes of deliveries. Each is stored as its position."""


def outcome_of(state: str) -> str:
    """Return the outcome of a delivery that left its message in this state."""
    return str(state) if state in OUTCOMES else "retried"


CLASSES_PER_DOUBLING = 4
"""A duration is known to about 9 %, which is enough for a median."""

type Histogram = Sequence[int]
"""The number of durations in each class."""


@lru_cache(maxsize=1_024)
def duration_class(ms: int) -> int:
    """Return the class of a duration: 0 below 1 ms, then four classes for each doubling."""
    return 0 if ms < 1 else 1 + math.floor(CLASSES_PER_DOUBLING * math.log2(ms))


def middle_of_class(label: int) -> int:
    """Return a duration of the class, in milliseconds."""
    return 0 if label < 1 else round(2 ** ((label - 0.5) / CLASSES_PER_DOUBLING))


def histogram(counts: Mapping[int, int], *, classes: int) -> Histogram:
    """Return the counts by class as a list. The last of `classes` includes all longer durations."""
    numbers = [0] * min(max(counts, default=-1) + 1, classes)
    for label, count in counts.items():
        if label >= 0:  # another program may have written anything
            numbers[min(label, classes - 1)] += count
    return numbers


def added(lists: Iterable[Sequence[int]]) -> list[int]:
    """Return the sums of the numbers at each position."""
    return list(map(sum, zip_longest(*lists, fillvalue=0)))


def percentiles(classes: Histogram) -> DeliveryTimes | None:
    """Return the median and the 95th percentile; None without a duration."""
    passed = list(accumulate(classes))
    if not (passed and passed[-1]):
        return None
    median, p95 = (bisect_left(passed, math.ceil(passed[-1] * part)) for part in (0.5, 0.95))
    return DeliveryTimes(median_ms=middle_of_class(median), p95_ms=middle_of_class(p95))


class Durations(NamedTuple):
    """The number of durations by class, and their sum."""

    classes: Histogram = ()
    sum_ms: int = 0

    @property
    def number(self) -> int:
        return sum(self.classes)

    @property
    def longest_class(self) -> int:
        return max((label for label, count in enumerate(self.classes) if count), default=0)

    def below(self, doublings: int) -> int:
        """Return the number of durations below 2 ** `doublings` milliseconds."""
        return sum(self.classes[: CLASSES_PER_DOUBLING * doublings + 1])


def merged_durations(parts: Sequence[Durations]) -> Durations:
    return Durations(added(part.classes for part in parts), sum(part.sum_ms for part in parts))


@dataclass(frozen=True, slots=True, kw_only=True)
class Totals:
    """All deliveries of a queue or a task. The numbers never decrease, as monitoring requires."""

    outcomes: Sequence[int] = (0,) * len(OUTCOMES)
    wait: Durations = field(default_factory=Durations)
    run: Durations = field(default_factory=Durations)

    @property
    def by_outcome(self) -> dict[str, int]:
        return dict(zip(OUTCOMES, self.outcomes, strict=False))
