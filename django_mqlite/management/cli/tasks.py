"""The command for the statistics of task functions: tasks."""

from argparse import ArgumentParser
from collections.abc import Iterable
from dataclasses import asdict
from typing import Any

from django_mqlite import timing
from django_mqlite.models import Message
from django_mqlite.monitoring.inspection.find import LastErrorText
from django_mqlite.monitoring.statistics.counting import Window
from django_mqlite.monitoring.statistics.task_counts import WINDOWS, EndedAttempt, Period
from django_mqlite.monitoring.statistics.task_jumps import Jump
from django_mqlite.monitoring.statistics.task_stats import (
    SORT_KEYS,
    CallCounts,
    TaskStats,
    call_counts,
    defined_tasks,
    sorted_by,
    task_stats,
)
from django_mqlite.timing import iso
from django_mqlite.types import DeliveryTimes
from django_mqlite.utils.formatting import (
    format_cause,
    format_estimate,
    format_share,
    short_error,
    shortened,
)

from ..terminal.arguments import Options, Subcommand
from ..terminal.output import ERROR, Marked, Output, ago
from ..terminal.table import Column, text_column

COLUMNS: tuple[Column | str, ...] = (
    "task", Column("runs", is_kept=True), "failed attempts", "run", "run p95", "wait", "wait p95",
    "last run", "running", "queued", text_column("jump"), text_column("last error"),
)  # fmt: skip
type Error = tuple[str | None, str | None]
"""The class and the text of a stored error."""


def _add_arguments(parser: ArgumentParser) -> None:
    text = "list only the tasks whose path contains this text"
    parser.add_argument("name", nargs="?", default="", metavar="TEXT", help=text)
    text = "count the runs of the last hour or of the last day (default: day)"
    parser.add_argument("--last", choices=list(WINDOWS), default="day", help=text)
    text = "sort by this column, the largest or latest first (default: jumps, then runs)"
    parser.add_argument("--sort", choices=SORT_KEYS, help=text)


def _tasks(options: Options, output: Output) -> None:
    using, word = Message.objects.db_manager(options["database"]).database, options["name"]
    window, now = WINDOWS[options["last"]], timing.now_ms()
    calls = call_counts(using)
    tasks = task_stats(
        using,
        known=defined_tasks().values(),
        unfinished=calls.tasks,
        includes=lambda task, queue: word.casefold() in task.casefold(),
    )
    if options["sort"]:
        tasks = sorted_by(tasks, options["sort"], window)
    errors = _last_errors(using, tasks)
    output.answer_table(
        {
            "tasks": [
                _document(task, errors.get(task.name), window, now=now) | _calls(task, calls)
                for task in tasks
            ]
        },
        COLUMNS,
        [
            _row(task, errors.get(task.name), task.counts.total(window, now=now), calls)
            for task in tasks
        ],
        empty=f"No task's path contains {word!r}." if word else "There are no tasks.",
        parts=3,
    )


def _last_errors(using: str, tasks: Iterable[TaskStats]) -> dict[str, Error]:
    """Return the last error of each task whose message still exists."""
    names = {run.id: task.name for task in tasks if (run := task.counts.last_failure)}
    messages = Message.objects.using(using).filter(pk__in=names).annotate(text=LastErrorText())
    rows = messages.values_list("pk", "subject", "error_class", "text")
    return {name: (kind, text) for id, name, kind, text in rows if name == names[id]}


def _calls(task: TaskStats, calls: CallCounts) -> dict[str, int]:
    running, queued, is_partial = calls.of(task.name, task.queues)
    return {"running": running, "queued": queued, "may_have_more": is_partial}


def _row(task: TaskStats, error: Error | None, total: Period, calls: CallCounts) -> list[object]:
    running, queued, is_partial = calls.of(task.name, task.queues)
    rate = total.failure_rate
    return [
        Marked(task.name, ERROR if task.jumps else ""),
        total.runs,
        None if rate is None else format_share(rate),
        *_cells(total.run),
        *_cells(total.wait),
        ago(task.last_run_ms),
        running or None,
        f"{queued:,}+" if is_partial else queued or None,
        Marked("; ".join(map(str, task.jumps)), ERROR),
        error and shortened(format_cause(*error)),
    ]


def _cells(times: DeliveryTimes | None) -> list[object]:
    return [times and format_estimate(times.median_ms), times and format_estimate(times.p95_ms)]


def _document(task: TaskStats, error: Error | None, window: Window, *, now: int) -> dict[str, Any]:
    failure = task.counts.last_failure
    return {
        "task": task.name,
        "queues": task.queues,
        **_period_document(task.counts.total(window, now=now)),
        "jumps": list(map(jump_document, task.jumps)),
        "last_failure": failure
        and {**_run_document(failure), "error": error and short_error(*error)},
        "last_runs": list(map(_run_document, task.counts.last_runs)),
        "trend": [
            _period_document(period) for period in task.counts.trend(window, now=now) if period.runs
        ],
    }


def _period_document(period: Period) -> dict[str, Any]:
    return {
        "since": iso(period.began_ms),
        "runs": period.runs,
        "failed": period.failed,
        "failure_rate": period.failure_rate,
        "run": period.run and asdict(period.run),
        "wait": period.wait and asdict(period.wait),
    }


def _run_document(run: EndedAttempt) -> dict[str, Any]:
    return {**run._asdict(), "ended_at": iso(run.ended_at)}


def jump_document(jump: Jump) -> dict[str, Any]:
    """Return a jump for JSON."""
    values = {"before": jump.before, "after": jump.after}
    return {"kind": jump.kind, "since": iso(jump.since_ms), **values}


# fmt: off
SUBCOMMANDS = (
    Subcommand("tasks", "Show each task's runs, failed attempts and times.",
        _tasks, _add_arguments, "mqlite tasks --last hour"),
)
# fmt: on
