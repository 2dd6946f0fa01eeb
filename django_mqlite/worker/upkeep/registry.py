"""The worker's registration, and cleanup after workers that died.

Registrations are for monitoring and faster recovery; correctness depends on leases alone.
"""

import time
from collections import deque
from collections.abc import Callable
from dataclasses import replace
from datetime import datetime
from functools import lru_cache
from typing import Protocol

import psutil

from ... import timing
from ...exceptions import HandlersNotImported
from ...extensions.tasks import extension_for
from ...handlers.periodic import import_errors
from ...handlers.retries import LONGEST_POSTPONEMENT_MS
from ...models import Message
from ...timing import epoch_ms
from ...transactions.doorbell import database_path
from ...types import Death, Outcome, Rejection, State, Tallies, WorkerRecord
from ...utils.error_text import stored_failures
from ...verbs.inspection.shown_calls import is_call
from ...verbs.statistics.deaths import DEATHS, record_deaths
from ...verbs.statistics.delivery_stats import Tally
from ...verbs.statistics.task_counter import TaskCounter
from ...verbs.statistics.workers import is_live, register, registered_workers, unregister
from ...verbs.support.batches import BATCH
from ...verbs.upkeep.sweeps import release_worker
from ..options import WorkerOptions
from ..subprocesses import kill, marked_by
from .alerts import Alerts, within_max_age
from .identity import ProcessIdentity, this_process

WRITE_INTERVAL = 15.0
"""Seconds between two writes of a worker's registration."""

MEMORY_INTERVAL = 1.0
"""Seconds between two checks of a busy worker's memory."""

MEMORY_GROWTH = 1.5
"""If the memory grows by this factor, the registration is written at once. If the system then kills
the process for lack of memory, the report of its death shows a recent figure."""

MAX_UNKNOWN_TASKS = 50

TALLY_BATCH = 128
"""Deliveries that are added to the counts together, which is faster than one by one."""

TaskMessage = tuple[str | None, int]
"""The subject and the sequence number of a task's message."""

Stacks = Callable[[], dict[str, list[str]]]

_epoch_ms = lru_cache(epoch_ms)  # the messages of a batch share most of their times


def resident_memory(pid: int) -> int:
    """Return the resident bytes of a process; 0 if it has ended."""
    try:
        return int(psutil.Process(pid).memory_info().rss)
    except (psutil.Error, OSError):
        return 0


def _only_reports_death(message: Message, outcome: Outcome | None) -> bool:
    """Return True if this delivery only dead-lettered a Celery task whose worker had died.

    That death has been counted as a failed run of the task, which must not be counted twice.
    """
    if not (isinstance(outcome, Rejection) and outcome.reason == "WorkerLost"):
        return False
    return any(failure.get("class") in DEATHS for failure in stored_failures(message.errors))


class Children(Protocol):
    """The facts about a worker's children that their supervisor collects in its own thread."""

    deaths: deque[Death]
    """The deaths that the registration has not taken yet."""

    @property
    def memory(self) -> int:
        """The resident bytes of the largest child."""


