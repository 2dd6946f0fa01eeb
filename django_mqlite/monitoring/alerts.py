"""Check for problems at intervals, and announce when each begins and ends.

A row of mqlite_meta lists those that have been announced, so that no worker repeats one.
"""

import json
import logging
import threading
import time
from collections.abc import Iterable
from copy import copy
from dataclasses import asdict, dataclass, replace
from typing import NamedTuple

from django.db import InterfaceError, OperationalError, connections
from django.utils import translation

from .. import timing
from ..conf import get_settings
from ..queue.workers import live_workers, within_max_age
from ..signals import problem_began, problem_ended
from ..transactions import write_transaction
from ..utils.foreign_code import get_logger
from ..utils.formatting import format_duration, printable
from .health import lasting_problems
from .health.project import mail_handlers
from .health.rules import Problem
from .statistics.deaths import dead_workers
from .store.health import MAILED, health_store

logger = get_logger("django_mqlite.health")

CHECK_INTERVAL = 15.0
"""Seconds between two checks."""

CRASH_LOOP = 2
"""If this many workers have died in the last minute, a new one checks before its first claim. It
may crash on the same message, and the problem would never be announced."""

CHECKS_APART = 100
"""The minimum pause after a check, as a multiple of its duration. A backlog makes checks slow, and
they must not take the worker's time when it is needed most."""

MAX_INTERVAL = 60.0

MAX_ERRORS = 10
"""The most ERROR records of one check, because each can become a mail. The others are warnings."""

ANNOUNCE_TIMEOUT = 5.0
"""Seconds that a process waits at its end for a slow mail server or receiver."""


MAX_ALERTS = 200
"""Further problems are announced when earlier ones have ended."""

MAX_QUIET_MS = 30_000

MAIL_INTERVAL_MS = 3_600_000
"""The least time between two mails about one problem. Meanwhile, it is logged as a warning."""

