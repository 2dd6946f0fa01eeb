"""The alert about a failing database, which cannot be stored there like the others.

The processes of a machine share one time stamp for the mail: when the next one is due. A second
file marks the outage as announced, because the worker that sees its end is usually a new one.
"""

from django.utils import translation

from ... import timing
from ...conf import get_settings
from ..health.database import failure_symptom
from ..health.rules import Problem
from .announcer import Announcer
from .stored import ANSWER_TIMEOUT_MS, MAIL_INTERVAL_MS, Alert, Changes
from .time_stamps import TimeStamp

MAX_DELAY_MS = 60_000
"""Workers must alert before they give up, because they may not be restarted."""

FORGET_AFTER_MS = 600_000
"""A mail that is overdue by this much belongs to an earlier outage. Kubernetes waits up to five
minutes between two restarts."""

EXIT_TIMEOUT = 30.0
"""Seconds that an exiting process waits for the mail, because no successor may be able to start."""


class OutageAlert:
    """One process's part in the alert."""

    def __init__(self, using: str) -> None:
        self._using = using
        self._due, self._announced = TimeStamp(using, "due"), TimeStamp(using, "announced")
        self._announcer = Announcer(using, self._record_mail)
        self._error: Exception | None = None
        self._failing_since = 0
        self._is_cleared = False

    def record_failure(self, error: Exception, *, seconds: float = 0) -> None:
        """Announce an outage that has lasted long enough. The caller has seen it for `seconds`."""
        now, self._error, self._is_cleared = timing.now_ms(), error, False
        self._failing_since = min(self._failing_since or now, now - round(seconds * 1000))
        if now - self._failing_since >= _delay_ms():
            self._announce(now)

    def record_failed_start(self, error: Exception) -> None:
        """Announce the outage once starts have failed for long enough, or if that is unknown."""
        now, self._error = timing.now_ms(), error
        if now - FORGET_AFTER_MS <= (due := self._due.read()) <= now + MAIL_INTERVAL_MS:
            if due <= now:
                self._announce(now)
        elif not self._due.write(now + _delay_ms()):
            self._due.write(now)
            self._announce(now)

    def _announce(self, now: int) -> None:
        wait_ms = self._due.read() - now
        if is_due := not 0 < wait_ms <= MAIL_INTERVAL_MS:
            self._due.write(now + ANSWER_TIMEOUT_MS)
        elif wait_ms <= ANSWER_TIMEOUT_MS + MAX_DELAY_MS:  # the process that mails will announce
            return
        problems = [self._problem()]
        if not (announced_at := self._announced.read()):
            self._announced.write(self._failing_since or now - _delay_ms())
            self._announcer.announce(Changes(problems, to_mail=problems if is_due else ()))
        elif is_due and now - announced_at < MAIL_INTERVAL_MS:
            self._announcer.announce(Changes(to_retry=problems))
        elif is_due:
            self._announcer.announce(Changes(to_mail=problems))

    def _record_mail(self, problem: Problem, is_accepted: bool) -> None:
        self._due.write(timing.now_ms() + (MAIL_INTERVAL_MS if is_accepted else _delay_ms()))

    def record_success(self) -> None:
        """End the outage that this process or its predecessor has seen."""
        if self._is_cleared:
            return
        now, self._is_cleared, self._failing_since = timing.now_ms(), True, 0
        if 0 < self._due.read() <= now + _delay_ms():  # but keep the hour that follows a mail
            self._due.write(0)
        if began_at := self._announced.read():
            self._announced.write(0)
            alert = Alert(problem=self._problem(), began_at=began_at, gone_at=now)
            self._announcer.announce(Changes(ended=[alert]))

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
