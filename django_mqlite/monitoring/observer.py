"""Count the deliveries of a worker, and store the counts with its heartbeats."""

import json
import os
import time
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from dataclasses import replace
from datetime import datetime
from functools import lru_cache
from typing import TYPE_CHECKING

from django.db import connections
from django.db.backends.base.base import BaseDatabaseWrapper

from .. import timing
from ..exceptions import HandlersNotImported
from ..extensions.observer import Children, Observer, Stacks, Write
from ..extensions.tasks import extension_for
from ..handlers.periodic import import_errors
from ..handlers.retries import LONGEST_POSTPONEMENT_MS
from ..logs import filter_worker_logs
from ..message.task_properties import has_workflow_role
from ..queue.workers import parse_worker
from ..store.base.rows import Released
from ..timing import epoch_ms
from ..types import Counters, Death, Outcome, Rejection, State, WorkerRecord
from ..utils.error_text import DEATHS, stored_failures
from ..utils.process_identity import resident_memory
from .alerts import Alerts
from .alerts.failure_mails import FailureMails
from .alerts.outage import OutageAlert
from .inspection.shown_calls import is_call
from .statistics.deaths import has_worked, record_dead_worker, record_deaths, record_lost_runs
from .statistics.delivery_stats import DeliveryCounter, keep_counters, negated, parse_counters
from .statistics.task_counter import TaskCounter
from .store.health import health_store
from .store.statistics import statistics_store

if TYPE_CHECKING:
    from ..models import Message

MEMORY_INTERVAL = 1.0
"""Seconds between two checks of a busy worker's memory."""

MEMORY_GROWTH = 1.5
"""If the memory grows by this factor, the registration is written at once. If the system then kills
the process for lack of memory, the report of its death shows a recent figure."""

MAX_UNKNOWN_TASKS = 50

COUNT_BATCH = 128
"""Deliveries that are added to the counts together, which is faster than one by one."""

type TaskMessage = tuple[str | None, int]
"""The subject and the sequence number of a task's message."""

_epoch_ms = lru_cache(epoch_ms)  # the messages of a batch share most of their times