class WorkerEntry:
    """The registration of this worker."""

    def __init__(self, options: WorkerOptions, children: Children | None = None) -> None:
        self._options = options
        self._import_errors = _import_errors()
        self.alerts = None if options.burst else Alerts(options.using, options.name)
        self._process = this_process()
        self._started_at = timing.now_ms()
        self._children = children
        self._deaths: list[Death] = []
        self._next_write = self._next_check = 0.0
        self._written_memory = 0
        self._unknown_tasks: dict[str, int] = {}
        """The time of the last postponement of each task."""
        self._succeeded_at: dict[str, int] = {}
        self._retry_errors: dict[str, str] = {}
        self._tally = Tally()
        self._written: Tallies = {}
        self._tasks = TaskCounter()
        self._ended: list[tuple[str, str, datetime | None, int, int, TaskMessage | None]] = []

    def set_queues(self, queues: tuple[str, ...]) -> None:
        """Register the worker for these queues at the next refresh()."""
        self._options = replace(self._options, queues=queues)
        self._next_write = 0.0

    def count(
        self, message: Message, ended_ms: int | None = None, outcome: Outcome | None = None
    ) -> None:
        """Count a finished delivery by the state of its message, and the times that it took.

        The run ends with the handler, so that a wait for the database does not make it look slow.
        """
        if message.delivery.is_suspended:
            return
        if message.state == State.DEAD_LETTERED and _only_reports_death(message, outcome):
            self._tally.add_outcome(message.queue, message.state)
            return
        task = (message.subject, message.id) if extension_for(message.content_type) else None
        now = ended_ms or timing.now_ms()
        state = message.state
        if message.delivery.has_retry:
            state = State.SCHEDULED
            self._retry_errors[message.subject or ""] = message.delivery.retry_error
        started_ms = _epoch_ms(message.claimed_at) + message.delivery.queued_ms
        self._ended.append((message.queue, state, message.visible_at, started_ms, now, task))
        if len(self._ended) >= TALLY_BATCH:
            self._add_ended()

    def add_unknown(self, message: Message) -> None:
        """Register the task of a call that this code cannot run, at the next refresh()."""
        task = message.subject or ""
        if task not in self._unknown_tasks:
            if not is_call(message) or len(self._unknown_tasks) >= MAX_UNKNOWN_TASKS:
                return
            self._next_write = 0.0
        self._unknown_tasks[task] = timing.now_ms()

    def _add_ended(self) -> None:
        for queue, state, due_at, started_ms, now, task in self._ended:
            waited_ms = started_ms - _epoch_ms(due_at) if due_at else 0
            ran_ms = now - started_ms
            self._tally.add(queue, state, waited_ms=waited_ms, ran_ms=ran_ms, now=now)
            if state == "completed":
                self._succeeded_at[queue] = now
            if task:
                self._tasks.add(task[0] or "", queue, (now, task[1], state, waited_ms, ran_ms))
        self._ended.clear()

    def _recent(self) -> Tallies:
        self._add_ended()
        return self._tally.recent(now=timing.now_ms())

    def refresh(self, *, in_flight: int, stacks: Stacks = dict) -> None:
        """Write the registration after each WRITE_INTERVAL, and check for problems when due."""
        has_deaths = self._children and self._children.deaths
        if has_deaths or (in_flight and time.monotonic() >= self._next_check):
            self._check_processes()
        if time.monotonic() >= self._next_write:
            self._next_write = time.monotonic() + within_max_age(WRITE_INTERVAL)
            self._write(in_flight, stacks)
        if self.alerts and time.monotonic() >= self.alerts.due_at:
            self.alerts.poll()

    def _check_processes(self) -> None:
        """Make a write due if a child has died, or if the memory has grown much."""
        self._next_check = time.monotonic() + MEMORY_INTERVAL
        if self._take_deaths() or self._memory() > self._written_memory * MEMORY_GROWTH:
            self._next_write = 0.0

    def _take_deaths(self) -> bool:
        known = len(self._deaths)
        while self._children and self._children.deaths:
            self._deaths.append(self._children.deaths.popleft())
        return len(self._deaths) > known

    def _memory(self) -> int:
        own = resident_memory(self._process.pid)
        return max(own, self._children.memory) if self._children else own

    def _write(self, in_flight: int, stacks: Stacks = dict, *, is_last: bool = False) -> None:
        options = self._options
        slots = options.threads * options.processes
        # Forget the tasks that have not been postponed for a while. A call that still existed would
        # have been delivered again by now.
        since = timing.now_ms() - 2 * LONGEST_POSTPONEMENT_MS
        self._unknown_tasks = {task: at for task, at in self._unknown_tasks.items() if at > since}
        deliveries, self._written_memory = self._recent(), self._memory()
        register(
            self._options.using,
            WorkerRecord(
                worker=self._options.name,
                host=self._process.host,
                boot_id=self._process.boot_id,
                pid_namespace=self._process.pid_namespace,
                pid=self._process.pid,
                process_started_at=self._process.started_at,
                queues=self._options.queues,
                slots=slots,
                prefetch=options.prefetch,
                queue_slots={q: n * options.processes for q, n in options.queue_threads.items()},
                in_flight=min(in_flight, slots),  # a slot may just have passed to another message
                memory=self._written_memory,
                started_at=self._started_at,
                reaps=self._options.reaper,
                unknown_tasks=tuple(self._unknown_tasks),
                import_errors=self._import_errors,
                alerts=self.alerts is not None,
                succeeded_at=self._succeeded_at,
                retry_errors=self._retry_errors,
            ),
            deliveries,
            previous=self._written,
            tasks=self._tasks,
            stacks=stacks(),
            is_last=is_last,
        )
        self._written = deliveries
        if self._deaths:
            record_deaths(options.using, self._deaths)
            self._deaths = []

    def remove(self) -> None:
        """Write the final counts, then delete the registration."""
        self._take_deaths()
        if self._recent() or self._deaths:
            self._write(in_flight=0, is_last=True)
        unregister(self._options.using, self._options.name)
        if self.alerts:
            self.alerts.close()


