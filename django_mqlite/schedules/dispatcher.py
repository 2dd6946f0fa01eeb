"""Decide when the ticks of recurring schedules are due; `ticks.py` enqueues them."""

import time
from collections.abc import Mapping
from contextlib import suppress
from functools import cache

from .. import timing
from ..conf import get_settings
from ..exceptions import HandlersNotImported
from ..extensions.tasks import get_known_tasks
from ..handlers.discovery import log_broken_modules
from ..handlers.periodic import all_schedules, may_lack_schedules
from ..queue.upkeep.next_events import next_events_in
from ..queue.workers import identity_of, running_workers
from ..recurrence import Schedule
from ..transactions import yield_to_other_writers
from ..types import WorkerRecord
from ..utils.foreign_code import get_logger
from ..utils.process_identity import this_process
from .records import ScheduleLocked, delete_expired_copies, stored_schedules, sync_schedules
from .runtime_ticks import Project, dispatch_batch
from .ticks import POSTPONED, dispatch_due

logger = get_logger("django_mqlite.worker")

CHECK_INTERVAL = 5.0
"""Seconds between two checks whether another process has replaced the records."""

SILENT_AFTER_MS = 40_000
"""A worker that has missed two heartbeats no longer decides which schedules apply. With the two
checks that follow, another takes over within a minute of its death."""

POSTPONE_FOR = 1.0
"""Seconds between two retries of ticks whose schedule another transaction has locked. All schedules
share this pause, because each retry blocks the worker for a moment."""


class Dispatcher:
    """Dispatch schedules. Several processes may do so at once: each tick is enqueued once.

    It keeps in memory when each declared schedule is due. If the processes have different
    schedules, the live one that was started last decides. `complete` is False if schedules may be
    missing, so that no record is deleted. It keeps nothing about schedules created at run time: the
    reaper reads when the first of them is due.
    """

    def __init__(
        self, using: str, schedules: Mapping[str, Schedule], *, complete: bool = True
    ) -> None:
        self.needs_polls = True
        self._using = using
        self._schedules = schedules
        self._complete = complete
        self._due: dict[str, int] = {}
        self._check_at: float | None = None
        self._checks_with_differences = 0
        self._postponed: dict[str, float] = {}
        self._logged_as_locked: set[str] = set()
        self._polled_at = 0
        self._project = Project(declared=schedules, known_tasks=cache(get_known_tasks))

    @classmethod
    def of_project(cls, using: str) -> Dispatcher:
        """Return a dispatcher for every schedule of the project.

        A standalone reaper releases leases even if the project's modules cannot be imported. Then
        it dispatches only the schedules of the settings.
        """
        try:
            log_broken_modules()
            return cls(using, all_schedules(), complete=not may_lack_schedules())
        except HandlersNotImported as error:
            logger.error("schedules of @periodic are not dispatched: %s", error)
            return cls(using, get_settings().schedules, complete=False)

    def poll(self) -> float | None:
        """Dispatch the due declared schedules; return the seconds until their next tick, or None.

        The first call also starts new schedules, and deletes the records of removed ones.
        """
        if self._check_at is None:
            self._start()
        elif self._due and timing.now_ms() < self._polled_at:  # the clock was set back
            self._due = stored_schedules(self._using).due_times(self._schedules)
        elif self._schedules and time.monotonic() >= self._check_at:
            self._check()
        self._polled_at = timing.now_ms()
        for name in [name for name in self._due if self._seconds_until(name) == 0]:
            self._dispatch(name)
        return min(map(self._seconds_until, self._due), default=None)

    def dispatch_created(self, until: int) -> bool:
        """Dispatch a batch of the schedules created at run time; return whether there was one."""
        with suppress(ScheduleLocked):
            return dispatch_batch(self._using, self._project, until=until) > 0
        return False

    def dispatch_all(self) -> None:
        """Dispatch every schedule that is due now, including those created at run time."""
        self.poll()
        started = timing.now_ms()
        while next_events_in(self._using)[1] == 0:
            with yield_to_other_writers(self._using):
                if not self.dispatch_created(started):
                    return

    def _seconds_until(self, name: str) -> float:
        until_tick = (self._due[name] - timing.now_ms()) / 1000
        return max(0.0, until_tick, self._postponed.get(name, 0.0) - time.monotonic())

    def _dispatch(self, name: str) -> None:
        try:
            at = dispatch_due(self._using, self._schedules[name])
        except ScheduleLocked:
            self._postpone(name)
            return
        self._postponed.pop(name, None)
        self._logged_as_locked.discard(name)
        if at is None:
            del self._due[name]
        else:
            self._due[name] = at

    def _postpone(self, name: str) -> None:
        """Retry a locked schedule later. Warn only the second time: the first is often harmless.

        Another dispatcher may simply have been enqueueing the same tick.
        """
        if name in self._postponed and name not in self._logged_as_locked:
            self._logged_as_locked.add(name)
            logger.warning(POSTPONED, name)
        self._postponed[name] = max([time.monotonic(), *self._postponed.values()]) + POSTPONE_FOR

    def _start(self) -> None:
        stored = sync_schedules(self._using, self._schedules, complete=self._complete)
        delete_expired_copies(self._using, stored)
        self.needs_polls = bool(self._schedules)
        self._due = stored.due_times(self._schedules)
        self._check_at = time.monotonic() + CHECK_INTERVAL

    def _check(self) -> None:
        """Restore this code's schedules after the end of a process that has stored other ones.

        This happens only at the second check that finds a difference. A new process stores its
        schedules before it registers, so at the first check it would look as if it had ended.
        """
        self._check_at = time.monotonic() + CHECK_INTERVAL
        stored = stored_schedules(self._using)
        names = stored.differences(self._schedules, complete=self._complete)
        self._checks_with_differences = self._checks_with_differences + 1 if names else 0
        if self._checks_with_differences >= 2 and self._decides(names):
            stored = sync_schedules(
                self._using, self._schedules, complete=self._complete, resume=True
            )
            self._log_restored(names, stored.differences(self._schedules, complete=self._complete))
        delete_expired_copies(self._using, stored)
        due = stored.due_times(self._schedules)
        # The position of a paused or failing schedule stays behind, so it would always be due.
        waiting = {name for name, r in stored.records.items() if r and (r.paused or r.error)}
        self._due = due | {name: self._due[name] for name in waiting & due.keys() & {*self._due}}

    def _decides(self, names: list[str]) -> bool:
        """Return whether this process was started last; otherwise log once which one was."""
        newest = max(self._dispatching(), key=lambda w: (w.started_at, w.worker), default=None)
        if newest is None or _is_this_process(newest):
            return newest is not None
        if self._checks_with_differences == 2:
            logger.warning(
                "the stored schedules differ from this code: %s; %s decides, because it was "
                "started last",
                ", ".join(names),
                newest.worker,
            )
        return False

    def _dispatching(self) -> list[WorkerRecord]:
        seen_since = timing.now_ms() - SILENT_AFTER_MS
        return [
            worker
            for worker in running_workers(self._using)
            if worker.reaps and (worker.seen_at >= seen_since or _is_this_process(worker))
        ]

    def _log_restored(self, before: list[str], after: list[str]) -> None:
        if restored := [name for name in before if name not in after]:
            self._checks_with_differences = 0
            logger.warning(
                "schedules taken back from a process with other code: %s", ", ".join(restored)
            )


def _is_this_process(worker: WorkerRecord) -> bool:
    return identity_of(worker) == this_process()
