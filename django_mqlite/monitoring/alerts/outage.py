"""The alert about a failing database, which cannot be stored there like the others.

The processes of a machine share one time stamp for the mail: when the next one is due. Two marks
outlast a worker's restart: since when starts have failed, and that the outage has been announced.
"""

import os
import stat
import tempfile
from collections.abc import Iterator
from contextlib import suppress
from hashlib import sha256
from pathlib import Path

from django.db import connections
from django.utils import translation

from ... import timing
from ...conf import get_settings
from ...utils.platforms import system
from ..health.project import failure_symptom
from ..health.rules import Problem
from .announcer import Announcer
from .stored import ANSWER_TIMEOUT_MS, MAIL_INTERVAL_MS, Alert, Changes, retry_time

MAX_DELAY_MS = 60_000
"""Workers must alert before they give up, because they may not be restarted."""

FORGET_AFTER_MS = 600_000
"""A failed start counts for this long. Kubernetes waits up to five minutes between two restarts."""

EXIT_TIMEOUT = 30.0
"""Seconds that an exiting process waits for the mail, because no successor may be able to start."""


class OutageAlert:
    """One process's part in the alert."""

    def __init__(self, using: str) -> None:
        self._using = using
        self._due, self._announced = TimeStamp(using, "due"), TimeStamp(using, "announced")
        self._failed_start = TimeStamp(using, "failed")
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
        now, since = timing.now_ms(), self._failed_start.read()
        if not now - FORGET_AFTER_MS <= since <= now:
            since = now if self._failed_start.write(now) else now - _delay_ms()
        self.record_failure(error, seconds=(now - since) / 1000)

    def _announce(self, now: int) -> None:
        if is_due := not now < self._due.read() <= now + MAIL_INTERVAL_MS:
            self._due.write(now + ANSWER_TIMEOUT_MS)
        if is_new := not self._announced.read():
            self._announced.write(self._failing_since)
        problems = [self._problem()]
        self._announcer.announce(Changes(began=problems * is_new, to_mail=problems * is_due))

    def _record_mail(self, problem: Problem, is_accepted: bool) -> None:
        now = timing.now_ms()
        retry_at = retry_time(self._announced.read() or now, now=now, is_refused=True)
        self._due.write(now + MAIL_INTERVAL_MS if is_accepted else retry_at)

    def record_success(self) -> None:
        """End the outage that this process or its predecessor has seen."""
        if self._is_cleared:
            return
        now, self._is_cleared, self._failing_since = timing.now_ms(), True, 0
        if self._failed_start.read():
            self._failed_start.write(0)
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


def temporary_directories() -> Iterator[Path]:
    """Yield the places for the file. Both are used, because neither survives every restart.

    Docker empties the first. Kubernetes and systemd's PrivateTmp empty the second, which may also
    be read-only.
    """
    yield Path("/dev/shm")  # noqa: S108 - the owner of the file is checked
    with suppress(OSError):
        yield Path(tempfile.gettempdir())


class TimeStamp:
    """Epoch milliseconds, or 0, that the processes of one machine share without the database.

    It is the modification time of an empty file, which needs no space on a full disk. A time that
    cannot be written stays in this object.
    """

    def __init__(self, using: str, suffix: str) -> None:
        settings = connections[using].settings_dict
        address = [str(settings.get(name)) for name in ("HOST", "PORT", "NAME", "USER")]
        digest = sha256(ascii(address).encode()).hexdigest()[:16]
        self.name = f"mqlite-outage-{system.user_id()}-{digest}.{suffix}"
        self._unwritten: int | None = None

    def read(self) -> int:
        if self._unwritten is not None:
            return self._unwritten
        times = (_time_of(directory / self.name) for directory in temporary_directories())
        return next((at for at in times if at is not None), 0)

    def write(self, at: int) -> bool:
        """Store the time; return whether other processes can read it."""
        self._unwritten = at
        for directory in temporary_directories():
            with suppress(OSError):
                if _time_of(path := directory / self.name) is None:
                    path.touch(0o600, exist_ok=False)  # this follows no link
                os.utime(path, ns=(at * 1_000_000, at * 1_000_000))
                self._unwritten = None
        return self._unwritten is None


def _time_of(path: Path) -> int | None:
    """Return the file's time; None if it is missing, a link, or another user's."""
    with suppress(OSError):
        status = path.lstat()
        if stat.S_ISREG(status.st_mode) and status.st_uid == system.user_id():
            return status.st_mtime_ns // 1_000_000
    return None
