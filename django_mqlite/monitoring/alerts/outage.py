"""The alert about a failing database, which cannot be stored there like the others.

The processes of a machine share these times instead, so that only one of them announces it:

    began      the first failure, or 0 after a recovery
    seen       the latest failure
    due        the announcement, or the next attempt to mail it
    announced  the announcement of this outage, or 0
    tried      the latest attempt to mail this outage, or 0
    mailed     the last accepted mail about any outage
"""

from django.utils import translation

from ... import timing
from ...conf import get_settings
from ..health.database import failure_symptom
from ..health.rules import Problem
from .announcer import Announcer
from .shared_times import SharedTimes
from .stored import MAIL_INTERVAL_MS, Alert, Changes, retry_time

MAX_DELAY_MS = 60_000
"""The first machine must alert before its workers give up, because they may not be restarted."""

MACHINES_APART_MS = 900_000
"""The time between the alerts of two machines, which cannot know of each other's mail."""

FORGET_AFTER_MS = 600_000
"""After this time without a failure, the next one begins a new outage. Kubernetes waits up to five
minutes between two restarts."""

EXIT_TIMEOUT = 30.0
"""Seconds that an exiting process waits for the mail, because no successor may be able to start."""


class OutageAlert:
    """One process's part in the alert."""

    def __init__(self, using: str) -> None:
        self.rank = 0
        """The number of machines that alert before this one."""
        self._using = using
        self._times = SharedTimes(using)
        self._announcer = Announcer(using, self._record_mail)
        self._error: Exception | None = None
        self._is_cleared = False
        self._worked_at = 0

    def record_failure(self, error: Exception, *, seconds: float = 0) -> None:
        """Announce the outage if that is due. The caller has seen it for `seconds`."""
        times, self._error, self._is_cleared = self._times, error, False
        with times.lock() as is_locked:
            if not is_locked:
                return
            now, seen = timing.now_ms(), times["seen"]
            is_over = seen < self._worked_at <= now or abs(now - seen) > FORGET_AFTER_MS
            if is_over or not times["began"]:
                self._begin(now - round(seconds * 1000))
            times["seen"] = now
            changes = self._take_changes(now) if now >= times["due"] else Changes()
        self._announcer.announce(changes)

    def _begin(self, at: int) -> None:
        times = self._times
        times["due"] = at + _delay_ms() + self.rank * MACHINES_APART_MS
        times["announced"] = times["tried"] = 0
        times["began"] = at

    def _take_changes(self, now: int) -> Changes:
        times, problems = self._times, [self._problem()]
        began = [] if times["announced"] else problems
        times["announced"] = times["announced"] or now
        is_mailed = times["began"] <= times["mailed"] <= now
        if is_mailed or abs(now - times["mailed"]) < MAIL_INTERVAL_MS:
            return Changes(began)
        is_retry = times["tried"] > 0
        times["tried"], times["due"] = now, retry_time(times["began"], now=now)
        return Changes(to_retry=problems) if is_retry else Changes(began, to_mail=problems)

    def _record_mail(self, problem: Problem, is_accepted: bool) -> None:
        times, now = self._times, timing.now_ms()
        if is_accepted:
            times["mailed"] = now
        elif times["tried"]:
            times["due"] = retry_time(times["began"], now=now, is_refused=True)

    def record_success(self) -> None:
        """End the outage that this process or its predecessor has seen."""
        times, self._worked_at = self._times, timing.now_ms()
        self._is_cleared = self._is_cleared or not times["began"]
        if self._is_cleared:
            return
        with times.lock() as self._is_cleared:
            if not (self._is_cleared and (began := times["began"])):
                return
            times["began"] = 0
            if times["announced"]:
                alert = Alert(problem=self._problem(), began_at=began, gone_at=self._worked_at)
                self._announcer.announce(Changes(ended=[alert]))

    def forget_if_short(self) -> None:
        """Keep an error during a shutdown and one after the reboot from counting as one outage."""
        if self._error is None or self._is_cleared:
            return
        times = self._times
        with times.lock() as is_locked:
            if is_locked and times["seen"] - times["began"] < _delay_ms():
                times["began"] = 0

    def _problem(self) -> Problem:
        with translation.override(None):
            symptom = failure_symptom(self._using, self._error)
        return Problem(code="database_fails", text=symptom.text, advice=symptom.advice)

    def close(self) -> None:
        """Wait for the announcement."""
        if self._is_cleared:
            self._announcer.wait()
        else:
            self._announcer.wait(EXIT_TIMEOUT)


def _delay_ms() -> int:
    return min(get_settings().health_max_age_ms, MAX_DELAY_MS)
