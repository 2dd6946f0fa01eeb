"""The times at which a worker runs the reaper's sweeps between its claims."""

import math
import time

from django.db import Error

from ...exceptions import MessageReferenced
from ...transactions import is_lock_conflict
from ...utils.database_advice import advice, summary
from ...utils.foreign_code import get_logger
from ..database_errors import concerns_some_rows
from .reaper import Reaper

logger = get_logger("django_mqlite.worker")

REAP_AFTER_COMMIT = 0.05
"""Maximum seconds between a commit and the next sweep; one sweep serves many commits."""

REAP_BESIDE_BACKLOG = 0.25
"""The longer limit while a backlog on PostgreSQL fills every slot. The reaper's search for due work
costs as much as a claim, and would lower the throughput."""

REAP_AGAIN_AFTER = 5.0
"""Seconds until the next sweep after one that failed because of some of its rows."""


class SweepTimer:
    """Run the reaper when it is due. Without a reaper, no sweep is ever due."""

    def __init__(self, reaper: Reaper | None) -> None:
        self.reaper = reaper
        self.due_at = 0.0
        self._query_cost = reaper.query_cost if reaper else 1
        self.queries_rarely = self._query_cost > 1
        """True if the main loop has to call record_poll(), as on libSQL."""
        self._not_before = 0.0
        self._error_logged_at = -math.inf

    @property
    def has_work_left(self) -> bool:
        """True while the reaper works through due schedules, or waits for late workers."""
        return self.reaper is not None and (self.reaper.is_dispatching or self.awaits_late_workers)

    @property
    def awaits_late_workers(self) -> bool:
        """True while the reaper gives other workers time to renew their expired leases."""
        return self.reaper is not None and self.reaper.late_leases.is_waiting

    @property
    def may_have_messages(self) -> bool:
        return self.reaper is None or self.reaper.may_have_messages

    @property
    def postpones_checks(self) -> bool:
        return self.reaper is not None and self.reaper.idleness.postpones_checks

    def run_soon(self, *, has_backlog: bool = False, within: float = math.inf) -> None:
        """Bring the next sweep forward, because a commit may have added an earlier event."""
        usual = REAP_BESIDE_BACKLOG if has_backlog else REAP_AFTER_COMMIT
        seconds = min(within, usual * self._query_cost)
        self.due_at = min(self.due_at, max(time.monotonic() + seconds, self._not_before))
        if self.reaper is not None:
            self.reaper.idleness.record_activity()

    def record_poll(self, *, has_written: bool) -> None:
        """Pass the result of the main loop's poll on to a reaper that queries rarely.

        That reaper would take its own long pauses for stalls of the database, and would be late for
        the retries that this worker has just scheduled.
        """
        if self.reaper is not None:
            self.reaper.late_leases.record_availability()
            if has_written:
                self.run_soon()

    def run(self) -> bool:
        """Sweep one batch; return False if it has shown that no message is claimable.

        An error that concerns only some rows is logged, not raised.
        """
        assert self.reaper is not None  # noqa: S101 - no sweep is due without one
        self.reaper.may_have_messages = True  # in case the poll fails
        try:
            seconds = self.reaper.poll()
        except (Error, MessageReferenced) as error:
            if not concerns_some_rows(error):
                raise
            self._postpone(error)
        else:
            self.due_at = time.monotonic() + seconds
        return self.reaper.may_have_messages

    def _postpone(self, error: Exception) -> None:
        """Go on claiming and settling beside a sweep that fails; log that once a minute."""
        now = time.monotonic()
        self.due_at = self._not_before = now + REAP_AGAIN_AFTER
        if now >= self._error_logged_at + 60:
            self._error_logged_at = now
            log = logger.warning if is_lock_conflict(error) else logger.error
            log("the reaper failed: %s (%s); retrying", summary(error), advice(error))
