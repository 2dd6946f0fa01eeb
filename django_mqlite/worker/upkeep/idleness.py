"""Decide when a worker on PostgreSQL is so idle that it may postpone its routine checks.

These are the housekeeping, the health check and the check for a copied database. No task waits for
them, and they rarely find anything new while nothing happens in the queues.
"""

import time

from ...conf import get_settings
from ...store.base.rows import NextEvents

IDLE_AFTER = 17.0
"""Seconds without activity until checks are postponed. Each of them runs once in that time."""

IDLE_INTERVAL = 60.0
"""Seconds between the routine checks of an idle worker, unless HEALTH_MAX_AGE is lower."""

LEAD_TIME = 2.0
"""Seconds before a scheduled event at which the checks resume, so that they do not delay it."""


class Idleness:
    """The activity that one reaper has seen. On SQLite, it never postpones anything."""

    def __init__(self) -> None:
        self.postpones_checks = False
        self._events: NextEvents | None = None
        self._idle_from = self._check_at = 0.0

    def record_activity(self) -> None:
        self.postpones_checks = False
        self._idle_from = time.monotonic() + IDLE_AFTER

    def record_search(self, events: NextEvents, *waits: float | None) -> None:
        """Decide until the next search. `waits` are the seconds until the scheduled events."""
        known, self._events = self._events, events._replace(took_ms=0)
        is_near = any(wait is not None and wait < LEAD_TIME for wait in waits)
        if events.may_have_work or is_near or self._events != known:
            self.record_activity()
        now = time.monotonic()
        self.postpones_checks = self._idle_from <= now < self._check_at
        if not self.postpones_checks:
            self._check_at = now + min(IDLE_INTERVAL, get_settings().health_max_age_ms / 1_000)
