"""The command for the queues at a glance: stats."""

from argparse import ArgumentParser
from collections.abc import Iterable, Iterator, Mapping, Sequence
from collections.abc import Set as AbstractSet
from contextlib import suppress
from dataclasses import asdict
from typing import Any, NamedTuple

from django_mqlite import timing
from django_mqlite.exceptions import QueueNotFound
from django_mqlite.limits import KeyLimits
from django_mqlite.models import Queue
from django_mqlite.monitoring.health.rules import EARLY, examine
from django_mqlite.monitoring.health.survey import Survey
from django_mqlite.monitoring.inspection.plain_states import PlainCounts, plain_counts
from django_mqlite.monitoring.statistics.backlog import Trend, format_per_minute, trends
from django_mqlite.queue.limits.pauses import pauses_of
from django_mqlite.timing import iso
from django_mqlite.types import DeliveryTimes, KeyStats, QueueOverview, State
from django_mqlite.utils.formatting import (
    format_estimate,
    format_key_limits,
    format_limits,
    format_time,
)

from ..terminal.arguments import Options, Subcommand, interval
from ..terminal.output import ERROR, NO_QUEUES, WARNING, Marked, Output, age, repeat
from ..terminal.table import Column, text_column
from .limit_formats import Rules, key_options, key_use, pause_terms, rate_use, scope_text

COLUMNS: tuple[Column | str, ...] = (
    "queue", "ready", "blocked", "running", "scheduled", "retrying", "waiting", "completed",
    State.DEAD_LETTERED, "oldest due", Column("workers", is_kept=True), "busy", "done/h",
    "errors/h", "wait", "run", text_column("note"),
)  # fmt: skip
KEY_COLUMNS = (
    "queue", text_column("busiest keys"), text_column("busiest groups"),
    Column("waiting", is_kept=True), Column("in flight", is_kept=True), "limit", "paused",
)  # fmt: skip
PAUSE_COLUMNS = (
    "queue", text_column("paused"), Column("until", is_kept=True), text_column("reason"),
    "requested by",
)  # fmt: skip
OWN_LIMIT_COLUMNS = (
    "queue", text_column("key with own limits"), "max in flight", "rate", "cost rate",
    text_column("now"),
)  # fmt: skip
MAX_RULES = 10
"""The paused keys and groups, and the keys with own limits, that are shown for each queue."""
TREND_COLUMNS = ("queue", "backlog", "5 min ago", "30 min ago", "in/min", "done/min", "trend")
CLEAR_SCREEN = "\x1b[2J\x1b[H"


class Details(NamedTuple):
    """A queue's busiest keys, its pauses, and its keys with their own limits."""

    busiest: Sequence[KeyStats] = ()
    rules: Rules = Rules()


def _add_stats_arguments(parser: ArgumentParser) -> None:
    text = "refresh every S seconds until Ctrl-C (default: 2)"
    parser.add_argument("--watch", type=interval, nargs="?", const=2.0, metavar="S", help=text)


def _stats(options: Options, output: Output) -> None:
    manager = Queue.objects.db_manager(options["database"])

    def show() -> None:
        queues = manager.overview()
        details = {queue.stats.queue: _details(queue, manager.database) for queue in queues}
        known = trends(manager.database, list(details))
        document = {
            "queues": [
                _queue_document(queue, details[name], known.get(name))
                for queue, name in zip(queues, details, strict=True)
            ]
        }
        if output.as_json and options["watch"]:
            output.line(document, "")
        else:
            rows = list(_rows(queues, manager.database))
            columns = [output.state(name) if isinstance(name, State) else name for name in COLUMNS]
            output.answer_table(document, columns, rows, empty=NO_QUEUES, parts=4)
            if not output.as_json:
                _add_table(TREND_COLUMNS, _trend_rows(known), output)
                _add_table(KEY_COLUMNS, _key_rows(queues, details, manager.database), output)
                _add_rules(details, output)

    def refresh() -> None:
        if output.stdout.isatty() and not output.as_json:
            output.stdout.write(CLEAR_SCREEN, ending="")
        show()
        output.stdout.flush()

    if options["watch"] is None:
        show()
    else:
        repeat(refresh, every=options["watch"])


def _add_table(
    columns: Sequence[Column | str], rows: Iterable[Sequence[object]], output: Output
) -> None:
    if listed := list(rows):
        output.line(None, "")
        output.answer_table(None, columns, listed, empty="")


def _details(queue: QueueOverview, using: str) -> Details:
    name, limits = queue.stats.queue, queue.stats.limits
    with suppress(QueueNotFound):  # it has just been deleted
        busiest = Queue.objects.db_manager(using).busiest_keys(name) if limits.keys else []
        return Details(busiest, Rules.read(using, name, limits, limit=MAX_RULES))
    return Details()


def _key_rows(
    queues: Sequence[QueueOverview], details: Mapping[str, Details], using: str
) -> Iterator[list[object]]:
    for stats in (queue.stats for queue in queues):
        defaults = stats.limits.keys or KeyLimits()
        with suppress(QueueNotFound):
            for key in details[stats.queue].busiest:
                names = (None, key.key) if key.is_group else (key.key, None)
                limit, is_paused = _limit_and_pause(using, stats.queue, key, defaults)
                paused = Marked(is_paused or None, WARNING)
                yield [stats.queue, *names, key.waiting, key.in_flight, limit or None, paused]


def _limit_and_pause(
    using: str, queue: str, key: KeyStats, defaults: KeyLimits
) -> tuple[int, bool]:
    """Return how many messages of a key or a group may be in flight, and whether it is paused."""
    if key.is_group:
        return 1, defaults.has_rules and bool(pauses_of(using, queue, group=key.key))
    if not defaults.has_rules:
        return defaults.max_in_flight, False
    state = Queue.objects.db_manager(using).key_state(queue, key.key)
    return state.limits.max_in_flight, bool(state.pauses)


def _add_rules(details: Mapping[str, Details], output: Output) -> None:
    """Write the pauses and the keys with their own limits."""
    rules = {queue: detail.rules for queue, detail in details.items()}
    _add_table(PAUSE_COLUMNS, _pause_rows(rules), output)
    own_limits = (
        [queue, state.key, *key_options(state.own).values(), ", ".join(key_use(state))]
        for queue in rules
        for state in rules[queue].keys
    )
    _add_table(OWN_LIMIT_COLUMNS, own_limits, output)
    for queue, listed in rules.items():
        if listed.has_more_pauses or listed.next_key:
            output.line(None, f"`mqlite limit {queue}` lists more of that queue's keys and pauses.")


def _pause_rows(rules: Mapping[str, Rules]) -> Iterator[list[object]]:
    for queue in rules:
        for pause in rules[queue].pauses:
            if pause.scope or pause_terms(pause):  # the first table has the mere fact
                yield [
                    queue,
                    scope_text(pause.key, pause.group) or "whole queue",
                    format_time(pause.until, now=timing.now_ms()) if pause.until else "no end",
                    pause.reason,
                    pause.requested_by and f"#{pause.requested_by}",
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


def _queue_document(queue: QueueOverview, details: Details, trend: Trend | None) -> dict[str, Any]:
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
        "busiest_keys": list(map(asdict, details.busiest)),
        "backlog": trend and _trend_document(trend),
        "rate_use": rate_use(queue.stats.limits.quota),
        **details.rules.document,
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
