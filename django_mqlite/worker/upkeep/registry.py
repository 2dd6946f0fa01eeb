"""The worker's registration, and cleanup after workers that died.

Registrations are for monitoring and faster recovery; correctness depends on leases alone.
"""

import time
from collections.abc import Callable
from dataclasses import replace

from ... import timing
from ...extensions import features
from ...extensions.observer import Children, Stacks
from ...models import Message
from ...queue.support.batches import BATCH
from ...queue.upkeep.sweeps import release_worker
from ...queue.workers import (
    identity_of,
    is_live,
    register,
    registered_workers,
    unregister,
    within_max_age,
)
from ...transactions.notifier import database_path
from ...types import State, WorkerRecord
from ...utils.process_identity import this_process
from ..database_errors import concerns_some_rows
from ..options import WorkerOptions
from ..subprocesses import kill, marked_by

WRITE_INTERVAL = 15.0
"""Seconds between two writes of a worker's registration."""

RETRY_INTERVAL = 2.0
"""The shorter interval after a database error."""

RECEIVERS_INTERVAL = 1.0
"""Seconds between two samples of the slots in which receivers run."""


class WorkerEntry:
    """The registration of this worker, which its heartbeats keep alive."""

    def __init__(self, options: WorkerOptions, children: Children | None = None) -> None:
        self.observer = features.new_observer(options.using)
        self.observer.worker_started(options.name, children, is_burst=options.burst)
        self._options = options
        self._process = this_process()
        self._started_at = self._written_at = timing.now_ms()
        self._next_write, self._is_stopping = 0.0, False
        self._timed_out: tuple[int, ...] = ()
        self._next_sample, self._sampled, self._receivers = 0.0, set[int](), 0

    def set_stopping(self, is_stopping: bool) -> None:
        """Register whether the worker is stopping at the next refresh()."""
        self._next_write, self._is_stopping = 0.0, is_stopping

    def set_timed_out(self, ids: tuple[int, ...]) -> None:
        """Register the messages whose code overruns its timeout at the next refresh()."""
        if ids != self._timed_out:
            self._next_write, self._timed_out = 0.0, ids

    def set_queues(self, queues: tuple[str, ...]) -> None:
        """Register the worker for these queues at the next refresh()."""
        self._options = replace(self._options, queues=queues)
        self._next_write = 0.0

    def record_error(self, error: Exception) -> None:
        """Bring the next heartbeat forward, because it shows whether an outage has ended."""
        if not concerns_some_rows(error):  # waiting for a locked row would only delay the work
            self._next_write = min(self._next_write, time.monotonic() + RETRY_INTERVAL)

    def count_receivers(self, sample: Callable[[], list[Message]]) -> None:
        """Register the slots of slow receivers at the next refresh(): no lease shows them."""
        if (now := time.monotonic()) < self._next_sample:
            return
        ids = {message.pk for message in sample() if message.state != State.LOCKED}
        if (count := len(ids & self._sampled)) != self._receivers:
            self._receivers, self._next_write = count, 0.0
        self._sampled, self._next_sample = ids, now + RECEIVERS_INTERVAL

    def refresh(
        self, *, in_flight: int, stacks: Callable[[], Stacks] = dict, with_checks: bool = True
    ) -> bool:
        """Write a heartbeat if one is due or the observer requests one; return whether it has."""
        is_requested = self.observer.needs_heartbeat(is_busy=in_flight > 0)
        # With a heartbeat in the future, the worker looks dead.
        is_set_back = self._written_at > timing.now_ms() + timing.CLOCK_TOLERANCE_MS
        if is_due := is_requested or is_set_back or time.monotonic() >= self._next_write:
            self._next_write = time.monotonic() + within_max_age(WRITE_INTERVAL)
            self._write(in_flight, stacks())
        if with_checks:
            self.observer.poll()
        return is_due

    def _write(self, in_flight: int, stacks: Stacks, *, is_last: bool = False) -> None:
        self._written_at = timing.now_ms()
        # With a start in the future, the worker would overrule the code of later deployments.
        self._started_at = min(self._started_at, self._written_at)
        options, process = self._options, self._process
        slots = options.threads * options.processes
        record = WorkerRecord(
            worker=options.name,
            host=process.host,
            boot_id=process.boot_id,
            pid_namespace=process.pid_namespace,
            pid=process.pid,
            process_started_at=process.started_at,
            queues=options.queues,
            slots=slots,
            prefetch=options.prefetch,
            queue_slots={q: n * options.processes for q, n in options.queue_threads.items()},
            in_flight=min(in_flight, slots),  # a slot may just have passed to another message
            started_at=self._started_at,
            reaps=options.reaper,
            is_stopping=self._is_stopping,
            receivers=min(self._receivers, slots),
            timed_out=self._timed_out,
        )
        with self.observer.heartbeat(record, stacks, is_last=is_last) as (full_record, write):
            register(options.using, full_record, write)

    def remove(self) -> None:
        """Delete the registration, after a last heartbeat if the observer needs one."""
        has_database = False
        try:
            if self.observer.needs_heartbeat(is_last=True):
                self._write(0, {}, is_last=True)
            unregister(self._options.using, self._options.name)
            has_database = True
        finally:
            self.observer.worker_stopped(has_database=has_database)


def may_be_dead(record: WorkerRecord) -> bool:
    """Return whether the worker's process has ended, or this copy of its record is too old."""
    is_dead = identity_of(record).is_dead(seen_at=record.seen_at)
    return is_dead or not is_live(record, now=timing.now_ms())


def release_dead_workers(using: str) -> int:
    """Release the leases of dead workers on this machine; return the number of messages.

    A process is identified by boot, pid namespace, pid and start time. A reused pid, a process in
    another container and a machine with the same name are therefore never mistaken for a worker.
    Only a database file proves that a worker of an earlier boot ran on this machine.
    For workers elsewhere, only stale registrations are deleted; their leases expire.
    Monitoring reports the workers that are removed here for an hour.
    """
    released_count, now, is_file = 0, timing.now_ms(), database_path(using) is not None
    for record in registered_workers(using):
        identity = identity_of(record)
        if (identity.is_here or is_file) and identity.is_dead(seen_at=record.seen_at):
            kill(marked_by(record.worker))
            released_count += release_all(using, record.worker, "its worker process is dead")
            leases = Message.unscoped.using(using).filter(
                state=State.LOCKED, locked_by=record.worker
            )
            if not leases.exists():  # the release skips rows in use, so the next check tries again
                unregister(using, record.worker, died=True)
        elif not (identity.is_here or is_live(record, now=now)):
            unregister(using, record.worker, died=True)
    return released_count


def release_all(using: str, worker: str, reason: str) -> int:
    """Release all leases of a worker that has ended; return the number of messages."""
    total = 0
    while count := release_worker(using, worker, reason=reason, limit=BATCH):
        total += count
    return total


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
