"""Count the deliveries of workers: by minute and half-hour, by the times that they took, in total.

The counts are kept in memory and written with a worker's registration, never with a message.
"""

import json
import math
from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import lru_cache
from typing import Any, NamedTuple

from django.db import connections
from django.db.backends.base.base import BaseDatabaseWrapper

from ... import timing
from ...queue.workers import parse_object
from ...store import for_connection
from ...types import Counters, DeliveryTimes, PeriodTally, State
from ..store.statistics import statistics_store

COMPLETED, FAILED = 0, 1
"""The labels of the counts by minute and by half-hour."""

ARRIVED = 2
"""The label of a delivery in the period in which its message became due. Stored counts can also
have the label 3, so do not give it a meaning."""


class Series(NamedTuple):
    """The length of a period in milliseconds, and the number of periods that are kept."""

    period_ms: int
    periods: int

    def oldest(self, now: int) -> int:
        """Return the number of the oldest period that is kept, counted from the epoch."""
        return now // self.period_ms - self.periods + 1


ALWAYS = Series(2**62, 1)
"""A single period that does not end."""

FLOW = Series(15_000, 44)
"""The recent arrivals and ends, from which backlog.py computes rates."""

SERIES = {
    "flow": FLOW,
    "minutes": Series(60_000, 60),
    "half_hours": Series(1_800_000, 48),
    "waits": Series(600_000, 6),
    "runs": Series(600_000, 6),
    **dict.fromkeys(("outcomes", "wait_classes", "wait_ms", "run_classes", "run_ms"), ALWAYS),
}
"""Waits and runs are counted by classes of duration, which are the labels of their series.

The last five are totals since the first worker: they never decrease, as monitoring requires.
"""

OUTCOMES = ("completed", "retried", "dead_lettered", "deferred")
"""The outcomes of deliveries; the label of a total is the position of its outcome."""

COMPLETED_BY_CLIENTS = -1
"""The label of a further total in the series of the outcomes."""

CLASSES_PER_DOUBLING = 4
"""A duration is known to about 9 %, which is enough for a median."""


