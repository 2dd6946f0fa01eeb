"""The counts of a task's runs: how they add up, how they age, and their form in JSON.

A run is one attempt. Older periods are merged into longer ones, so the counts have a bounded size:
about 50 periods, and LAST_RUNS runs.
"""

import json
from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, replace
from operator import attrgetter
from typing import Any, NamedTuple

from ...timing import CLOCK_TOLERANCE_MS
from ...types import DeliveryTimes
from .counting import (
    OUTCOMES,
    Durations,
    Histogram,
    Totals,
    Window,
    added,
    merged_durations,
    percentiles,
)

LAST_RUNS = 20

CLASSES = 128
"""The number of classes of duration. The last one begins at about five weeks."""

HOUR, DAY = Window(300_000, 12), Window(3_600_000, 24)
WINDOWS = {"hour": HOUR, "day": DAY}
KEPT = (Window(5_000, 9), Window(60_000, 6), HOUR, DAY)
"""Recent periods are short, so that a jump shows quickly."""


class EndedAttempt(NamedTuple):
    """An attempt that has ended. `id` is its message's sequence number."""

    ended_at: int
    id: int
    outcome: str
    waited_ms: int
    ran_ms: int


class Period(NamedTuple):
    """The runs that ended in the period that began at `began_ms`, without deferrals."""

    began_ms: int
    completed: int = 0
    failed: int = 0
    wait_classes: Histogram = ()
    run_classes: Histogram = ()

    @property
    def runs(self) -> int:
        return self.completed + self.failed

    @property
    def failure_rate(self) -> float | None:
        """The share of the runs that failed, from 0 to 1; None without a run."""
        return self.failed / self.runs if self.runs else None

    @property
    def wait(self) -> DeliveryTimes | None:
        return percentiles(self.wait_classes)

    @property
    def run(self) -> DeliveryTimes | None:
        return percentiles(self.run_classes)


def sum_of(periods: Sequence[Period], began_ms: int = 0) -> Period:
    """Return the runs of these periods as one period that began at `began_ms`."""
    if len(periods) < 2:
        return Period(began_ms, *periods[0][1:]) if periods else Period(began_ms)
    _starts, completed, failed, waits, runs = zip(*periods, strict=True)
    return Period(began_ms, sum(completed), sum(failed), added(waits), added(runs))


@dataclass(frozen=True, slots=True, kw_only=True)
class TaskCounts(Totals):
    """The totals; the periods of the last day, oldest first; and the last runs, newest first."""

    periods: Sequence[Period] = ()
    last_runs: Sequence[EndedAttempt] = ()
    last_failure: EndedAttempt | None = None
    last_success_ms: int = 0
    failing_since_ms: int = 0
    """The end of the first failed run after the last success, or of a later one; 0 for none."""

    def total(self, window: Window, *, now: int) -> Period:
        """Return the runs of a window as one period."""
        since = window.since(now)
        return sum_of([period for period in self.periods if period.began_ms >= since], since)

    def trend(self, window: Window, *, now: int) -> list[Period]:
        """Return every period of a window, the current one last."""
        counted = {period.began_ms: period for period in _grouped(self.periods, window.start_of)}
        return [counted.get(start, Period(start)) for start in window.starts(now)]


def merged(all_counts: Sequence[TaskCounts], *, now: int) -> TaskCounts:
    """Return the sum of the counts, with the periods of the last day."""
    since, all_counts = DAY.since(now), [_backdated(counts, now=now) for counts in all_counts]
    periods = [p for counts in all_counts for p in counts.periods if p.began_ms >= since]
    runs = sorted((run for counts in all_counts for run in counts.last_runs), reverse=True)
    succeeded_at = max((counts.last_success_ms for counts in all_counts), default=0)
    failed_at = [counts.failing_since_ms for counts in all_counts]
    failed_at += [run.ended_at for run in runs if run.outcome in ("retried", "dead_lettered")]
    return TaskCounts(
        last_success_ms=succeeded_at,
        failing_since_ms=min((at for at in failed_at if at > succeeded_at), default=0),
        periods=_grouped(periods, lambda ms: min(ms, now)),  # a clock may have been set back
        last_runs=runs[:LAST_RUNS],
        last_failure=max(filter(None, map(attrgetter("last_failure"), all_counts)), default=None),
        outcomes=added([(0,) * len(OUTCOMES), *(counts.outcomes for counts in all_counts)]),
        wait=merged_durations([counts.wait for counts in all_counts]),
        run=merged_durations([counts.run for counts in all_counts]),
    )


