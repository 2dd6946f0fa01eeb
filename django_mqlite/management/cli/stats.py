"""The command for the queues at a glance: stats."""

from argparse import ArgumentParser
from collections.abc import Iterator, Mapping, Sequence
from collections.abc import Set as AbstractSet
from contextlib import suppress
from dataclasses import asdict
from typing import Any

from django_mqlite import timing
from django_mqlite.exceptions import QueueNotFound
from django_mqlite.models import Queue
from django_mqlite.monitoring.health.rules import EARLY, examine
from django_mqlite.monitoring.health.survey import Survey
from django_mqlite.monitoring.inspection.plain_states import PlainCounts, plain_counts
from django_mqlite.monitoring.statistics.backlog import Trend, format_per_minute, trends
from django_mqlite.timing import iso
from django_mqlite.types import DeliveryTimes, KeyStats, QueueOverview, State
from django_mqlite.utils.formatting import format_estimate, format_key_limits, format_limits

from ..terminal.arguments import Options, Subcommand, interval
from ..terminal.output import ERROR, NO_QUEUES, WARNING, Marked, Output, age, repeat
from ..terminal.table import Column, text_column

COLUMNS: tuple[Column | str, ...] = (
    "queue", "ready", "blocked", "running", "scheduled", "retrying", "waiting", "completed",
    State.DEAD_LETTERED, "oldest due", Column("workers", is_kept=True), "busy", "done/h",
    "errors/h", "wait", "run", text_column("note"),
)  # fmt: skip
KEY_COLUMNS = (
    "queue", text_column("busiest keys"), text_column("busiest groups"),
    Column("waiting", is_kept=True), Column("in flight", is_kept=True), "limit",
)  # fmt: skip
TREND_COLUMNS = ("queue", "backlog", "5 min ago", "30 min ago", "in/min", "done/min", "trend")
CLEAR_SCREEN = "\x1b[2J\x1b[H"


def _add_stats_arguments(parser: ArgumentParser) -> None:
    text = "refresh every S seconds until Ctrl-C (default: 2)"
    parser.add_argument("--watch", type=interval, nargs="?", const=2.0, metavar="S", help=text)


def _stats(options: Options, output: Output) -> None:
    manager = Queue.objects.db_manager(options["database"])

    def show() -> None:
        queues = manager.overview()
        keys = [_busiest_keys(queue, manager.database) for queue in queues]
        names = [queue.stats.queue for queue in queues]
        known = trends(manager.database, names)
        document = {
            "queues": list(map(_queue_document, queues, keys, map(known.get, names), strict=True))
        }
        if output.as_json and options["watch"]:
            output.line(document, "")
        else:
            rows = list(_rows(queues, manager.database))
            columns = [output.state(name) if isinstance(name, State) else name for name in COLUMNS]
            output.answer_table(document, columns, rows, empty=NO_QUEUES, parts=4)
            if (moving := list(_trend_rows(known))) and not output.as_json:
                output.line(None, "")
                output.answer_table(None, TREND_COLUMNS, moving, empty="")
            if any(keys) and not output.as_json:
                output.line(None, "")
                output.answer_table(None, KEY_COLUMNS, _key_rows(queues, keys), empty="")

    def refresh() -> None:
        if output.stdout.isatty() and not output.as_json:
            output.stdout.write(CLEAR_SCREEN, ending="")
        show()
        output.stdout.flush()

    if options["watch"] is None:
        show()
    else:
        repeat(refresh, every=options["watch"])


def _busiest_keys(queue: QueueOverview, using: str) -> list[KeyStats]:
    with suppress(QueueNotFound):  # it has just been deleted
        if queue.stats.limits.keys:
            return Queue.objects.db_manager(using).busiest_keys(queue.stats.queue)
    return []


def _key_rows(
    queues: Sequence[QueueOverview], keys: Sequence[list[KeyStats]]
) -> Iterator[list[object]]:
    for queue, busiest in zip(queues, keys, strict=True):
        limit = queue.stats.limits.facts["max_in_flight_per_key"]
        for key in busiest:
            names = (None, key.key) if key.is_group else (key.key, None)
            yield [
                queue.stats.queue,
                *names,
                key.waiting,
                key.in_flight,
                1 if key.is_group else limit,
            ]


def _trend_rows(known: Mapping[str, Trend]) -> Iterator[list[object]]:
    for queue, trend in sorted(known.items()):
        if any(trend.rates):
            sizes = [minute.size for minute in reversed(trend.minutes)]
            yield [
                queue,
                trend.size,
                sizes[5],
                sizes[30],
                format_per_minute(trend.rates.arrived),
                format_per_minute(trend.rates.completed),
                _marked(trend.forecast or None, WARNING, bool(trend.growth)),
            ]


