"""The figures, charts and jumps of a task, as text and HTML."""

from collections.abc import Callable, Sequence
from math import inf
from typing import Any

from django.utils.text import capfirst
from django.utils.timezone import localtime
from django.utils.translation import gettext, ngettext

from ... import timing
from ...monitoring.statistics.counting import Window
from ...monitoring.statistics.task_counts import HOUR, Period
from ...monitoring.statistics.task_jumps import Jump
from ...monitoring.statistics.task_stats import CallCounts, TaskStats
from ...timing import EPOCH, moment
from ...types import DeliveryTimes, PeriodTally
from ...utils.formatting import format_estimate, format_share
from ..charts import Bar, Chart, attempts_chart, duration_chart, sparkline
from ..formatting import age, displayable, grouped
from ..marks import ALARM, WARNING, mark
from ..overview.notices import OPEN, Notice

MAX_NAMED = 3
"""The most tasks that the overview names."""


def figures_of(task: TaskStats, window: Window, *, now: int) -> dict[str, Any]:
    """Return the figures of a task's runs in a window."""
    total, failure = task.counts.total(window, now=now), task.counts.last_failure
    trend = task.counts.trend(window, now=now) if total.runs else []
    module, dot, function = displayable(task.name).rpartition(".")
    rate, run = total.failure_rate, total.run
    # The figure of a whole day may not show a recent jump.
    halfway = {jump.kind: (jump.before + jump.after) / 2 for jump in task.jumps}
    is_failing = rate and rate > halfway.get("failure_rate", inf)
    failure_level = ALARM if is_failing or (rate or 0) >= 0.5 else WARNING * ((rate or 0) >= 0.05)
    is_slow = run and run.median_ms > halfway.get("run_time", inf)
    return {
        "name": displayable(task.name),
        "module": module + dot,
        "function": function,
        "queues": displayable(", ".join(task.queues)),
        "jumps": list(map(_jump_text, task.jumps)),
        "dated_jumps": [Notice(capfirst(_jump_with_time(jump))) for jump in task.jumps],
        "runs": total.runs and grouped(total.runs),
        "last_run": age(moment(task.last_run_ms)),
        "failed": total.failed and grouped(total.failed),
        "failure_rate": "" if rate is None else _marked(format_share(rate), failure_level),
        "run": _percentiles(run),
        "median": run and _marked(format_estimate(run.median_ms), WARNING if is_slow else ""),
        "wait": _percentiles(total.wait),
        "last_failure": failure and age(moment(failure.ended_at)),
        "runs_trend": trend and sparkline(_period_counts(trend)),
    }


def column_heads(order: str) -> list[dict[str, str]]:
    """Return the columns of the list. A click on the one that is sorted by reverses the order."""
    columns = {
        "task": (gettext("Task"), ""),
        "runs": (gettext("Attempts"), "n"),
        "failed": (gettext("Failed attempts"), "n"),
        "trend": (gettext("Trend"), "mqlite-wide"),
        "run": (gettext("Median run time"), "n"),
        "last-error": (gettext("Last error"), "mqlite-wide"),
    }
    is_ascending = order.startswith("-") != order.endswith("task")
    direction = "ascending" if is_ascending else "descending"
    return [
        {
            "label": label,
            "style": style,
            "order": f"-{key}" if key == order else key,
            "direction": direction * (key == order.removeprefix("-")),
        }
        for key, (label, style) in columns.items()
    ]


def _marked(text: str, level: str) -> str:
    return mark(level, text) if level else text


def calls_of(task: TaskStats, calls: CallCounts) -> dict[str, str]:
    """Return the number of the task's running calls and of its queued ones; "" for none."""
    running, queued, is_partial = calls.of(task.name, task.queues)
    return {
        "running": grouped(running) if running else "",
        "queued": f"{grouped(queued)}+" if is_partial else grouped(queued) if queued else "",
    }


def _percentiles(times: DeliveryTimes | None) -> dict[str, str] | None:
    if times is None:
        return None
    return {"median": format_estimate(times.median_ms), "p95": format_estimate(times.p95_ms)}


def _period_counts(trend: Sequence[Period]) -> list[PeriodTally]:
    return [
        PeriodTally(began_ms=period.began_ms, completed=period.completed, failed=period.failed)
        for period in trend
    ]


def charts_of(task: TaskStats, window: Window, *, now: int) -> list[Chart]:
    """Return the charts of the runs and of their durations; none without a run in the window."""
    trend = task.counts.trend(window, now=now)
    if not any(period.runs for period in trend):
        return []
    unit = gettext("attempts per 5 minutes") if window == HOUR else gettext("attempts per hour")
    legend = {"done": gettext("Median"), "pale": gettext("95th percentile")}
    times = duration_chart(list(map(_time_bar, trend)), gettext("Run time"), **legend)
    return [attempts_chart(_period_counts(trend), unit), times]


def _time_bar(period: Period) -> Bar:
    if (times := period.run) is None:
        return Bar(period.began_ms, 0, 0, "–")
    text = gettext("median %(median)s, 95th percentile %(p95)s") % _percentiles(times)
    median = max(1, times.median_ms)
    return Bar(period.began_ms, median, max(0, times.p95_ms - median), text)


def _jump_text(jump: Jump) -> str:
    if jump.kind == "run_time":
        return gettext("median run time rose from %(before)s to %(after)s") % jump.figures
    return gettext("failure rate rose from %(before)s to %(after)s") % jump.figures


def _jump_with_time(jump: Jump) -> str:
    at = localtime(moment(jump.since_ms) or EPOCH)
    return gettext("%(jump)s at about %(time)s") % {"jump": _jump_text(jump), "time": f"{at:%H:%M}"}


def jump_notices(
    tasks: Sequence[TaskStats], url_of: Callable[[str], str], all_url: str
) -> list[Notice]:
    """Return a row of the overview for each of the first tasks, and one for all of them."""
    hour = HOUR.since(timing.now_ms())
    rows = [
        Notice(
            f"{displayable(task.name)}: {', '.join(map(_jump_text, task.jumps))}",
            links=[(OPEN, url_of(task.name) + "?period=hour" * (task.jumps[0].since_ms > hour))],
        )
        for task in tasks[:MAX_NAMED]
    ]
    return rows + (counted_jumps(len(tasks), all_url) if len(tasks) > MAX_NAMED else [])


def counted_jumps(count: int, url: str = "") -> list[Notice]:
    """Return the row that counts the tasks with a jump, if there are any."""
    text = ngettext(
        "%(count)s task is slower or fails more often",
        "%(count)s tasks are slower or fail more often",
        count,
    )
    return [Notice(text % {"count": grouped(count)}, links=[(OPEN, url)])] if count else []