OWN_REPAIRS = ("copied_database", "sequence_behind")
"""The problems that a running worker ends itself: by stopping, or by a repair."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Alert:
    """An announced problem. `gone_at` is 0 while checks still find it."""

    problem: Problem
    began_at: int
    gone_at: int = 0
    awaits_mail: bool = False


class Changes(NamedTuple):
    began: list[Problem]
    ended: list[Alert]
    to_mail: list[Problem]


def update_alerts(using: str, problems: Iterable[Problem], *, max_age_ms: int) -> Changes:
    """Store the changes, and return them unless another process was faster. Else only reads.

    A problem ends when it has stayed away for a while, so that one which flickers is one alert.
    """
    store = health_store(connections[using])
    before = store.alerts()
    alerts, now = _parsed(before), timing.now_ms()
    current: dict[str, Problem] = {}
    for problem in problems:
        current.setdefault(problem.key, problem)
    quiet_since = now - min(max_age_ms // 2, MAX_QUIET_MS)
    kept = {
        key: replace(alert, gone_at=0 if key in current else min(alert.gone_at or now, now))
        for key, alert in alerts.items()
        if key in current or not 0 < alert.gone_at <= quiet_since
    }
    new = [key for key in current if key not in alerts][: MAX_ALERTS - len(kept)]
    kept |= {key: Alert(problem=current[key], began_at=now, awaits_mail=True) for key in new}
    due = [current[key] for key in current if key in kept and kept[key].awaits_mail]
    mailed = store.times(MAILED) if due else {}
    due = [p for p in due if abs(now - mailed.get(_mail_key(p), 0)) >= MAIL_INTERVAL_MS]
    kept |= {problem.key: replace(kept[problem.key], awaits_mail=False) for problem in due}
    if kept == alerts:
        return Changes([], [], [])
    text = json.dumps({key: asdict(alert) for key, alert in kept.items()})
    with write_transaction(using) as (_connection, now):
        if not store.replace_alerts(text, before=before, now=now):
            return Changes([], [], [])
        store.add_times(MAILED, map(_mail_key, due), now=now)
    ended = [alerts[key] for key in alerts if key not in kept]
    return Changes([current[key] for key in new], ended, due[:MAX_ERRORS])


def _mail_key(problem: Problem) -> str:
    """Include the code, so that a backlog that has ended delays no mail about a lost worker."""
    return f"{problem.code} {problem.key}"


def _parsed(text: str | None) -> dict[str, Alert]:
    """Return the alerts by key; none if another program has damaged them."""
    try:
        return {
            key: Alert(
                problem=Problem(**row["problem"]),
                began_at=int(row["began_at"]),
                gone_at=int(row["gone_at"]),
                awaits_mail=bool(row.get("awaits_mail")),
            )
            for key, row in json.loads(text or "{}").items()
        }
    except (AttributeError, LookupError, TypeError, ValueError):
        return {}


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
        self._announcer: threading.Thread | None = None
        self._is_failing = False

    def poll(self) -> None:
        """Check for problems. Only reads, unless one begins or ends."""
        started = time.monotonic()
        is_first, self._is_first = self._is_first, False
        try:
            if not is_first:
                self._check()
            elif self._follows_crashes():
                self._check()
                self.close()
            self._is_failing = False
        except Exception as error:  # an error of this check must not stop the work
            if not self._is_failing:
                logger.warning(
                    "the check for problems has failed with %s; retrying",
                    type(error).__name__,
                    # The traceback of an outage would look like a bug in the worker.
                    exc_info=not isinstance(error, OperationalError | InterfaceError),
                )
            self._is_failing = True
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
        watching = (worker for worker in live_workers(self._using) if worker.alerts)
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
            problems = lasting_problems(
                self._using, loaded_at=newest.started_at, ignored=OWN_REPAIRS
            )
        changes = update_alerts(self._using, problems, max_age_ms=self._max_age_ms)
        if any(changes):
            # A mail server or a receiver may block, and the caller has to go on claiming.
            arguments = (self._using, changes, self._announcer)
            self._announcer = threading.Thread(
                target=_announce, args=arguments, name="mqlite-alerts", daemon=True
            )
            self._announcer.start()

    def close(self) -> None:
        """Wait a moment for the announcements."""
        if self._announcer:
            self._announcer.join(ANNOUNCE_TIMEOUT)


def _announce(using: str, changes: Changes, previous: threading.Thread | None) -> None:
    if previous:
        previous.join(ANNOUNCE_TIMEOUT)
    try:
        events = dict.fromkeys(changes.to_mail, "continues")
        events |= dict.fromkeys(changes.began, "has begun")
        for problem, event in events.items():
            level = logging.ERROR if problem in changes.to_mail else logging.WARNING
            _log(level, problem, f"{event}: %s", str(problem))
            if problem in changes.began:
                problem_began.send_robust(Problem, using=using, problem=problem)
        for alert in changes.ended:
            lasted = format_duration(max(1, (alert.gone_at - alert.began_at) // 1000) * 1000)
            template = "has ended after %s. It began as: %s"
            _log(logging.INFO, alert.problem, template, lasted, alert.problem.text)
            problem_ended.send_robust(Problem, using=using, problem=alert.problem)
        # This comes last, because a mail server may never answer.
        if logger.isEnabledFor(logging.ERROR) and not mail_handlers(logger.name):
            for problem in changes.to_mail:
                _mail_admins(problem, events[problem])
    finally:
        connections.close_all()


def _log(level: int, problem: Problem, template: str, *texts: str) -> None:
    template = f"problem {problem.code} {template}"  # Sentry groups events by their template
    names = {"queue": problem.queue, "task": printable(problem.task), "schedule": problem.schedule}
    logger.log(level, template, *map(printable, texts), extra={"problem": problem.code, **names})


def _mail_admins(problem: Problem, event: str) -> None:
    """Use the handlers with which Django mails its own errors."""
    name = printable(problem.schedule or problem.task or problem.queue)[:80]
    subject = f"problem {problem.code} {event}" + (name and f": {name}")
    record = logging.LogRecord(logger.name, logging.ERROR, __file__, 0, subject, None, None)
    record.stack_info = f"\n{printable(problem.text)}\n{printable(problem.advice)}"  # in the body
    for handler in map(copy, mail_handlers("django")):
        vars(handler)["include_html"] = False  # the HTML part would have only the subject
        if handler.filter(record):
            try:
                handler.emit(record)  # handle() would hold a lock that the process needs to exit
            except Exception as error:  # noqa: BLE001 - the project's mail backend
                logger.warning("an alert was not mailed: %s", type(error).__name__)
