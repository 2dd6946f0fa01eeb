"""Detect a task that is much slower, or fails much more often, than earlier in the last day.

The day's periods are split into a before and an after where the two differ most. A jump must be
large, too clear to be chance, and still visible in the latest runs. It ends when the task recovers,
or after about a day, when the runs before it are forgotten.
"""

import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Literal

from ...utils.formatting import format_estimate, format_share
from .counting import duration_class
from .task_counts import Period, sum_of

MIN_RUNS_BEFORE = 20
MIN_BAD_RUNS = 5
"""The fewest slow or failed runs after a jump."""

LATEST_MS = 10_000
"""The shortest span of the latest runs, so that a hiccup of a busy task is not a jump."""

SLOWER_BY_FACTOR, SLOWER_BY_MS = 3, 20
"""The median run time must grow by the factor, and then by the milliseconds."""

FAILING_BY_FACTOR, FAILING_BY_SHARE = 2, 0.1
"""The failure rate must grow by both."""

MIN_EVIDENCE = 15
"""The statistic of a G-test, which chance exceeds in about one of 10,000 comparisons."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Jump:
    """A rise of the median run time, in milliseconds, or of the failure rate, from 0 to 1."""

    kind: Literal["run_time", "failure_rate"]
    since_ms: int
    before: float
    after: float

    @property
    def figures(self) -> dict[str, str]:
        """The values before and after, for people."""
        values = {"before": self.before, "after": self.after}
        if self.kind == "run_time":
            return {name: format_estimate(round(ms)) for name, ms in values.items()}
        return {name: format_share(rate) for name, rate in values.items()}

    def __str__(self) -> str:
        subject = "median run time" if self.kind == "run_time" else "failure rate"
        return "{} rose from {before} to {after}".format(subject, **self.figures)


def jumps(periods: Sequence[Period]) -> list[Jump]:
    """Return the jumps in a task's periods, which are in chronological order."""
    return [jump for jump in (_run_time_jump(periods), _failure_jump(periods)) if jump]


def _run_time_jump(periods: Sequence[Period]) -> Jump | None:
    periods = [period for period in periods if period.run_classes]  # lost runs have no times
    latest = _median(_latest(periods, MIN_BAD_RUNS))
    if latest < SLOWER_BY_MS:
        return None
    first_slow = duration_class(latest // 2)
    slow = [sum(period.run_classes[first_slow:]) for period in periods]
    split = _split(periods, slow, lambda before, after: before < 1 / 2 < after)
    if split is None:
        return None
    before, after = _median(periods[:split]), _median(periods[split:])
    if min(after, latest) < before * SLOWER_BY_FACTOR + SLOWER_BY_MS:
        return None
    return Jump(kind="run_time", since_ms=periods[split].began_ms, before=before, after=after)


def _failure_jump(periods: Sequence[Period]) -> Jump | None:
    split = _split(
        periods,
        [period.failed for period in periods],
        lambda before, after: after >= max(before * FAILING_BY_FACTOR, before + FAILING_BY_SHARE),
    )
    if split is None:
        return None
    before, after = _failure_rate(periods[:split]), _failure_rate(periods[split:])
    # The rate of so few runs varies, so half of the rise is enough.
    latest = _latest(periods, min(MIN_RUNS_BEFORE, sum(period.runs for period in periods[split:])))
    if _failure_rate(latest) < before + FAILING_BY_SHARE / 2:
        return None
    return Jump(kind="failure_rate", since_ms=periods[split].began_ms, before=before, after=after)


def _median(periods: Sequence[Period]) -> int:
    times = sum_of(periods).run
    return times.median_ms if times else 0


def _failure_rate(periods: Sequence[Period]) -> float:
    return sum(period.failed for period in periods) / sum(period.runs for period in periods)


def _latest(periods: Sequence[Period], runs: int) -> Sequence[Period]:
    """Return the periods of the last LATEST_MS, and earlier ones until there are this many runs."""
    start = len(periods)
    while start and (runs > 0 or periods[-1].began_ms - periods[start - 1].began_ms <= LATEST_MS):
        start -= 1
        runs -= periods[start].runs
    return periods[start:]


def _split(
    periods: Sequence[Period], bad: Sequence[int], is_large: Callable[[float, float], bool]
) -> int | None:
    """Return the index of the period in which the share of bad runs most likely rose, or None.

    `bad` has a number for each period. `is_large` receives the shares before and after.
    """
    runs_before = bad_before = 0
    runs_after, bad_after = sum(period.runs for period in periods), sum(bad)
    unsplit = _log_likelihood(bad_after, runs_after)
    candidates = []
    for index, period in enumerate(periods):
        if min(bad_after, runs_after) < MIN_BAD_RUNS:
            break
        if runs_before >= MIN_RUNS_BEFORE and is_large(
            bad_before / runs_before, bad_after / runs_after
        ):
            split = _log_likelihood(bad_before, runs_before)
            split += _log_likelihood(bad_after, runs_after)
            candidates.append((2 * (split - unsplit), index))
        runs_before, bad_before = runs_before + period.runs, bad_before + bad[index]
        runs_after, bad_after = runs_after - period.runs, bad_after - bad[index]
    evidence, index = max(candidates, default=(0, 0))
    return index if evidence >= MIN_EVIDENCE else None


def _log_likelihood(bad: int, runs: int) -> float:
    if not 0 < bad < runs:
        return 0
    return bad * math.log(bad / runs) + (runs - bad) * math.log(1 - bad / runs)