class DeliveryCounter:
    """Count the deliveries of one worker, per queue and period."""

    def __init__(self) -> None:
        self._counts: dict[str, Counter[tuple[str, int, int]]] = defaultdict(Counter)
        self._added: dict[tuple[str, str, int, int, int, int], list[int]] = {}
        """The count and the sums of times of similar deliveries that are not in a series yet."""

    def add(self, queue: str, state: str, *, waited_ms: int, ran_ms: int, now: int) -> None:
        """Count a delivery that left its message in `state`. A deferral is only counted in total.

        `waited_ms` is the time from when the message was due to its claim, `ran_ms` the time from
        its claim to its end.
        """
        arrived, ended = (now - ran_ms - waited_ms) // FLOW.period_ms, now // FLOW.period_ms
        key = (queue, state, arrived, ended, duration_class(waited_ms), duration_class(ran_ms))
        sums = self._added.setdefault(key, [0, 0, 0])
        sums[0] += 1
        sums[1] += max(0, waited_ms)
        sums[2] += max(0, ran_ms)

    def add_lost(self, queue: str, state: str, *, arrived_ms: int, now: int) -> None:
        """Count a delivery that ended with its worker. Its times are not known."""
        self._add_ends(queue, state, 1, arrived_ms=arrived_ms, ended_ms=now)

    def add_outcome(self, queue: str, state: str) -> None:
        """Count a delivery that ran nothing, only in total."""
        self._counts["outcomes"][queue, 0, OUTCOMES.index(state)] += 1

    def _add_ends(
        self, queue: str, state: str, count: int, *, arrived_ms: int, ended_ms: int
    ) -> None:
        labels = [("outcomes", 0, OUTCOMES.index(state if state in OUTCOMES else "retried"))]
        if state != State.DEFERRED:
            outcome = COMPLETED if state == State.COMPLETED else FAILED
            labels += [(name, ended_ms, outcome) for name in ("flow", "minutes", "half_hours")]
            labels += [(name, min(arrived_ms, ended_ms), ARRIVED) for name in ("flow", "minutes")]
        for name, ms, label in labels:
            self._counts[name][queue, ms // SERIES[name].period_ms, label] += count

    def _add_to_series(self) -> None:
        for key, (count, wait_ms, run_ms) in self._added.items():
            queue, state, arrived, ended, wait, run = key
            arrived_ms, ended_ms = arrived * FLOW.period_ms, ended * FLOW.period_ms
            self._add_ends(queue, state, count, arrived_ms=arrived_ms, ended_ms=ended_ms)
            amounts = [
                ("wait_classes", wait, count),
                ("wait_ms", 0, wait_ms),
                ("run_classes", run, count),
                ("run_ms", 0, run_ms),
            ]
            if state != State.DEFERRED:
                amounts += [("waits", wait, count), ("runs", run, count)]
            for name, label, amount in amounts:
                self._counts[name][queue, ended_ms // SERIES[name].period_ms, label] += amount
        self._added.clear()

    def recent(self, *, now: int) -> Counters:
        """Return the counts of the periods that are kept, and drop the older ones."""
        self._add_to_series()
        for name, counts in self._counts.items():
            oldest = SERIES[name].oldest(now)
            for key in [key for key in counts if key[1] < oldest]:
                del counts[key]
        return _by_queue(self._counts)


def merge_counters(all_counters: Iterable[Counters], *, now: int) -> Counters:
    """Return the sums of several workers' counts for the periods that are kept."""
    sums: dict[str, Counter[tuple[str, int, int]]] = defaultdict(Counter)
    for counters in all_counters:
        for name, queues in counters.items():
            oldest = SERIES[name].oldest(now)
            for queue, rows in queues.items():
                for period, label, count in rows:
                    if period >= oldest:
                        sums[name][queue, period, label] += count
    return _by_queue(sums)


def negated(counters: Counters) -> Counters:
    """Return the counts that cancel these in merge_counters()."""
    return {
        name: {
            queue: [(period, label, -count) for period, label, count in rows]
            for queue, rows in queues.items()
        }
        for name, queues in counters.items()
    }


def client_counters(completed: Mapping[str, int]) -> Counters:
    """Return the totals for the messages that clients of a broker have completed, by queue."""
    return {"outcomes": {queue: [(0, COMPLETED_BY_CLIENTS, n)] for queue, n in completed.items()}}


def of_queues(counters: Counters, queues: Iterable[str]) -> Counters:
    """Return the counts of these queues."""
    kept = set(queues)
    return {
        name: {queue: rows for queue, rows in counts.items() if queue in kept}
        for name, counts in counters.items()
    }


def _by_queue(sums: dict[str, Counter[tuple[str, int, int]]]) -> Counters:
    counters: dict[str, dict[str, list[Sequence[int]]]] = {}
    for name, counts in sums.items():
        for (queue, period, label), count in counts.items():
            rows = counters.setdefault(name, {}).setdefault(queue, [])
            rows.append((period, label, count))
    return counters


def checked_counters(counters: Any) -> Counters:
    """Return the counts, or none if another program has damaged them.

    Series of another release are left out.
    """
    try:
        return {
            name: {
                queue: [(int(period), int(label), int(count)) for period, label, count in rows]
                for queue, rows in queues.items()
            }
            for name, queues in counters.items()
            if name in SERIES
        }
    except (AttributeError, TypeError, ValueError):
        return {}


def counts_by_period(counters: Counters, name: str, queue: str) -> Counter[tuple[int, int]]:
    """Return the queue's counts in a series, by period and label."""
    return Counter({(period, label): n for period, label, n in _rows(counters, name, queue)})


def periods(counters: Counters, name: str, queue: str, *, now: int) -> tuple[PeriodTally, ...]:
    """Return the queue's counts in each period of a series, the current period last."""
    counts = counts_by_period(counters, name, queue)
    series = SERIES[name]
    oldest = series.oldest(now)
    return tuple(
        PeriodTally(
            began_ms=period * series.period_ms,
            completed=counts.get((period, COMPLETED), 0),
            failed=counts.get((period, FAILED), 0),
        )
        for period in range(oldest, oldest + series.periods)
    )


def delivery_times(counters: Counters, name: str, queue: str) -> DeliveryTimes | None:
    """Return the median and the 95th percentile of waits or runs; None without a delivery."""
    counts = _totals(counters, name, queue)
    if not counts.total():
        return None
    return DeliveryTimes(median_ms=_percentile(counts, 0.5), p95_ms=_percentile(counts, 0.95))


@dataclass(frozen=True, slots=True, kw_only=True)
class DurationTotals:
    """The sum of durations, and their number by class."""

    sum_ms: int
    classes: Mapping[int, int]

    @property
    def count(self) -> int:
        """The number of durations."""
        return sum(self.classes.values())

    def below(self, doublings: int) -> int:
        """Return the number of durations below 2 ** `doublings` milliseconds."""
        limit = CLASSES_PER_DOUBLING * doublings
        return sum(count for label, count in self.classes.items() if label <= limit)


@dataclass(frozen=True, slots=True, kw_only=True)
class DeliveryTotals:
    """The deliveries of a queue since its first worker: by outcome, and their waits and runs."""

    outcomes: Mapping[str, int]
    completed_by_clients: int
    wait: DurationTotals
    run: DurationTotals


def delivery_totals(counters: Counters, queue: str) -> DeliveryTotals:
    """Return the totals of a queue's deliveries."""
    outcomes = _totals(counters, "outcomes", queue)
    return DeliveryTotals(
        outcomes={outcome: outcomes[label] for label, outcome in enumerate(OUTCOMES)},
        completed_by_clients=outcomes[COMPLETED_BY_CLIENTS],
        wait=DurationTotals(
            sum_ms=_totals(counters, "wait_ms", queue)[0],
            classes=_totals(counters, "wait_classes", queue),
        ),
        run=DurationTotals(
            sum_ms=_totals(counters, "run_ms", queue)[0],
            classes=_totals(counters, "run_classes", queue),
        ),
    )


def _totals(counters: Counters, name: str, queue: str) -> Counter[int]:
    totals: Counter[int] = Counter()
    for _period, label, count in _rows(counters, name, queue):
        totals[label] += count
    return totals


def _rows(counters: Counters, name: str, queue: str) -> Sequence[Sequence[int]]:
    return counters.get(name, {}).get(queue, ())


def _percentile(counts: Counter[int], fraction: float) -> int:
    rank, passed = math.ceil(counts.total() * fraction), 0
    for label in sorted(counts):
        passed += counts[label]
        if passed >= rank:
            return middle_of_class(label)
    raise AssertionError("the rank is at most the number of deliveries")


@lru_cache(maxsize=1_024)
def duration_class(ms: int) -> int:
    """Return the class of a duration: 0 below 1 ms, then four classes for each doubling."""
    return 0 if ms < 1 else 1 + math.floor(CLASSES_PER_DOUBLING * math.log2(ms))


def middle_of_class(label: int) -> int:
    """Return a duration of the class, in milliseconds."""
    return 0 if label < 1 else round(2 ** ((label - 0.5) / CLASSES_PER_DOUBLING))


def keep_counters(connection: BaseDatabaseWrapper, counters: Counters, *, now: int) -> None:
    """Add counts to those of unregistered workers, inside a write transaction."""
    store = statistics_store(connection)
    store.lock_totals()
    earlier = checked_counters(parse_object(store.unregistered_counters()))
    counters = merge_counters([earlier, counters], now=now)
    counters = of_queues(counters, for_connection(connection).queues.queue_names())
    store.write_unregistered_counters(json.dumps(counters), now=now)


def counted_deliveries(using: str) -> Counters:
    """Return the deliveries of all workers, including those that have unregistered. Reads only.

    One statement reads them, so a worker that unregisters meanwhile is neither missed nor counted
    twice, and totals never decrease.
    """
    texts = statistics_store(connections[using]).all_counters()
    counters = [checked_counters(parse_object(text)) for text in texts]
    return merge_counters(counters, now=timing.now_ms())
