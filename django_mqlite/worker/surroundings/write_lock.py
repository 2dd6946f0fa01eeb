"""A handler's wait for the write lock of the queue's SQLite database.

The project's timeout suits requests. With it, one long transaction would fail every other task that
writes, and the retries would repeat their side effects. So handlers wait much longer. They also do
so in a deadlock with one of the project's own locks, because that looks like a slow transaction.
"""

import time
from collections.abc import Callable
from functools import partial
from threading import get_ident, local
from typing import Any

from django.db import OperationalError

from ...logs import current_message
from ...sqlite3.connection import Connection
from ...sqlite3.driver import is_busy
from ...sqlite3.statements import WRITE
from ...utils.foreign_code import own_wrapper
from ..brief_logger import logger
from ..stop_signals import current_subprocesses
from .activity import current_activity

WRITE_LOCK_TIMEOUT = 600.0
"""Seconds that a handler waits at most, because it can deadlock with itself on two connections."""

LONG_WAIT = 10.0
"""Seconds after which a wait is logged."""

RETRY_INTERVAL = 0.5
"""Seconds that Django's engine waits inside SQLite, where a wait cannot be logged or ended."""

_logged_wait = local()


def wait_longer(connection: Any) -> None:
    """Extend the timeout of a handler's new connection."""
    driver = connection.connection
    if isinstance(driver, Connection):
        driver.on_wait = partial(_on_wait, connection)
        driver.is_cleaning_up = _is_cleaning_up
        driver.timeout = max(WRITE_LOCK_TIMEOUT, driver.timeout)
    else:
        _set_busy_timeout(connection, _longest_wait(connection))
        if _retry_write not in connection.execute_wrappers:
            connection.execute_wrappers.insert(0, _retry_write)


def _is_cleaning_up() -> bool:
    subprocesses = current_subprocesses.get()
    return subprocesses is not None and subprocesses.delivery.is_interrupted


def _on_wait(connection: Any, seconds: float) -> None:
    """Extend the handler's timeout by the time that it has waited, and log a long wait.

    A second thread of a synchronous handler does not extend it. That thread may be waiting for the
    handler's own transaction, and the timeout has to end such a deadlock.
    """
    activity = current_activity.get()
    if activity is not None and activity.delivery.code.thread in (None, get_ident()):
        activity.delivery.exclude_wait(seconds)
    _log_if_long(connection.connection.waiting_since)


@own_wrapper
def _retry_write(
    execute: Callable[..., Any], sql: str, params: Any, many: bool, context: dict[str, Any]
) -> Any:
    """Wait in short steps on Django's engine. A partial executemany() cannot be repeated."""
    if many or not WRITE.match(sql):
        return execute(sql, params, many, context)
    connection, started = context["connection"], time.monotonic()
    longest = _longest_wait(connection)
    _set_busy_timeout(connection, RETRY_INTERVAL)
    try:
        while True:
            try:
                return execute(sql, params, many, context)
            except OperationalError as error:
                waited = time.monotonic() - started  # none, if the transaction has already read
                if not (is_busy(error.__cause__ or error) and RETRY_INTERVAL <= waited < longest):
                    raise
            _log_if_long(started)
    finally:
        _set_busy_timeout(connection, longest)


def _log_if_long(started: float) -> None:
    """Log each long wait once, in another thread: a log handler may need this one's connection."""
    waited = time.monotonic() - started
    if waited >= LONG_WAIT and getattr(_logged_wait, "started", None) != started:
        _logged_wait.started, message = started, current_message.get()
        logger.warning(
            "%s has waited %.0f s for SQLite's write lock, and is still waiting; look for slow "
            "work inside atomic(), or for a deadlock with one of your own locks",
            f"#{message.id} of {message.queue}" if message else "a worker thread",
            waited,
        )


def _longest_wait(connection: Any) -> float:
    return max(WRITE_LOCK_TIMEOUT, float(connection.settings_dict["OPTIONS"].get("timeout", 5)))


def _set_busy_timeout(connection: Any, seconds: float) -> None:
    with connection.wrap_database_errors:
        connection.connection.execute(f"PRAGMA busy_timeout = {int(seconds * 1_000)}").fetchall()
