"""Announce problems in the log, through signals and by mail."""

import logging
import time
from collections.abc import Callable
from threading import Thread

from django.db import connections

from ...signals import problem_began, problem_ended
from ...utils.foreign_code import get_logger, safe_repr
from ...utils.formatting import format_duration, printable
from ..health.rules import Problem
from .mail import mail_alert
from .stored import Changes

logger = get_logger("django_mqlite.health")

ANNOUNCE_TIMEOUT = 5.0
"""Seconds to wait for a slow mail server or receiver."""

REPORT_TIMEOUT = 1.0
"""Seconds that mails wait for log handlers and receivers, which may need a failed database."""

FIRST_RETRY_DELAY = 1.0
"""Seconds until the first retry of a mail. It is quick, because the process may be exiting."""


class Announcer:
    """The threads that announce changes, so that no mail server or receiver blocks the worker.

    They call `on_answer` with each mailed problem, and whether the server has accepted the mail.
    """

    def __init__(self, using: str, on_answer: Callable[[Problem, bool], None]) -> None:
        self._using = using
        self._on_answer = on_answer
        self._thread: Thread | None = None

    def announce(self, changes: Changes) -> None:
        if not any(changes):
            return
        arguments = (changes, self._thread)
        thread = Thread(target=self._run, args=arguments, name="mqlite-alerts", daemon=True)
        try:
            thread.start()
            self._thread = thread
        except RuntimeError as error:  # the mail is repeated, because it gets no answer
            logger.warning("an alert was not sent: %s", error)

    def wait(self, seconds: float = ANNOUNCE_TIMEOUT) -> None:
        if self._thread:
            self._thread.join(seconds)

    def _run(self, changes: Changes, previous: Thread | None) -> None:
        if previous:
            previous.join(ANNOUNCE_TIMEOUT)
        reporter = Thread(target=self._report, args=[changes], name="mqlite-alerts", daemon=True)
        reporter.start()
        reporter.join(REPORT_TIMEOUT)
        try:
            self._send_mails(changes)
        finally:
            connections.close_all()
        reporter.join()

    def _report(self, changes: Changes) -> None:
        try:
            for problem in dict.fromkeys((*changes.to_mail, *changes.began)):
                level = logging.ERROR if problem in changes.to_mail else logging.WARNING
                _log(level, problem, f"{_event(problem, changes)}: %s", str(problem))
                if problem in changes.began:
                    problem_began.send_robust(Problem, using=self._using, problem=problem)
            for alert in changes.ended:
                lasted = format_duration(max(1, (alert.gone_at - alert.began_at) // 1000) * 1000)
                template = "has ended after %s. It began as: %s"
                _log(logging.INFO, alert.problem, template, lasted, alert.problem.text)
                problem_ended.send_robust(Problem, using=self._using, problem=alert.problem)
        finally:
            connections.close_all()

    def _send_mails(self, changes: Changes) -> None:
        for problem in (*changes.to_mail, *changes.to_retry):
            event, is_retry = _event(problem, changes), problem in changes.to_retry
            is_accepted = _mail(problem, event, is_retry=is_retry)
            if not (is_accepted or is_retry):
                time.sleep(FIRST_RETRY_DELAY)
                is_accepted = _mail(problem, event, is_retry=True)
            self._on_answer(problem, is_accepted)


def _event(problem: Problem, changes: Changes) -> str:
    return "has begun" if problem in (*changes.began, *changes.to_retry) else "continues"


def _attributes(problem: Problem) -> dict[str, str]:
    names = {"queue": problem.queue, "task": printable(problem.task), "schedule": problem.schedule}
    return {"problem": problem.code, **names}


def _log(level: int, problem: Problem, template: str, *texts: str) -> None:
    template = f"problem {problem.code} {template}"  # Sentry groups events by their template
    logger.log(level, template, *map(printable, texts), extra=_attributes(problem))


def _mail(problem: Problem, event: str, *, is_retry: bool) -> bool:
    """Return False if the mail has to be repeated."""
    name = printable(problem.schedule or problem.task or problem.queue)[:80]
    subject = f"problem {problem.code} {event}" + (name and f": {name}")
    text = f"{printable(problem.text)}\n{printable(problem.advice)}"
    try:
        # A filter that drops only the retry is a rate limit, and lets a later one pass.
        return mail_alert(logger.logger, subject, text, **_attributes(problem)) or not is_retry
    except Exception as error:  # noqa: BLE001 - the project's mail backend
        template = "the alert about %s was not mailed: %s; retrying"
        logger.warning(template, problem.code, printable(safe_repr(error)))
        return False
