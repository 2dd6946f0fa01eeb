"""Mail the first failure of each task and error class, and then at most one summary an hour.

The workers find the failures among the dead letters, and share their counts in a row of
mqlite_meta. So no task waits for a mail server, and a new process repeats no mail.
"""

import json
import time
from collections.abc import Sequence
from contextlib import suppress
from shlex import quote
from threading import Thread
from typing import NamedTuple

from django.db import Error, connections

from ... import timing
from ...message.mail import is_mail_queue
from ...queue.support.base import get_model
from ...queue.workers import within_max_age
from ...tenants.schemas import SCHEMA, has_schemas
from ...transactions import write_transaction
from ...utils.error_text import stored_failures
from ...utils.foreign_code import get_logger, safe_repr
from ...utils.formatting import format_duration, printable
from ...utils.task_terms import name_for_task
from ..store.health import FAILURE_MAILS, health_store
from .announcer import ANNOUNCE_TIMEOUT
from .mail import mail_alert
from .stored import MAIL_INTERVAL_MS, MAX_RETRY_DELAY_MS

logger = get_logger("django_mqlite.failures")

CHECK_INTERVAL = 15.0
"""Seconds between two searches."""

COMMIT_MS = 2_000
"""The age from which failures are counted. A younger one could overtake an uncommitted one."""

MAX_KINDS = 50
"""Further tasks and error classes share one mail an hour."""

OTHER = "Another task"


class Tally(NamedTuple):
    """The failures of a task and error class since their last mail. `id` is that of an example."""

    due_at: int = 0
    mailed_at: int = 0
    number: int = 0
    id: int = 0


class Mail(NamedTuple):
    key: str
    tally: Tally
    subject: str
    text: str


class FailureMails:
    def __init__(self, using: str) -> None:
        self._using = using
        self._interval = within_max_age(CHECK_INTERVAL)
        self.due_at = time.monotonic() + self._interval / 4
        """The monotonic time from which `poll()` is due."""
        self._unsent: list[Mail] = []
        self._thread: Thread | None = None

    def poll(self, *, min_age_ms: int = COMMIT_MS) -> None:
        self.due_at = time.monotonic() + self._interval
        if self._thread and self._thread.is_alive():
            return
        with suppress(Error):  # the worker reports an outage, and the failures stay uncounted
            self._give_back()
            self._unsent += take_due_mails(self._using, until=timing.now_ms() - min_age_ms)
            if self._unsent:
                thread = Thread(target=self._send, name="mqlite-failures", daemon=True)
                with suppress(RuntimeError):  # too many threads; the mails count as refused
                    thread.start()
                    self._thread = thread

    def close(self) -> None:
        """Mail the last failures, and leave those that are refused to the next worker."""
        self._wait()
        self.poll(min_age_ms=0)
        self._wait()
        with suppress(Error):
            self._give_back()

    def _give_back(self) -> None:
        if self._unsent:
            give_back(self._using, [*self._unsent])
            self._unsent = []

    def _wait(self) -> None:
        if self._thread:
            self._thread.join(ANNOUNCE_TIMEOUT)

    def _send(self) -> None:
        for mail in [*(unsent := self._unsent)]:
            try:
                mail_alert(logger.logger, mail.subject, mail.text)
                unsent.remove(mail)
            except Exception as error:  # noqa: BLE001 - the project's mail backend
                logger.warning("a failure was not mailed: %s", printable(safe_repr(error)))
        connections.close_all()


