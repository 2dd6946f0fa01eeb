"""The reaper: dispatches recurring schedules and runs the sweeps, when they are due."""

import math
import time
from collections import deque
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial

from django.db import Error, connections

from ... import timing
from ...conf import get_settings
from ...extensions import TickDispatcher, features, optional_apps
from ...queue.limits.pauses import end_pauses
from ...queue.limits.turns import admit_dirty_keys
from ...queue.upkeep.dead_letter_limits import Retention
from ...queue.upkeep.next_events import SweepWindow, next_event_in, next_events_in
from ...queue.upkeep.retention import prune_completed, prune_dead_letters, prune_records
from ...queue.upkeep.sweeps import (
    Keep,
    activate_due,
    expire,
    has_leftovers,
    release_expired_leases,
    repair_groups,
)
from ...queue.workers import registered_workers
from ...store.base.rows import NextEvents, OrderingGroup
from ...transactions import service_connection, yield_to_other_writers
from ...types import WorkerRecord
from ...utils.engines import engine_of
from ...utils.foreign_code import get_logger
from ..database_errors import DatabaseErrors
from ..options import WorkerOptions
from ..preload import preload
from ..shutdown import Shutdown
from .checkpoints import Checkpoints
from .database_check import DatabaseCheck
from .late_leases import LateLeases
from .registry import WorkerEntry, may_be_dead, release_dead_workers
from .watchdogs import watched

BATCH = 250
"""Maximum rows of a batch, so that no other writer waits long."""

type Sweep = Callable[..., int]

IDLE_AFTER = 17.0
"""Seconds without activity until checks are postponed. Each of them runs once in that time."""

IDLE_INTERVAL = 60.0
"""Seconds between the routine checks of an idle worker, unless HEALTH_MAX_AGE is lower."""

LEAD_TIME = 2.0
"""Seconds before a scheduled event at which the checks resume, so that they do not delay it."""


def batch_size(using: str) -> int:
    return math.ceil(BATCH / engine_of(connections[using]).query_cost)


def core_sweeps(keep: Keep | None = None) -> Mapping[str, Sweep]:
    """Return the sweeps that messages wait for; they run as soon as they are due."""
    return {
        "leases released": partial(release_expired_leases, keep=keep),
        "schedules activated": activate_due,
        "messages expired": expire,
        "pauses ended": end_pauses,
    }


def urgent_sweeps(keep: Keep | None = None) -> Mapping[str, Sweep]:
    """Return core_sweeps() and the sweeps of the optional apps."""
    return {
        **core_sweeps(keep),
        **{f"rows of {label} checked": app.sweep for label, app in optional_apps().items()},
    }


def housekeeping(retention: Retention) -> Mapping[str, Sweep]:
    """Return the sweeps that free space; they run every HOUSEKEEPING_INTERVAL."""
    return {
        "completed messages pruned": prune_completed,
        "dead letters pruned": partial(prune_dead_letters, retention=retention),
        "records pruned": prune_records,
        "match counts merged": features.merge_match_counts,
        "limit keys checked": admit_dirty_keys,
    }


def run_round(sweeps: Mapping[str, Sweep], using: str) -> dict[str, int]:
    """Run one batch of each sweep; return the row counts."""
    return {name: sweep(using, limit=batch_size(using)) for name, sweep in sweeps.items()}


def run_all(using: str) -> dict[str, int]:
    """Run all sweeps until nothing is due; return the row count of each."""
    retention, late = Retention(), LateLeases(using)
    sweeps = {**urgent_sweeps(late.keep), **housekeeping(retention)}
    total = dict.fromkeys(sweeps, 0)
    started = timing.now_ms()
    while True:
        with yield_to_other_writers(using):
            counts = run_round(sweeps, using)
        total = {name: total[name] + count for name, count in counts.items()}
        if late.is_waiting:
            total["leases released"] += release_dead_workers(using)
            time.sleep(IN_USE_PAUSE)
        elif not _has_more(using, retention, swept=max(counts.values()), started=started):
            return total


def _has_more(using: str, retention: Retention, *, swept: int, started: int) -> bool:
    """Return whether a batch of `swept` rows has left work that was due at `started`."""
    is_full = swept >= batch_size(using)
    return is_full or retention.is_unfinished or has_leftovers(using, due_at=started)


logger = get_logger("django_mqlite.worker")

MAX_POLL_INTERVAL = 1.0
"""Maximum seconds until a clock change or a dead worker on this machine is noticed."""

WORKER_CHECK_INTERVAL = 0.3
"""Minimum seconds between two checks for dead workers."""

HOUSEKEEPING_INTERVAL = 10.0
"""Seconds between two rounds of housekeeping()."""

