"""Mail each kind of logged error at most once an hour, however many calls repeat it.

The processes share the time of each kind's next mail in a row of mqlite_meta. Each also remembers
it, so a repeated error costs no query, and is limited even without the database.
"""

import json
import logging
import sys
from collections.abc import Callable
from contextlib import suppress
from copy import copy
from functools import partial
from threading import current_thread
from traceback import walk_tb

from django.conf import settings
from django.db import connections
from django.utils.log import AdminEmailHandler

from ... import timing
from ...logs import FRAMEWORKS
from ...routers import queue_alias
from ...transactions import write_transaction
from ...transactions.django_internals import is_test_run
from ...utils.foreign_code import call_briefly, get_logger, safe_repr
from ...utils.formatting import printable
from ..store.health import ERROR_MAILS, health_store
from .mail import emit
from .stored import MAIL_INTERVAL_MS, MAX_RETRY_DELAY_MS

logger = get_logger("django_mqlite.failures")

MAX_KINDS = 50
"""Further kinds share one mail an hour."""

OTHER = "other"

DATABASE_TIMEOUT, TIMEOUT_IN_TRANSACTION = 2.0, 0.2
"""Seconds to wait for the row. The caller's own transaction may hold SQLite's write lock."""

CALLERS = (*FRAMEWORKS, "asgiref", "concurrent", "contextlib", "django_mqlite", "sentry_sdk")
"""The packages that call the project's code. Their frames do not tell two errors apart."""

NOTE = "Further errors of this kind are only logged, and mailed again after an hour."

_due_at: dict[str, int] = {}


def mail_error(handler: logging.Handler, record: logging.LogRecord, using: str | None) -> bool:
    """Mail the record if its kind is due; return True to leave it to the handler instead."""
    if is_test_run() or (not settings.ADMINS and type(handler) is AdminEmailHandler):
        return True  # a test's mails must not depend on earlier tests
    kind, now = f"{handler.name} {kind_of(record)}", timing.now_ms()
    if _is_quiet(_due_at.get(kind, 0), now) or not (mail := _filtered(handler, record)):
        return False
    _due_at[kind] = now + MAIL_INTERVAL_MS
    if due_at := _with_database(partial(_take_turn, kind, now=now), using):
        _due_at[kind] = due_at
    elif error := emit(handler, mail):
        _due_at[kind] = now + MAX_RETRY_DELAY_MS
        _with_database(partial(_give_back, kind, now=now), using)
        logger.warning("an error was not mailed: %s", printable(safe_repr(error)))
    return False


def kind_of(record: logging.LogRecord) -> str:
    """Return who has logged the record, the class of its error, and the functions that have failed.

    Those are the project's outermost and innermost one, because receivers can share a decorator.
    The text is no part of the kind, because it names a call and may quote its data.
    """
    error_class, _, traceback = record.exc_info or sys.exc_info()
    frames = ((str(f.f_globals.get("__name__")), f.f_code) for f, _ in walk_tb(traceback))
    own = [f"{name}.{code.co_qualname}" for name, code in frames if not _is_caller(name)]
    place = f"{record.name} {record.module}:{record.lineno}"
    return (
        " ".join([place, error_class.__name__, *own[:1], *own[1:][-1:]]) if error_class else place
    )


def _is_caller(module: str) -> bool:
    return module.partition(".")[0] in CALLERS


def _is_quiet(due_at: int, now: int) -> bool:
    return 0 < due_at - now < 2 * MAIL_INTERVAL_MS  # a later time means a clock that was set back


def _filtered(handler: logging.Handler, record: logging.LogRecord) -> logging.LogRecord | None:
    """Return the record to mail, unless a filter of the project drops it, as Django's in DEBUG."""
    mail = copy(record)
    vars(mail).update(is_alert_mail=True, stack_info=f"{record.stack_info or ''}\n{NOTE}")
    if not (passed := handler.filter(mail)):
        return None
    return passed if isinstance(passed, logging.LogRecord) else mail


def _with_database(function: Callable[[str], int | None], using: str | None) -> int | None:
    """Call the function with the alias; return None if it fails or takes too long.

    It runs in its own thread, because the caller may be in a transaction or in an event loop.
    """
    results: list[int | None] = [None]

    def run() -> None:
        with suppress(Exception):  # a second mail is better than none
            try:
                results.append(function(using or queue_alias()))
            finally:
                if current_thread() is not caller:
                    connections.close_all()

    caller = current_thread()
    is_atomic = any(c.in_atomic_block for c in connections.all(initialized_only=True))
    call_briefly(run, TIMEOUT_IN_TRANSACTION if is_atomic else DATABASE_TIMEOUT)
    return results[-1]


def _take_turn(kind: str, using: str, *, now: int) -> int | None:
    """Return the time of the kind's next mail; if it is due, delay it and return None."""
    while True:
        before, times = _read(using, now)
        key = kind if kind in times or len(times) < MAX_KINDS else OTHER
        if key in times:
            return times[key]
        if _replace(using, before, times | {key: now + MAIL_INTERVAL_MS}):
            return None


def _give_back(kind: str, using: str, *, now: int) -> None:
    """Shorten the pause after a mail that was refused."""
    while True:
        before, times = _read(using, now)
        key = kind if kind in times or OTHER not in times else OTHER
        if _replace(using, before, times | {key: now + MAX_RETRY_DELAY_MS}):
            return


def _read(using: str, now: int) -> tuple[str | None, dict[str, int]]:
    """Return the row, and the times of the kinds that are not due; none if it is damaged."""
    text = health_store(connections[using]).record(ERROR_MAILS)
    try:
        return text, {k: at for k, at in json.loads(text or "").items() if _is_quiet(at, now)}
    except AttributeError, TypeError, ValueError:
        return text, {}


def _replace(using: str, before: str | None, times: dict[str, int]) -> bool:
    with write_transaction(using) as (connection, now):
        store = health_store(connection)
        return store.replace(ERROR_MAILS, json.dumps(times), before=before, now=now)