def _trend_document(trend: Trend) -> dict[str, Any]:
    return {
        "size": trend.size,
        "per_minute": trend.rates._asdict(),
        "growth_per_minute": trend.growth,
        "drains_in": trend.drain_ms and trend.drain_ms / 1000,
        "minutes": [
            {"at": iso(began_ms), "arrived": arrived, "completed": completed, "size": size}
            for began_ms, arrived, completed, size in trend.minutes
        ],
    }


def _queue_document(
    queue: QueueOverview, keys: list[KeyStats], trend: Trend | None
) -> dict[str, Any]:
    return {
        "queue": queue.stats.queue,
        "paused": queue.stats.paused,
        "counts": {state.value: queue.stats.counts[state] for state in State},
        "retrying": queue.stats.retrying,
        "blocked": queue.stats.blocked,
        "blocked_by": queue.head.id if queue.head else None,
        "due_since": iso(queue.stats.due_since_ms),
        "workers": queue.workers,
        "slots": queue.slots,
        "busy": queue.busy,
        "completed_last_hour": queue.completed,
        "failed_last_hour": queue.failed,
        "dead_letters_last_hour": queue.stats.recent_dead_letters,
        "limits": queue.stats.limits.facts,
        "wait": _seconds(queue.wait),
        "run": _seconds(queue.run),
        "held_by_keys": queue.stats.held_by_keys,
        "busiest_keys": list(map(asdict, keys)),
        "backlog": trend and _trend_document(trend),
    }


def _seconds(times: DeliveryTimes | None) -> dict[str, float] | None:
    """Return the median and the 95th percentile in seconds."""
    if times is None:
        return None
    return {"median": times.median_ms / 1000, "p95": times.p95_ms / 1000}


def _rows(queues: Sequence[QueueOverview], using: str) -> Iterator[list[object]]:
    problems = [f.details for f in examine(Survey(using)) if f.is_problem or f.rule.kind == EARLY]
    plain = plain_counts(using, [queue.stats for queue in queues])
    for queue in queues:
        name = queue.stats.queue
        yield _row(
            queue, plain[name], {problem.code for problem in problems if problem.queue == name}
        )


def _row(queue: QueueOverview, plain: PlainCounts, problems: AbstractSet[str]) -> list[object]:
    stats, counts = queue.stats, queue.stats.counts
    is_late = not problems.isdisjoint(("late", "unserved"))
    is_unserved = not problems.isdisjoint(("no_worker", "unserved"))
    busy = f"{queue.busy}/{queue.slots}" if queue.slots else None
    return [
        stats.queue,
        plain.ready,
        _marked(stats.blocked, ERROR, "stuck" in problems),
        plain.running,
        plain.scheduled,
        _marked(stats.retrying, WARNING, stats.retrying > 0),
        f"{plain.waiting:,}+" if plain.is_partial else plain.waiting,
        counts[State.COMPLETED],
        _marked(counts[State.DEAD_LETTERED], ERROR, counts[State.DEAD_LETTERED] > 0),
        _marked(age(stats.due_since_ms), ERROR, is_late),
        _marked(queue.workers, ERROR if is_late else WARNING, is_unserved),
        _marked(busy, WARNING, queue.is_busy),
        queue.completed,
        _marked(queue.failed, WARNING, queue.failed > 0),
        *(times and format_estimate(times.median_ms) for times in (queue.wait, queue.run)),
        _marked(_note(queue), WARNING, stats.paused),
    ]


def _marked(value: object, level: str, is_wrong: bool) -> Marked:
    return Marked(value, level if is_wrong else "")


def _note(queue: QueueOverview) -> str | None:
    """Return whether the queue is paused, what its groups wait for, and the use of its limits."""
    notes = ["paused"] if queue.stats.paused else []
    if queue.head:
        notes.append(f"blocked by #{queue.head.id}")
    notes += format_limits(queue.stats.limits, now=timing.now_ms())
    notes += format_key_limits(queue.stats.limits.keys, queue.stats.held_by_keys)
    return ", ".join(notes) or None


# fmt: off
SUBCOMMANDS = (
    Subcommand("stats", "Show each queue's tasks by state, its workers and its last hour.",
        _stats, _add_stats_arguments, "mqlite stats --watch"),
)
# fmt: on