def _backdated(counts: TaskCounts, *, now: int) -> TaskCounts:
    """Move the times of a clock that ran ahead to before the last heartbeat.

    A success in the future would hide every failure until then.
    """

    def dated(at: int) -> int:
        return now - 30_000 if at > now + CLOCK_TOLERANCE_MS else at

    return replace(
        counts,
        last_success_ms=dated(counts.last_success_ms),
        failing_since_ms=dated(counts.failing_since_ms),
        last_runs=[run._replace(ended_at=dated(run.ended_at)) for run in counts.last_runs],
    )


def aged(counts: TaskCounts, *, jumps_at: Sequence[int], now: int) -> TaskCounts:
    """Merge the periods of merged() into those of the shortest window that has them.

    No period spans a jump: the runs after it could outnumber those before it, and hide it.
    """
    windows = [(window.since(now), window) for window in KEPT]

    def start_of(ms: int) -> int:
        start = next(window.start_of(ms) for since, window in windows if ms >= since)
        return max([start, *(at for at in jumps_at if at <= ms)])

    return replace(counts, periods=_grouped(counts.periods, start_of))


def _grouped(periods: Iterable[Period], start_of: Callable[[int], int]) -> list[Period]:
    parts = defaultdict(list)
    for period in periods:
        parts[start_of(period.began_ms)].append(period)
    return [sum_of(parts[start], start) for start in sorted(parts)]


def to_json(counts: TaskCounts) -> str:
    """Return the counts as they are stored."""
    document = {
        "periods": [
            [period[:3], _packed(period.wait_classes), _packed(period.run_classes)]
            for period in counts.periods
        ],
        "last_runs": list(map(_packed_run, counts.last_runs)),
        "last_failure": counts.last_failure and _packed_run(counts.last_failure),
        "outcomes": counts.outcomes,
        "classes": [_packed(counts.wait.classes), _packed(counts.run.classes)],
        "ms": [counts.wait.sum_ms, counts.run.sum_ms],
        "streak": [counts.last_success_ms, counts.failing_since_ms],
    }
    return json.dumps(document, separators=(",", ":"))


def from_json(text: str | None) -> TaskCounts:
    """Return the stored counts; none if another program has damaged them."""
    try:
        document = json.loads(text or "{}")
        wait_classes, run_classes = map(_unpacked, map(_numbers, document["classes"]))
        wait_ms, run_ms = _numbers(document["ms"])
        last_runs = list(map(_unpacked_run, document["last_runs"]))
        # Earlier releases write no streak.
        succeeded_at, failing_since = _numbers(
            document.get("streak") or [last_success(last_runs), 0]
        )
        return TaskCounts(
            last_success_ms=succeeded_at,
            failing_since_ms=failing_since,
            periods=list(map(_unpacked_period, document["periods"])),
            last_runs=last_runs,
            last_failure=_unpacked_run(run) if (run := document["last_failure"]) else None,
            outcomes=_numbers(document["outcomes"]),
            wait=Durations(wait_classes, wait_ms),
            run=Durations(run_classes, run_ms),
        )
    except LookupError, RecursionError, TypeError, ValueError:
        return TaskCounts()


def last_success(runs: Sequence[EndedAttempt]) -> int:
    """Return the time after which none of a task's last runs has succeeded."""
    ends = [run.ended_at for run in runs if run.outcome == "completed"]
    if ends or len(runs) < LAST_RUNS:
        return max(ends, default=0)
    return min(run.ended_at for run in runs) - 1


def _packed(classes: Histogram) -> list[int]:
    """Return the first class that is not empty, followed by the numbers from there."""
    first = classes.index(next(filter(None, classes))) if any(classes) else 0
    return [first, *classes[first:]]


def _unpacked(packed: list[int]) -> Histogram:
    return ([0] * min(packed[0], CLASSES) + packed[1:])[:CLASSES]


def _unpacked_period(packed: Any) -> Period:
    (began_ms, completed, failed), waits, runs = packed
    _numbers([began_ms, completed, failed, *waits, *runs])
    return Period(began_ms, completed, failed, _unpacked(waits), _unpacked(runs))


def _packed_run(run: EndedAttempt) -> list[int]:
    return [run.ended_at, run.id, OUTCOMES.index(run.outcome), run.waited_ms, run.ran_ms]


def _unpacked_run(packed: Any) -> EndedAttempt:
    ended_at, id, outcome, waited_ms, ran_ms = _numbers(packed)
    return EndedAttempt(ended_at, id, OUTCOMES[outcome], waited_ms, ran_ms)


def _numbers(values: list[int]) -> list[int]:
    """Return the values; raise TypeError or ValueError unless they are natural numbers."""
    total = sum(values)
    if not (isinstance(total, int) and min(values) >= 0 and total < 2**63):
        raise ValueError("not a list of natural numbers")
    return values