BATCH_PAUSE = 0.005
"""Seconds between two batches, about the duration of one, so that other writers get a turn."""

BATCHES_APART = 10
"""The pause between two batches, as a multiple of their duration, while an old transaction keeps
PostgreSQL from removing dead rows. Batches are slow then, because they read all those rows."""

SLOW_BATCH = 0.05
"""A housekeeping batch that takes this many seconds or more is followed by an equal pause."""

IN_USE_PAUSE = 0.1
"""Seconds until a sweep retries due messages that another transaction has locked."""

STANDALONE_POLL_INTERVAL = 0.1
"""Maximum seconds until a standalone reaper, which has no notifier, notices a new schedule."""


class Reaper:
    """Run sweeps when they are due. Several reapers may run at once without repeating any work."""

    def __init__(self, using: str, dispatcher: TickDispatcher | None = None) -> None:
        self.is_dispatching = False
        """True if the last poll has dispatched a batch of schedules, so that more may be due."""
        self.may_have_messages = True
        """False if the last poll has shown that no message is claimable."""
        self.checkpoints = Checkpoints(using)
        self.idleness = Idleness()
        self.late_leases = LateLeases(using)
        self.query_cost = engine_of(connections[using]).query_cost
        self._using = using
        self._dispatcher = dispatcher
        self._retention = Retention()
        self._apps = tuple(optional_apps().values())
        self._window = SweepWindow(tuple(app.sweep_probe for app in self._apps))
        self._urgent = deque(core_sweeps(self.late_leases.keep).values())
        self._housekeeping = deque(housekeeping(self._retention).values())
        self._housekeeping_at = 0.0
        self._round_started = 0
        self._check_workers_at = 0.0
        self._workers: list[WorkerRecord] = []
        self._workers_digest: str | None = None
        self._repair_at = 0.0
        self._repaired_to = OrderingGroup()

    def poll(self) -> float:
        """Dispatch and sweep one batch of what is due; return the seconds to wait.

        While idle, it only reads: on PostgreSQL, with one statement.
        """
        dispatcher = self._dispatcher
        until_tick = dispatcher.poll() if dispatcher and dispatcher.needs_polls else None
        until_sweep, until_created = next_events_in(self._using, self._window)
        if time.monotonic() >= self._check_workers_at and self._check_workers():
            until_sweep, until_created = next_events_in(self._using, self._window)
        events = self._window.events
        waits = [wait for wait in (until_sweep, until_tick, until_created) if wait is not None]
        self.idleness.record_search(events, min(waits, default=math.inf))
        self.may_have_messages = events.may_have_work or 0 in (until_sweep, until_created)
        seconds = min(self._sweep(until_sweep), math.inf if until_tick is None else until_tick)
        self.is_dispatching = False
        if dispatcher and until_created is not None:
            seconds = min(seconds, until_created or self._dispatch_created(dispatcher))
        if self.may_have_messages and time.monotonic() >= self._repair_at:
            self._repair_groups()
        if self.may_have_messages and self._apps:
            seconds = min(seconds, self._sweep_apps())
        self.late_leases.record_availability()
        return seconds

    def _sweep_apps(self) -> float:
        """Sweep a batch of each optional app; return the seconds to wait."""
        batch = batch_size(self._using)
        swept = sum(app.sweep(self._using, limit=batch) for app in self._apps)
        return BATCH_PAUSE if swept >= batch else math.inf

    def _repair_groups(self) -> None:
        started = time.monotonic()
        self._repair_at = started + MAX_POLL_INTERVAL * self.query_cost  # also after an error
        self._repaired_to = repair_groups(self._using, self._repaired_to)
        if self._window.since:
            self._repair_at += (time.monotonic() - started) * BATCHES_APART

    def _dispatch_created(self, dispatcher: TickDispatcher) -> float:
        """Dispatch a batch of due schedules created at run time; return the seconds to wait."""
        started = time.monotonic()
        self.is_dispatching = dispatcher.dispatch_created(timing.now_ms())
        if not self.is_dispatching:
            return IN_USE_PAUSE
        return max(BATCH_PAUSE, min((time.monotonic() - started) / 2, IN_USE_PAUSE))

    def _sweep(self, wait: float | None) -> float:
        if wait == 0:
            swept = self._run_batch(self._urgent, since=self._window.since)
            if swept >= batch_size(self._using):
                return BATCH_PAUSE
            wait = next_event_in(self._using, self._window)
            if wait == 0 and swept == 0:
                wait = IN_USE_PAUSE
        else:
            self.late_leases.is_waiting = False
        may_keep_house = self._round_started or not self.idleness.postpones_checks
        if may_keep_house and time.monotonic() >= self._housekeeping_at:
            self._housekeeping_at = self._keep_house()
        until_batch = self._housekeeping_at - time.monotonic() if self._round_started else math.inf
        until_event = math.inf if wait is None else wait or BATCH_PAUSE
        return min(max(until_batch, BATCH_PAUSE), until_event, MAX_POLL_INTERVAL * self.query_cost)

    def _keep_house(self) -> float:
        """Run a housekeeping batch; return the monotonic time at which the next is due."""
        started = time.monotonic()
        self._round_started = self._round_started or timing.now_ms()
        swept = self._run_batch(self._housekeeping)
        # An expired lease in its grace period counts as unfinished work. Ignore it, or housekeeping
        # would run batch after batch until the grace period ends.
        due_at = 0 if self.late_leases.is_waiting else self._round_started
        if not _has_more(self._using, self._retention, swept=swept, started=due_at):
            self._round_started = 0
            return time.monotonic() + HOUSEKEEPING_INTERVAL * self.query_cost
        seconds = time.monotonic() - started
        # An old transaction keeps PostgreSQL from removing the deleted rows, so each batch reads
        # those of all earlier ones.
        if self._window.since:
            return started + seconds * BATCHES_APART
        return started + 2 * seconds if seconds >= SLOW_BATCH else started

    def _run_batch(self, sweeps: deque[Sweep], **options: int) -> int:
        """Run the sweeps until they have changed BATCH rows together; return the number of rows.

        The next batch starts with the following sweep, so that none starves.
        """
        swept, batch = 0, batch_size(self._using)
        for sweep in list(sweeps):
            if swept < batch:
                sweeps.rotate(-1)
                swept += sweep(self._using, limit=batch - swept, **options)
        return swept

    def _check_workers(self) -> int:
        """Release the leases of dead workers; return the number of messages.

        The register is read only if it may have a dead worker.
        """
        now, digest = time.monotonic(), self._window.events.workers
        if digest is None or digest != self._workers_digest or any(map(may_be_dead, self._workers)):
            self._workers, self._workers_digest = registered_workers(self._using), digest
        self._check_workers_at = now + WORKER_CHECK_INTERVAL * self.query_cost
        return release_dead_workers(self._using) if any(map(may_be_dead, self._workers)) else 0

    def run(self, shutdown: Shutdown) -> None:
        """Reap in a separate process until shutdown is requested.

        The process is registered like a worker without queues, so that operators can see it.
        """
        preload()
        entry = WorkerEntry(WorkerOptions(using=self._using, queues=(), threads=0))
        errors = DatabaseErrors(self._using, entry.observer)
        check = DatabaseCheck(self._using, shutdown)
        with watched(self._using, shutdown), service_connection(self._using):
            logger.info("the reaper has started on database %r", self._using)
            try:
                while not shutdown.wait(self._poll_registered(errors, check, entry)):
                    pass
            finally:
                with suppress(Error):  # stale entries are recognized by their age
                    entry.remove()
        logger.info("the reaper has stopped")

    def _poll_registered(
        self, errors: DatabaseErrors, check: DatabaseCheck, entry: WorkerEntry
    ) -> float:
        errors.start_poll()
        try:
            if check.finds_copy():
                return 0
            if entry.refresh(in_flight=0):
                errors.record_write()
            seconds = self.poll()
            self.checkpoints.poll()
        except Error as error:
            check.run_soon()
            entry.record_error(error)
            return errors.failed(error)
        errors.cleared()
        return min(seconds, STANDALONE_POLL_INTERVAL * self.query_cost)


class Idleness:
    """The activity that one reaper has seen. On SQLite, it never postpones anything.

    An idle worker on PostgreSQL postpones the housekeeping, the health check and the check for a
    copied database. No task waits for them, and they rarely find anything new while it is idle.
    """

    def __init__(self) -> None:
        self.postpones_checks = False
        self._events: NextEvents | None = None
        self._idle_from = self._check_at = 0.0

    def record_activity(self) -> None:
        self.postpones_checks = False
        self._idle_from = time.monotonic() + IDLE_AFTER

    def record_search(self, events: NextEvents, until_event: float) -> None:
        """Decide until the next search, given the seconds until the first scheduled event."""
        known, self._events = self._events, events._replace(took_ms=0)
        if events.may_have_work or until_event < LEAD_TIME or self._events != known:
            self.record_activity()
        now = time.monotonic()
        self.postpones_checks = self._idle_from <= now < self._check_at
        if not self.postpones_checks:
            self._check_at = now + min(IDLE_INTERVAL, get_settings().health_max_age_ms / 1_000)
