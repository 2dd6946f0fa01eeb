"""Check for problems at intervals, and announce when each begins and ends."""

import time
from collections import deque
from contextlib import suppress

from django.db import Error, InterfaceError, OperationalError
from django.utils import translation

from ... import timing
from ...conf import get_settings
from ...queue.workers import live_workers, within_max_age
from ..health import lasting_problems
from ..health.rules import Problem
from ..statistics.deaths import dead_workers
from .announcer import Announcer, logger
from .outage import OutageAlert
from .stored import record_mail, update_alerts

CHECK_INTERVAL = 15.0
"""Seconds between two checks."""

CRASH_LOOP = 2
"""If this many workers have died in the last minute, a new one checks before its first claim. It
may crash on the same message, and the problem would never be announced."""

CHECKS_APART = 100
"""The minimum pause after a check, as a multiple of its duration. A backlog makes checks slow, and
they must not take the worker's time when it is needed most."""

MAX_INTERVAL = 60.0

IGNORED = ("copied_database", "sequence_behind", "database_fails")
"""A worker ends the first two itself, by stopping or by a repair. OutageAlert has the last."""


class Alerts:
    """The health checks of one process.

    Only the worker that started last runs them, because it has the newest code.
    """

    def __init__(self, using: str, worker: str) -> None:
        self._using = using
        self._worker = worker
        self._max_age_ms = get_settings().health_max_age_ms
        self._interval = within_max_age(CHECK_INTERVAL)
        self.due_at = 0.0
        """The monotonic time from which `poll()` is due."""
        self._is_first = True
        self._announcer = Announcer(using, self._receive_answer)
        self._answers: deque[tuple[Problem, bool]] = deque()
        self._outage = OutageAlert(using)
        self._error: Exception | None = None
        """The error of the last check."""

    def poll(self) -> None:
        """Check for problems. Only reads, unless one begins or ends."""
        started = time.monotonic()
        is_first, self._is_first = self._is_first, False
        try:
            self._store_answers()
            if not is_first:
                self._check()
            elif self._follows_crashes():
                self._check()
                self.close()
            self._error = None
        except Exception as error:  # noqa: BLE001 - an error of this check must not stop the work
            if self._error is None:
                logger.warning(
                    "the check for problems has failed with %s; retrying",
                    type(error).__name__,
                    # The traceback of an outage would look like a bug in the worker.
                    exc_info=not isinstance(error, OperationalError | InterfaceError),
                )
            self._error = error
            if isinstance(error, Error):  # no other alert can be sent
                self._outage.record_failure(error)
        pause = min(
            (time.monotonic() - started) * CHECKS_APART, MAX_INTERVAL, self._max_age_ms / 1000
        )
        self.due_at = time.monotonic() + (
            self._interval / 4 if is_first else max(self._interval, pause)
        )

    def _follows_crashes(self) -> bool:
        since = timing.now_ms() - 60_000
        return sum(worker.seen_at > since for worker in dead_workers(self._using, ())) >= CRASH_LOOP

    def _check(self) -> None:
        watching = [worker for worker in live_workers(self._using) if worker.alerts]
        # Prefer workers that have run for most of an interval (900 ms for each of its seconds). One
        # that keeps crashing would always be the newest, and might die before each check.
        lasting_ms = self._interval * 900
        newest = max(
            watching,
            key=lambda w: (w.seen_at - w.started_at >= lasting_ms, w.started_at, w.worker),
            default=None,
        )
        if newest is None or newest.worker != self._worker:
            return
        with translation.override(None):
            problems = lasting_problems(self._using, loaded_at=newest.started_at, ignored=IGNORED)
        changes = update_alerts(self._using, problems, max_age_ms=self._max_age_ms)
        self._announcer.announce(changes)

    def _receive_answer(self, problem: Problem, is_accepted: bool) -> None:
        """Leave the write to the worker's loop, which has a connection and retries."""
        self._answers.append((problem, is_accepted))
        if is_accepted:  # if the process crashed before the write, the mail would be repeated
            self.due_at = 0.0

    def _store_answers(self) -> None:
        while self._answers:
            problem, is_accepted = self._answers[0]
            record_mail(self._using, problem, is_accepted=is_accepted)
            self._answers.popleft()

    def database_failed(self, error: Exception, *, seconds: float) -> None:
        self._outage.record_failure(error, seconds=seconds)
        # Let the workers catch up after the outage, or every queue would be reported as late.
        if seconds > self._interval:
            self.due_at = time.monotonic() + self._interval

    def database_worked(self) -> None:
        if not isinstance(self._error, Error):
            self._outage.record_success()

    def close(self) -> None:
        """Wait a moment for the announcements."""
        self._outage.close()
        self._announcer.wait()
        with suppress(Error):  # the next worker repeats the mail
            self._store_answers()