def take_due_mails(using: str, *, until: int) -> list[Mail]:
    """Count the new failures; return the mails that are due, unless another process was faster."""
    store, now = health_store(connections[using]), timing.now_ms()
    since, tallies = _parsed(before := store.record(FAILURE_MAILS))
    if since > now + timing.CLOCK_TOLERANCE_MS:  # the clock was set back
        since = 0
    new = store.faults(since=max(since, now - MAIL_INTERVAL_MS), until=until)
    quiet = {key for key, tally in tallies.items() if 0 < tally.due_at - now < 2 * MAIL_INTERVAL_MS}
    tallies = {key: tally for key, tally in tallies.items() if tally.number or key in quiet}
    for queue, task, error, number, id in new:
        subject = f"Task {task}" if task else f"The handler of queue {queue}"
        key = f"{'Mail' if is_mail_queue(queue) else subject}\n{name_for_task(error)}"
        key = key if key in tallies or len(tallies) < MAX_KINDS else OTHER
        tally = tallies.get(key, Tally())
        tallies[key] = tally._replace(number=tally.number + number, id=id)
    mails = [_mail(using, key, tallies[key], now=now) for key in tallies if key not in quiet]
    if not (new or mails):
        return []
    tallies |= {mail.key: Tally(due_at=now + MAIL_INTERVAL_MS, mailed_at=now) for mail in mails}
    with write_transaction(using) as (_connection, now):
        document = json.dumps([max(since, until), tallies])
        return mails if store.replace(FAILURE_MAILS, document, before=before, now=now) else []


def give_back(using: str, mails: Sequence[Mail]) -> None:
    """Store the counts of mails that were not sent, so that any worker tries again later."""
    with write_transaction(using) as (connection, now):
        store, is_stored = health_store(connection), False
        while not is_stored:
            until, tallies = _parsed(before := store.record(FAILURE_MAILS))
            for key, tally, _subject, _text in mails:
                number = tally.number + tallies.get(key, Tally()).number
                tallies[key] = tally._replace(due_at=now + MAX_RETRY_DELAY_MS, number=number)
            document = json.dumps([until, tallies])
            is_stored = store.replace(FAILURE_MAILS, document, before=before, now=now)


def _parsed(text: str | None) -> tuple[int, dict[str, Tally]]:
    """Return the time until which failures are counted, and the tallies; none if damaged."""
    try:
        until, tallies = json.loads(text or "")
        return int(until), {key: Tally(*map(int, tally)) for key, tally in tallies.items()}
    except AttributeError, OverflowError, TypeError, ValueError:
        return 0, {}


def _mail(using: str, key: str, tally: Tally, *, now: int) -> Mail:
    name, _, error = key.partition("\n")
    count = "once" if tally.number == 1 else f"{tally.number} times"
    subject = printable(f"{name} has failed {count}" + (error and f": {error}"))
    ago = format_duration(abs(now - tally.mailed_at) // 60_000 * 60_000)
    period = f"since the last mail, {ago} ago" if tally.mailed_at else "so far"
    selection = _selection(using, key, tally.id)
    lines = [
        f"That is the number of calls that have failed for good {period}.",
        "Further failures with this error are counted, and mailed at most once an hour.",
        f"`manage.py mqlite errors` counts all; `manage.py mqlite show {tally.id}` has this one.",
        *_tenant(using, tally.id),
        f"Correct the cause; then `manage.py mqlite retry {selection}` retries them.",
        "",
        *_traceback(using, tally.id).split("\n"),
    ]
    return Mail(key, tally, subject, "\n".join(map(printable, lines)))


def _selection(using: str, key: str, id: int) -> str:
    """Return the arguments of `mqlite retry` that select the task and the error of a mail."""
    rows = get_model("Message").unscoped.using(using).filter(pk=id)
    row = rows.values_list("queue", "error_class", "dead_letter_reason").first()
    queue, error_class, reason = row or ("QUEUE", None, None)
    name, _, error = key.partition("\n")
    calls = f"--task {quote(name[5:])}" if name.startswith("Task ") else quote(queue)
    flag = "--reason" if reason and not error_class else "--error-class"
    return f"{calls} {flag} {quote(error or error_class or reason or 'CLASS')}"


def _tenant(using: str, id: int) -> list[str]:
    rows = get_model("Message").unscoped.using(using).filter(pk=id)
    schema = has_schemas() and rows.values_list(f"properties__{SCHEMA}", flat=True).first()
    return [f"It belongs to the tenant {schema}; all tenants are counted."] if schema else []


def _traceback(using: str, id: int) -> str:
    """Return that of the last error; none for a mail, whose errors often quote an address."""
    rows = get_model("Message").unscoped.using(using).filter(pk=id)
    queue, stored = rows.values_list("queue", "errors").first() or ("", None)
    errors = [] if is_mail_queue(queue) else stored_failures(stored)
    return (errors[-1].get("traceback") or errors[-1].get("message", "")) if errors else ""