class WorkerMonitor(Observer):
    def __init__(self, using: str) -> None:
        self.suspects_outage = True  # the previous worker may have announced one
        self._using = using
        self._import_errors: tuple[str, ...] = ()
        self._alerts: Alerts | None = None
        self._failure_mails = FailureMails(using)
        self._children: Children | None = None
        self._deaths: list[Death] = []
        self._next_check = 0.0
        self._written_memory = 0
        self._has_new_unknown_task = False
        self._unknown_tasks: dict[str, int] = {}
        """The time of the last postponement of each task."""
        self._succeeded_at: dict[str, int] = {}
        self._retry_errors: dict[str, str] = {}
        self._counter = DeliveryCounter()
        self._written: Counters = {}
        self._tasks = TaskCounter()
        self._ended: list[tuple[str, str, datetime | None, int, int, TaskMessage | None]] = []

    def worker_started(self, worker: str, children: Children | None, *, is_burst: bool) -> None:
        self._import_errors, self._children = _import_errors(), children
        self._alerts = None if is_burst else Alerts(self._using, worker)
        filter_worker_logs(self._using)

    def delivery_ended(
        self, message: Message, ended_ms: int | None = None, outcome: Outcome | None = None
    ) -> None:
        """Count a finished delivery by the state of its message, and the times that it took.

        The run ends with the handler, so that a wait for the database does not make it look slow.
        """
        ending = message.delivery.ending
        if ending.is_suspended:  # it leaves no other sign that its queue is moving
            self._succeeded_at[message.queue] = ended_ms or timing.now_ms()
            return
        if message.state == State.DEAD_LETTERED and (
            _is_cancelled_run(message, outcome) or _only_reports_death(message, outcome)
        ):
            self._counter.add_outcome(message.queue, message.state)
            return
        task = (message.subject, message.id) if extension_for(message.content_type) else None
        now = ended_ms or timing.now_ms()
        state = message.state
        if ending.retry_cause is not None:
            state = State.SCHEDULED
            self._retry_errors[message.subject or ""] = ending.retry_cause
        started_ms = _epoch_ms(message.claimed_at) + message.delivery.claim.queued_ms
        due_at = message.visible_at
        if due_at and message.enqueued_at:
            due_at = max(due_at, message.enqueued_at)  # the caller may have chosen a past time
        self._ended.append((message.queue, state, due_at, started_ms, now, task))
        if len(self._ended) >= COUNT_BATCH:
            self._add_ended()

    def unknown_task_postponed(self, message: Message) -> None:
        """Report the task of a call that this code cannot run, with an early heartbeat."""
        task = message.subject or ""
        if task not in self._unknown_tasks:
            if not is_call(message) or len(self._unknown_tasks) >= MAX_UNKNOWN_TASKS:
                return
            self._has_new_unknown_task = True
        self._unknown_tasks[task] = timing.now_ms()

    def _add_ended(self) -> None:
        for queue, state, due_at, started_ms, now, task in self._ended:
            waited_ms = started_ms - _epoch_ms(due_at) if due_at else 0
            ran_ms = now - started_ms
            self._counter.add(queue, state, waited_ms=waited_ms, ran_ms=ran_ms, now=now)
            if state == "completed":
                self._succeeded_at[queue] = now
            if task:
                self._tasks.add(task[0] or "", queue, (now, task[1], state, waited_ms, ran_ms))
        self._ended.clear()

    def _recent(self) -> Counters:
        self._add_ended()
        return self._counter.recent(now=timing.now_ms())

    def needs_heartbeat(self, *, is_busy: bool = False, is_last: bool = False) -> bool:
        """Return True for a new unknown task, a child's death, or memory that has grown much."""
        has_deaths = self._take_deaths()
        if is_last:
            return bool(self._recent() or self._deaths)
        has_unknown_task, self._has_new_unknown_task = self._has_new_unknown_task, False
        if has_deaths or (is_busy and time.monotonic() >= self._next_check):
            self._next_check = time.monotonic() + MEMORY_INTERVAL
            if has_deaths or self._memory() > self._written_memory * MEMORY_GROWTH:
                return True
        return has_unknown_task

    def _take_deaths(self) -> bool:
        known = len(self._deaths)
        while self._children and self._children.deaths:
            self._deaths.append(self._children.deaths.popleft())
        return len(self._deaths) > known

    def _memory(self) -> int:
        own = resident_memory(os.getpid())
        return max(own, self._children.memory) if self._children else own

    @contextmanager
    def heartbeat(
        self, record: WorkerRecord, stacks: Stacks, *, is_last: bool
    ) -> Iterator[tuple[WorkerRecord, Write]]:
        sampled_at = timing.now_ms()  # the write may have to wait
        # Forget the tasks that have not been postponed for a while. A call that still existed would
        # have been delivered again by now.
        since = sampled_at - 2 * LONGEST_POSTPONEMENT_MS
        self._unknown_tasks = {task: at for task, at in self._unknown_tasks.items() if at > since}
        deliveries, self._written_memory = self._recent(), self._memory()
        record = replace(
            record,
            memory=self._written_memory,
            unknown_tasks=tuple(self._unknown_tasks),
            import_errors=self._import_errors,
            alerts=self._alerts is not None,
            succeeded_at=self._succeeded_at,
            retry_errors=self._retry_errors,
        )

        def write(connection: BaseDatabaseWrapper, now: int) -> None:
            store = statistics_store(connection)
            # If the worker was taken for dead, its counts were added to those of unregistered
            # workers. Subtract them there, or they would count twice.
            if self._written and not store.take_counters(record.worker):
                keep_counters(connection, negated(self._written), now=now)
            if deliveries:  # in a row of their own: they are long, and the record is read often
                store.write_counters(record.worker, json.dumps(deliveries), now=now)
            if stacks:
                document = json.dumps({"sampled_at": sampled_at, "stacks": stacks})
                store.write_stacks(record.worker, document, now=now)
            if self._tasks:
                self._tasks.write(connection, now=now, is_last=is_last)

        yield record, write
        self._written = deliveries
        if self._deaths:
            record_deaths(self._using, self._deaths)
            self._deaths = []

    def poll(self) -> None:
        if self._alerts and time.monotonic() >= self._alerts.due_at:
            self.suspects_outage = True  # a check that fails counts as one
            self._alerts.poll()
        if time.monotonic() >= self._failure_mails.due_at:
            self._failure_mails.poll()

    def database_failed(self, error: Exception, *, seconds: float) -> None:
        self.suspects_outage = True
        if self._alerts:
            self._alerts.database_failed(error, seconds=seconds)

    def database_worked(self) -> None:
        self.suspects_outage = False
        if self._alerts:
            self._alerts.database_worked()

    def start_failed(self, error: Exception) -> None:
        with closing(OutageAlert(self._using)) as outage:
            outage.record_failed_start(error)

    def worker_stopped(self, *, has_database: bool) -> None:
        if self._alerts:
            self._alerts.close()
        if has_database:  # otherwise, the next worker mails the failures
            self._failure_mails.close()

    def worker_removed(
        self, worker: str, row: tuple[str, int] | None, *, died: bool, now: int
    ) -> None:
        """Record how the worker has ended, and keep its counts for the queues that still exist."""
        connection = connections[self._using]
        text = statistics_store(connection).take_counters(worker)
        statistics_store(connection).delete_stacks(worker)
        if row and died:
            record_dead_worker(connection, worker, row, now=now)
        elif row and (record := parse_worker(worker, *row)):
            queues = record.queues if has_worked(record) else ()
            health_store(connection).write_stop(queues, now=now)
        if counters := parse_counters(text):
            keep_counters(connection, counters, now=now)

    def last_stop(self) -> int:
        return health_store(connections[self._using]).last_stop()

    def runs_lost(self, released: Sequence[Released]) -> None:
        record_lost_runs(self._using, released)


def _is_cancelled_run(message: Message, outcome: Outcome | None) -> bool:
    is_cancelled = isinstance(outcome, Rejection) and outcome.reason == "Cancelled"
    return is_cancelled and has_workflow_role(message)


def _only_reports_death(message: Message, outcome: Outcome | None) -> bool:
    """Return True if this delivery only dead-lettered a Celery task whose worker had died.

    That death has been counted as a failed run of the task, which must not be counted twice.
    """
    if not (isinstance(outcome, Rejection) and outcome.reason == "WorkerLost"):
        return False
    return any(failure.get("class") in DEATHS for failure in stored_failures(message.errors))


def _import_errors() -> tuple[str, ...]:
    try:
        return tuple(import_errors()[:MAX_UNKNOWN_TASKS])
    except HandlersNotImported as error:  # only a standalone reaper starts despite this error
        return (str(error),)
