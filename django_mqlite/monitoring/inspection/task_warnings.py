"""Find the calls that are probably in trouble, beyond what their states show. Reads only."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import NamedTuple

from django.db import connections
from django.utils.translation import gettext as _

from ... import timing
from ...extensions.app_hooks import workflow_hooks
from ...extensions.tasks import extension_for, task_content_types
from ...queue.support.base import get_model
from ...queue.workers import parse_object
from ...store.base.rows import MessageStatus
from ...types import UNFINISHED, State, TaskWarning, WorkerRecord
from ...utils.formatting import format_duration, format_estimate
from ..statistics.counting import Totals, middle_of_class, percentiles
from ..statistics.task_stats import call_groups, counted_runs
from ..store.calls import RunningMessage, calls_store
from ..store.statistics import statistics_store

LONG_RUNNING, UNKNOWN_TASK, UNUSED_EVENT = "long_running", "unknown_task", "unused_event"
TIMED_OUT = "timed_out"

LONGER_BY_FACTOR, LONGER_BY_MS = 5, 30_000
"""A call is long-running beyond this multiple of its task's 95th percentile, plus this time."""

MIN_RUNS = 3
"""The successful runs that a task needs to have a usual run time."""

MIN_RUNS_FOR_P95 = 20
"""With fewer runs, the median is used, because one earlier hang would be the percentile."""

MAX_CHECKED = 1_000
"""About the most messages of each state that are checked."""


def task_warnings(
    using: str, workers: Sequence[WorkerRecord], running: list[RunningMessage], *, has_waiting: bool
) -> list[TaskWarning]:
    """Return a warning for each kind of problem, task and queue; `workers` are the live ones."""
    warnings = list(_timed_out(using, workers))
    known = {warning.id for warning in warnings}
    warnings += _long_running(using, (call for call in running if call.id not in known))
    warnings += _unknown_tasks(using, workers) if has_waiting and task_content_types() else ()
    warnings += workflow_hooks().warnings(using) if has_waiting else ()
    merged: dict[tuple[str, str, str], TaskWarning] = {}
    for warning in warnings:
        first = merged.get(key := (warning.code, warning.task, warning.queue))
        merged[key] = first._replace(calls=first.calls + warning.calls) if first else warning
    return list(merged.values())


def warnings_about(
    using: str, message: MessageStatus, workers: Sequence[WorkerRecord]
) -> Mapping[str, str]:
    """Return the texts of the warnings about one message, by code."""
    if holder := next((worker for worker in workers if message.id in worker.timed_out), None):
        return {TIMED_OUT: timed_out_text(holder)}
    if message.state not in UNFINISHED or not extension_for(message.content_type):
        return {}
    if message.state == State.LOCKED:
        rows = calls_store(connections[using]).longest_running(now=timing.now_ms(), id=message.id)
        running = [row for row in rows if row.id == message.id]
        return {warning.code: warning.text for warning in _long_running(using, running)}
    of_run = workflow_hooks().warnings(using, message.id) if message.has_workflow_role else ()
    texts = {warning.code: warning.text for warning in of_run}
    task = message.subject or ""
    refusal = _refusal(task, workers) if message.uncounted_retries else ""
    if text := _absence(task, message.content_type) or refusal:
        texts[UNKNOWN_TASK] = text
    return texts


def _timed_out(using: str, workers: Sequence[WorkerRecord]) -> Iterator[TaskWarning]:
    messages = get_model("Message").unscoped.using(using)
    for worker in (worker for worker in workers if worker.timed_out):
        rows = messages.filter(pk__in=worker.timed_out).order_by("pk")
        for id, queue, task, kind in rows.values_list("pk", "queue", "subject", "content_type"):
            name = task if extension_for(kind) else ""
            yield TaskWarning(TIMED_OUT, id, queue, name or "", timed_out_text(worker))


def timed_out_text(worker: WorkerRecord) -> str:
    return _(
        "has timed out, but its code is blocked on worker %(worker)s; it ends when the blocking "
        "call returns, or when its process has finished its other work"
    ) % {"worker": worker.worker}


def _long_running(using: str, running: Iterable[RunningMessage]) -> Iterator[TaskWarning]:
    """Workflows are left out, because only the last delivery of a run is timed."""
    now = timing.now_ms()
    calls = [c for c in running if c.task and not c.is_run and now - c.locked_at > LONGER_BY_MS]
    tasks = {(call.task, call.queue) for call in calls}
    counted = counted_runs(using, lambda task, queue: (task, queue) in tasks) if calls else {}
    for call in sorted(calls, key=lambda call: call.active_at):
        task, ran_ms = call.task or "", now - call.locked_at
        usual = usual_run(counted.get((task, call.queue), Totals()))
        if usual and ran_ms > usual.limit_ms:
            text = _("has been running for %(time)s, but usually takes %(usual)s") % {
                "time": format_duration(ran_ms),
                "usual": format_estimate(usual.median_ms),
            }
            yield TaskWarning(LONG_RUNNING, call.id, call.queue, task, text)


class UsualRun(NamedTuple):
    """The run times of a task. A call that runs for longer than `limit_ms` may be stuck."""

    median_ms: int
    limit_ms: int
    max_ms: int


def usual_run(totals: Totals) -> UsualRun | None:
    """Return the run times of a task or a queue, or None if it has not succeeded often enough."""
    times = percentiles(totals.run.classes)
    if times is None or totals.by_outcome["completed"] < MIN_RUNS:
        return None
    usual_ms = times.p95_ms if totals.run.number >= MIN_RUNS_FOR_P95 else times.median_ms
    limit_ms = usual_ms * LONGER_BY_FACTOR + LONGER_BY_MS
    return UsualRun(times.median_ms, limit_ms, max_ms=middle_of_class(totals.run.longest_class + 1))


def _unknown_tasks(using: str, workers: Sequence[WorkerRecord]) -> Iterator[TaskWarning]:
    """A worker postpones such a call by at most five minutes, so it is among the first due."""
    for group in call_groups(using, [State.SCHEDULED, State.DEFERRED], limit=MAX_CHECKED):
        if (task := group.task) is None:
            continue
        if text := _absence(task, group.content_type):
            yield TaskWarning(UNKNOWN_TASK, group.first, group.queue, task, text, group.messages)
        elif (id := group.first_postponed) and (text := _refusal(task, workers)):
            yield TaskWarning(UNKNOWN_TASK, id, group.queue, task, text, group.postponed)


def _absence(task: str, content_type: str | None) -> str:
    extension = extension_for(content_type)
    if extension and extension.lacks_task(task):
        return _("cannot run, because the code does not define %(task)s") % {"task": task}
    return ""


def _refusal(task: str, workers: Iterable[WorkerRecord]) -> str:
    text = _("was postponed, because worker %(worker)s lacks %(task)s or has another version of it")
    names = (worker.worker for worker in workers if task in worker.unknown_tasks)
    return next((text % {"worker": name, "task": task} for name in names), "")


class Stack(NamedTuple):
    """The frames of a running handler, and the time of the sample in epoch milliseconds."""

    text: str
    sampled_at: int


def stack_of(using: str, worker: str | None, lease_fingerprint: str | None) -> Stack | None:
    """Return the last stack that the worker has stored for this lease, if any. Reads only."""
    if not (worker and lease_fingerprint):
        return None
    match parse_object(statistics_store(connections[using]).stacks(worker)):
        case {"sampled_at": int(at), "stacks": dict(stacks)}:
            for text, leases in stacks.items():
                if isinstance(leases, list) and lease_fingerprint in leases:
                    return Stack(text, at)
    return None
