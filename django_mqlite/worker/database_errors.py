"""Retry database errors with backoff; log the first; if idle, give up after a minute."""

import random
import time

from django.db import Error

from ..exceptions import MessageReferenced
from ..extensions.observer import Observer
from ..transactions import close_broken_connection, is_lock_conflict, is_refusal
from ..utils.backoff import doubled
from ..utils.database_advice import advice, summary
from ..utils.foreign_code import get_logger

logger = get_logger("django_mqlite.worker")

FIRST_RETRY_DELAY = 0.1
MAX_RETRY_DELAY = 1.0
REMINDER_INTERVAL = 120.0
GIVE_UP_AFTER = 60.0
"""Seconds of continuous failure after which the process exits, so that it can be restarted."""


def concerns_some_rows(error: Exception) -> bool:
    """Return whether the database still works for other rows than those of the error."""
    return isinstance(error, MessageReferenced) or is_refusal(error) or is_lock_conflict(error)


class DatabaseErrors:
    """The retry backoff of a loop whose database calls fail, all in one thread.

    It logs only warnings, because an ERROR could become a mail from every process.
    """

    def __init__(self, using: str, observer: Observer | None = None) -> None:
        self._using = using
        self._observer = observer
        self._polled_at = time.monotonic()
        self.is_failing = False
        """True from an error until the next successful poll."""
        self._has_written = False
        self._outage_since: float | None = None
        self._failing_since = 0.0
        """The first of the failures in a row. Polls that only read may succeed during an outage."""
        self._retries = 0
        # Without jitter, all workers retry at the same instant, and each may mail the alert.
        self._max_delay = MAX_RETRY_DELAY * random.uniform(0.8, 1)
        self._remind_at = 0.0

    def start_poll(self) -> None:
        self._polled_at, self._has_written = time.monotonic(), False

    def record_write(self) -> None:
        self._has_written = True

    def failed(self, error: Error, *, may_give_up: bool = True) -> float:
        """Return the seconds to wait before a retry; raise `error` after GIVE_UP_AFTER.

        The retry gets a new connection if this one is broken. A process must not give up while it
        holds deliveries, because they would be repeated.
        """
        close_broken_connection(self._using)
        now = time.monotonic()
        self._report(error, now)
        if not self.is_failing:
            self.is_failing, self._failing_since, self._retries = True, now, 0
        elif may_give_up and now - self._failing_since > GIVE_UP_AFTER:
            raise error
        delay = doubled(self._retries, first=FIRST_RETRY_DELAY, longest=self._max_delay)
        self._retries += 1
        return delay

    def _report(self, error: Error, now: float) -> None:
        if self._outage_since is None:  # it includes the time that the poll has waited
            self._outage_since, self._remind_at = self._polled_at, now + REMINDER_INTERVAL
            logger.warning("the database failed: %s (%s); retrying", summary(error), advice(error))
        elif now >= self._remind_at:
            self._remind_at = now + REMINDER_INTERVAL
            logger.warning("the database is still failing: %s (%s)", summary(error), advice(error))
        if self._observer is not None:
            self._observer.database_failed(error, seconds=now - self._outage_since)

    def cleared(self) -> None:
        """Reset the backoff after a successful poll. Only one that has written ends an outage."""
        self.is_failing = False
        if not self._has_written:
            return
        if self._outage_since is not None:
            seconds, self._outage_since = time.monotonic() - self._outage_since, None
            logger.info("the database is available again after %.1f s", seconds)
        if self._observer is not None and self._observer.suspects_outage:
            self._observer.database_worked()
