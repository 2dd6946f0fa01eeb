"""The statistics of tasks, as the admin, the commands and the metrics show them. Reads only."""

from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass
from operator import itemgetter
from typing import Any, NamedTuple

from django.core.exceptions import ImproperlyConfigured
from django.db import connections

from ... import timing
from ...exceptions import MqliteError
from ...extensions.tasks import get_known_tasks
from ...handlers.known_tasks import KnownTask
from ...types import UNFINISHED, State
from ..store.calls import CallGroup, calls_store
from ..store.statistics import statistics_store
from .counting import Window
from .task_counts import TaskCounts, from_json, merged
from .task_jumps import Jump, jumps

MAX_COUNTED = 2_000
"""The most messages of each state that are read; the queues that have any share this number."""

LISTED_FOR_MS = 30 * 86_400_000
"""The time after its last run for which a task is listed although the code does not define it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class TaskStats:
    """The runs of a task function in all its queues."""

    name: str
    queues: tuple[str, ...]
    counts: TaskCounts
    jumps: tuple[Jump, ...]

    @property
    def last_run_ms(self) -> int:
        """The end of the last run in epoch milliseconds, or 0."""
        return self.counts.last_runs[0].ended_at if self.counts.last_runs else 0


type Includes = Callable[[str, str], bool]
"""Receives a task and a queue, and returns False to leave out their runs."""


def counted_runs(using: str, includes: Includes) -> dict[tuple[str, str], TaskCounts]:
    """Return the stored counts by task and queue."""
    rows = statistics_store(connections[using]).all_task_counts()
    return {(task, queue): from_json(text) for task, queue, text in rows if includes(task, queue)}


def task_stats(
    using: str,
    *,
    known: Iterable[KnownTask] = (),
    unfinished: Iterable[tuple[str, str]] = (),
    includes: Includes = lambda task, queue: True,
) -> list[TaskStats]:
    """Return the tasks that have run or are `known`: the largest jumps first, then the busiest.

    A task that keeps the processor busy also slows down the others of its worker, but by less.
    `unfinished` adds the tasks that have running or waiting calls, each with a queue.
    """
    listed = [*((task.path, task.queue) for task in known), *unfinished]
    unrun = {(task, queue): TaskCounts() for task, queue in listed if includes(task, queue)}
    defined = {task for task, _queue in unrun}
    now = timing.now_ms()
    return sorted(
        (
            task
            for task in stats_by_task(unrun | counted_runs(using, includes))
            if task.name in defined or now - task.last_run_ms < LISTED_FOR_MS
        ),
        key=lambda task: (
            -len(task.jumps),
            -sum(j.after / max(j.before, 1) for j in task.jumps if j.kind == "run_time"),
            -sum(period.runs for period in task.counts.periods),
            task.name,
        ),
    )


SORT_KEYS = ("task", "runs", "failed", "trend", "run", "wait", "last-run", "last-error")
"""The figures by which tasks can be sorted."""


def sorted_by(
    tasks: Iterable[TaskStats], key: str, window: Window, *, reverse: bool = False
) -> list[TaskStats]:
    """Sort by name, or with the largest or latest figure first. Tasks without it come last."""
    now = timing.now_ms()
    pairs = [(_figure(task, key, window, now=now), task) for task in tasks]
    known = [pair for pair in pairs if pair[0] is not None]
    known.sort(key=itemgetter(0), reverse=reverse == (key == "task"))
    return [task for _, task in known] + [task for figure, task in pairs if figure is None]


def _figure(task: TaskStats, key: str, window: Window, *, now: int) -> Any:
    total, failure = task.counts.total(window, now=now), task.counts.last_failure
    if key == "trend":  # the increase from the first half of the window to the second
        runs = [period.runs for period in task.counts.trend(window, now=now)]
        return sum(runs) - 2 * sum(runs[: len(runs) // 2]) if total.runs else None
    return {
        "task": task.name.casefold(),
        "runs": total.runs,
        "failed": total.failure_rate,
        "run": total.run and total.run.median_ms,
        "wait": total.wait and total.wait.median_ms,
        "last-run": task.last_run_ms or None,
        "last-error": failure and failure.ended_at,
    }[key]


def stats_by_task(counted: Mapping[tuple[str, str], TaskCounts]) -> list[TaskStats]:
    """Return the statistics of each task, from its counts by queue."""
    by_task: defaultdict[str, dict[str, TaskCounts]] = defaultdict(dict)
    for (name, queue), counts in counted.items():
        by_task[name][queue] = counts
    now = timing.now_ms()
    return [_stats(name, by_queue, now=now) for name, by_queue in by_task.items()]


def _stats(name: str, by_queue: dict[str, TaskCounts], *, now: int) -> TaskStats:
    counts = merged(list(by_queue.values()), now=now)
    return TaskStats(
        name=name,
        queues=tuple(sorted(filter(None, by_queue))),
        counts=counts,
        jumps=tuple(jumps(counts.periods)),
    )


def defined_tasks() -> dict[str, KnownTask]:
    """Return the tasks that this process knows; none if their modules cannot be imported."""
    try:
        return get_known_tasks()
    except ImproperlyConfigured, MqliteError:
        return {}  # the system checks report errors in the project's code


class CallCounts(NamedTuple):
    """The unfinished calls by task and queue. In `partial_queues`, the counts are lower bounds."""

    running: Counter[tuple[str, str]]
    waiting: Counter[tuple[str, str]]
    partial_queues: set[str]

    def of(self, task: str, queues: Collection[str]) -> tuple[int, int, bool]:
        """Return the running and the waiting calls of a task, and whether it may have more."""
        return (
            sum(self.running[task, queue] for queue in queues),
            sum(self.waiting[task, queue] for queue in queues),
            not self.partial_queues.isdisjoint(queues),
        )

    @property
    def tasks(self) -> set[tuple[str, str]]:
        """Each task that has an unfinished call, with its queue."""
        return {*self.running, *self.waiting}


def call_groups(using: str, states: Collection[str], *, limit: int) -> list[CallGroup]:
    """Group the first messages of these states by queue, state and task."""
    return calls_store(connections[using]).groups(states, limit=limit)


def call_counts(using: str) -> CallCounts:
    """Count the unfinished calls of every task, with one statement."""
    counts = CallCounts(Counter(), Counter(), set())
    read: Counter[tuple[str, str]] = Counter()
    for group in call_groups(using, UNFINISHED, limit=MAX_COUNTED):
        read[group.queue, group.state] += group.messages
        if read[group.queue, group.state] >= group.limit:
            counts.partial_queues.add(group.queue)
        if group.task:
            counter = counts.running if group.state == State.LOCKED else counts.waiting
            counter[group.task, group.queue] += group.messages
    return counts
