"""Count the deliveries of workers: by minute and half-hour, by the times that they took, in total.

The counts are kept in memory and written with a worker's registration, never with a message.
"""

import json
from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass

from django.db import connections
from django.db.backends.base.base import BaseDatabaseWrapper

from ... import timing
from ...queue.workers import parse_object
from ...store import for_connection
from ...types import Counters, DeliveryTimes, PeriodTally, State
from ..store.statistics import statistics_store
from .counting import (
    OUTCOMES,
    Durations,
    Histogram,
    Totals,
    Window,
    duration_class,
    histogram,
    outcome_of,
    percentiles,
)

COMPLETED, FAILED = 0, 1
"""The labels of the counts by minute and by half-hour."""

ARRIVED = 2
"""The label of a delivery in the period in which its message became due. Stored counts can also
have the label 3, so do not give it a meaning."""

ALWAYS = Window(2**62, 1)
"""A single period that does not end."""

FLOW = Window(15_000, 44)
"""The recent arrivals and ends, from which backlog.py computes rates."""

SERIES = {
    "flow": FLOW,
    "minutes": Window(60_000, 60),
    "half_hours": Window(1_800_000, 48),
    "waits": Window(600_000, 6),
    "runs": Window(600_000, 6),
    **dict.fromkeys(("outcomes", "wait_classes", "wait_ms", "run_classes", "run_ms"), ALWAYS),
}
"""Waits and runs are counted by classes of duration, which are the labels of their series.

The last five are totals since the first worker. A period is stored as its number since the epoch.
"""

COMPLETED_BY_CLIENTS = -1
"""The label of a further total in the series of the outcomes."""

CLASSES = 256
"""The number of classes of duration, which is enough for any 64-bit time."""

Sums = defaultdict[str, Counter[tuple[str, int, int]]]
"""The counts of each series, by queue, period and label."""


class DeliveryCounter:
    """Count the deliveries of one worker, per queue and period."""

    def __init__(self) -> None:
        self._counts: Sums = defaultdict(Counter)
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
        labels = [("outcomes", 0, OUTCOMES.index(outcome_of(state)))]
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
        return _kept(self._counts, now=now)


def merge_counters(all_counters: Iterable[Counters], *, now: int) -> Counters:
    """Return the sums of several workers' counts for the periods that are kept."""
    sums: Sums = defaultdict(Counter)
    for counters in all_counters:
        for name, queues in counters.items():
            for queue, rows in queues.items():
                for period, label, count in rows:
                    sums[name][queue, period, label] += count
    return _kept(sums, now=now)


def _kept(sums: Sums, *, now: int) -> Counters:
    """Delete the periods that are too old from the sums, and return the others as rows."""
    counters: dict[str, dict[str, list[Sequence[int]]]] = {}
    for name, counts in sums.items():
        oldest = SERIES[name].since(now) // SERIES[name].period_ms
        for key in [key for key in counts if key[1] < oldest]:
            del counts[key]
        for (queue, period, label), count in counts.items():
            counters.setdefault(name, {}).setdefault(queue, []).append((period, label, count))
    return counters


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


def parse_counters(text: str | None) -> Counters:
    """Return the stored counts, or none if another program has damaged them.

    Series of another release are left out.
    """
    try:
        return {
            name: {
                queue: [(int(period), int(label), int(count)) for period, label, count in rows]
                for queue, rows in queues.items()
            }
            for name, queues in parse_object(text).items()
            if name in SERIES
        }
    except AttributeError, TypeError, ValueError:
        return {}


def counts_by_period(counters: Counters, name: str, queue: str) -> Counter[tuple[int, int]]:
    """Return the queue's counts in a series, by period and label."""
    return Counter({(period, label): n for period, label, n in _rows(counters, name, queue)})


def periods(counters: Counters, name: str, queue: str, *, now: int) -> tuple[PeriodTally, ...]:
    """Return the queue's counts in each period of a series, the current period last."""
    counts, window = counts_by_period(counters, name, queue), SERIES[name]
    return tuple(
        PeriodTally(
            began_ms=start,
            completed=counts.get((start // window.period_ms, COMPLETED), 0),
            failed=counts.get((start // window.period_ms, FAILED), 0),
        )
        for start in window.starts(now)
    )


def delivery_times(counters: Counters, name: str, queue: str) -> DeliveryTimes | None:
    """Return the median and the 95th percentile of waits or runs; None without a delivery."""
    return percentiles(_classes(counters, name, queue))


@dataclass(frozen=True, slots=True, kw_only=True)
class DeliveryTotals(Totals):
    completed_by_clients: int


def delivery_totals(counters: Counters, queue: str) -> DeliveryTotals:
    """Return the totals of a queue's deliveries since its first worker."""
    outcomes = _totals(counters, "outcomes", queue)
    wait_ms, run_ms = (_totals(counters, name, queue)[0] for name in ("wait_ms", "run_ms"))
    return DeliveryTotals(
        outcomes=[outcomes[label] for label in range(len(OUTCOMES))],
        completed_by_clients=outcomes[COMPLETED_BY_CLIENTS],
        wait=Durations(_classes(counters, "wait_classes", queue), wait_ms),
        run=Durations(_classes(counters, "run_classes", queue), run_ms),
    )


def _classes(counters: Counters, name: str, queue: str) -> Histogram:
    return histogram(_totals(counters, name, queue), classes=CLASSES)


def _totals(counters: Counters, name: str, queue: str) -> Counter[int]:
    totals: Counter[int] = Counter()
    for _period, label, count in _rows(counters, name, queue):
        totals[label] += count
    return totals


def _rows(counters: Counters, name: str, queue: str) -> Sequence[Sequence[int]]:
    return counters.get(name, {}).get(queue, ())


def keep_counters(connection: BaseDatabaseWrapper, counters: Counters, *, now: int) -> None:
    """Add counts to those of unregistered workers, inside a write transaction."""
    store = statistics_store(connection)
    store.lock_totals()
    counters = merge_counters([parse_counters(store.unregistered_counters()), counters], now=now)
    existing = set(for_connection(connection).queues.queue_names())
    kept = {
        name: {queue: rows for queue, rows in queues.items() if queue in existing}
        for name, queues in counters.items()
    }
    store.write_unregistered_counters(json.dumps(kept), now=now)


def counted_deliveries(using: str) -> Counters:
    """Return the deliveries of all workers, including those that have unregistered. Reads only.

    One statement reads them, so a worker that unregisters meanwhile is neither missed nor counted
    twice, and totals never decrease.
    """
    texts = statistics_store(connections[using]).all_counters()
    return merge_counters(map(parse_counters, texts), now=timing.now_ms())
