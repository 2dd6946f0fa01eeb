"""The work that the main loop does between its claims, and the clock that says when it is due.

- The *sweep* is due at the next scheduled event, and soon after each commit. A notification does
  not say whether the commit has stored a delayed message, so only the reaper's search can tell.
- The *check* for a copied database precedes the next claim once it is due.
- The *routine* is everything else: the search for new queues, the heartbeat, the monitor and the
  checkpoints. No message waits for it, and each of its jobs has a timer of its own.
"""

import time

from django.db import Error

from ..database_errors import DatabaseErrors
from ..running.pool import Pool
from ..upkeep.database_check import DatabaseCheck
from ..upkeep.registry import WorkerEntry
from .pending_settles import PendingSettles
from .queue_choice import QueueChoice

ROUTINE_INTERVAL = 0.25
"""Minimum seconds between two routines. The loop never wakes for one, because it polls at least
once a second."""

REAP_DELAY_LIMIT = 0.005
"""Maximum seconds that a sweep which is due may be delayed by claims."""


class Upkeep:
    """Run the check, the sweep and the routine when they are due."""

    def __init__(
        self,
        queues: QueueChoice,
        settles: PendingSettles,
        *,
        pool: Pool,
        check: DatabaseCheck,
        errors: DatabaseErrors,
        entry: WorkerEntry | None,
    ) -> None:
        self.is_on_copy = False
        """True if a copy has replaced the database. Then only settles are still written."""
        self._queues, self._sweeps = queues, queues.sweeps
        self._settles, self._pool = settles, pool
        self._check, self._errors, self._entry = check, errors, entry
        self._routine_at = 0.0
        self._has_written = False
        queues.dormant.on_added = self._register_queues

    def is_due(self, *, has_event: bool) -> bool:
        """Return whether to call run() before the next claim.

        After an event, the claim precedes the sweep and the routine, so that a new message starts
        sooner.
        """
        now, sweep_at = time.monotonic(), self._sweeps.due_at
        if now >= self._check.due_at and not self._sweeps.postpones_checks:
            return True
        if has_event and now < sweep_at + REAP_DELAY_LIMIT:
            return False
        return now >= self._routine_at or (now >= sweep_at and self._sweeps.reaper is not None)

    def run(self) -> bool:
        """Do the work that is due; return whether the sweep has run."""
        self.check_database()  # first, because a copy must not be swept
        was_idle = self._sweeps.postpones_checks
        is_sweep_due = self._sweeps.reaper is not None and time.monotonic() >= self._sweeps.due_at
        if is_sweep_due:
            self._queues.sweep()
        # An idle worker lifts the postponement of its checks only until the next sweep.
        has_turn = was_idle and not self._sweeps.postpones_checks
        if has_turn or time.monotonic() >= self._routine_at:
            self._run_routine()
        return is_sweep_due

    def check_database(self) -> None:
        if not self._sweeps.postpones_checks and self._check.finds_copy():
            self.is_on_copy, self._sweeps.reaper = True, None

    def _run_routine(self) -> None:
        self._routine_at = time.monotonic() + ROUTINE_INTERVAL
        if (reaper := self._sweeps.reaper) is not None:
            if self._has_written:
                self._has_written = False
                reaper.checkpoints.record_write()
            reaper.checkpoints.poll()
        if self._sweeps.may_have_messages:
            self._queues.discover()
        if self._entry is not None:
            self._register(self._entry)

    def _register(self, entry: WorkerEntry) -> None:
        entry.set_timed_out(self._settles.overruns.ids)
        entry.count_receivers(self._pool.in_receivers)
        has_written = entry.refresh(
            in_flight=len(self._pool.running),
            stacks=self._pool.stacks,
            with_checks=not self._sweeps.postpones_checks,
        )
        if has_written:
            self._errors.record_write()

    def _register_queues(self, served: tuple[str, ...]) -> None:
        """Refresh the registration before the first claim from a new queue."""
        if self._entry is not None:
            self._entry.set_queues(served)
            self._register(self._entry)

    # Events of the main loop

    def record_write(self) -> None:
        """Note that messages were claimed or settled."""
        self._has_written = True
        self._errors.record_write()

    def record_change(self) -> None:
        """Make the routine due, because the next heartbeat may have something new to report."""
        self._routine_at = 0.0

    def record_error(self, error: Error) -> None:
        """Bring all upkeep forward, because the worker may reconnect to another server."""
        self._check.run_soon()
        self._sweeps.run_soon()  # which ends the postponement of that check
        self.record_change()
        if self._entry is not None:
            self._entry.record_error(error)

    def set_stopping(self, is_stopping: bool) -> None:
        if self._entry is not None:
            self._entry.set_stopping(is_stopping)
            self.record_change()