def _import_errors() -> tuple[str, ...]:
    try:
        return tuple(import_errors()[:MAX_UNKNOWN_TASKS])
    except HandlersNotImported as error:  # only a standalone reaper starts despite this error
        return (str(error),)


def release_dead_workers(using: str, is_due: Callable[[str], bool] = lambda worker: True) -> int:
    """Release the leases of dead workers on this machine; return the number of messages.

    A process is identified by boot, pid namespace, pid and start time. A reused pid, a process in
    another container and a machine with the same name are therefore never mistaken for a worker.
    Only a database file proves that a worker of an earlier boot ran on this machine.
    For workers elsewhere, only stale registrations are deleted; their leases expire. Up to version
    0.3, each child was a worker: it is left to its running supervisor unless `is_due` returns True
    for its name. Monitoring reports the workers that are removed here for an hour.
    """
    released_count, now, is_file = 0, timing.now_ms(), database_path(using) is not None
    for record in registered_workers(using):
        identity = identity_of(record)
        if (identity.is_here or is_file) and identity.is_dead(seen_at=record.seen_at):
            if identity.has_parent(record.supervisor_pid) and not is_due(record.worker):
                continue
            kill(marked_by(record.worker))
            released_count += release_all(using, record.worker, "its worker process is dead")
            leases = Message.objects.using(using).filter(
                state=State.LOCKED, locked_by=record.worker
            )
            if not leases.exists():  # the release skips rows in use, so the next check tries again
                unregister(using, record.worker, died=True)
        elif not (identity.is_here or is_live(record, now=now)):
            unregister(using, record.worker, died=True)
    return released_count


def running_workers(using: str) -> list[WorkerRecord]:
    """Return the workers whose process runs on this machine, and those elsewhere that are live."""
    now = timing.now_ms()
    return [
        record
        for record in registered_workers(using)
        if not (identity := identity_of(record)).is_dead(seen_at=record.seen_at)
        and (identity.is_here or is_live(record, now=now))
    ]


def release_all(using: str, worker: str, reason: str) -> int:
    """Release all leases of a worker that has ended; return the number of messages."""
    total = 0
    while count := release_worker(using, worker, reason=reason, limit=BATCH):
        total += count
    return total


def identity_of(record: WorkerRecord) -> ProcessIdentity:
    """Return the identity of the process that wrote the record."""
    return ProcessIdentity(
        host=record.host,
        boot_id=record.boot_id,
        pid_namespace=record.pid_namespace,
        pid=record.pid,
        started_at=record.process_started_at,
    )


def other_machine(using: str) -> WorkerRecord | None:
    """Return a live worker on another machine that uses the same file, or None.

    SQLite's locks do not work across machines. Machines are distinguished by the kernel's boot id,
    not by the host name, which changes with every container. A worker that ran on this machine
    before its last boot does not count as being on another machine. A database server may serve
    any number of machines.
    """
    if database_path(using) is None:
        return None
    now = timing.now_ms()
    for record in registered_workers(using):
        is_elsewhere = identity_of(record).is_on_other_machine(seen_at=record.seen_at)
        if is_elsewhere and is_live(record, now=now):
            return record
    return None
