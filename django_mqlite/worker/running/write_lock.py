"""A handler's wait for the write lock of the queue's SQLite database.

The project's timeout suits requests. With it, one long transaction would fail every other task that
writes, so handlers wait much longer. But a waiting handler may hold a lock of the project's that
the writer needs, and such a deadlock also blocks the site's writes. The project's timeout therefore
still applies while the writer is stalled.
"""

import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial
from pathlib import Path
from threading import get_ident
from typing import Any

from django.db import OperationalError

from ...sqlite3.connection import Connection, is_busy, locked_error
from ...sqlite3.paths import STALLED
from ...sqlite3.statements import WRITE
from ...transactions.lock_waits import STALLED_TASK
from ...transactions.notifier.sqlite import notifier_path
from .cancellation import current_activity
from .sqlite_calls import calls_of

WRITE_LOCK_TIMEOUT = 600.0
"""Seconds that a handler waits at most."""

STALLED_AFTER = 20.0
"""Seconds without a query after which a handler that holds the write lock is stalled."""

STALLED_WRITER = (
    f"{STALLED_TASK} for {STALLED_AFTER:g} s without a query, and may be waiting "
    "for a lock that this one holds. Acquire locks and do slow work outside of atomic()."
)

REPORT_LIFETIME = 3.0
"""Seconds until a report expires. It is renewed each second, unless its process was killed."""

RETRY_INTERVAL = 0.5
"""Seconds that Django's engine waits inside SQLite, where nothing can end the wait."""


def wait_longer(connection: Any) -> None:
    """Extend the timeout of a handler's new connection."""
    driver = connection.connection
    if isinstance(driver, Connection):
        driver.on_wait = partial(_on_wait, connection, driver.timeout)
        driver.timeout = max(WRITE_LOCK_TIMEOUT, driver.timeout)
    else:
        _set_busy_timeout(connection, max(WRITE_LOCK_TIMEOUT, _timeout_of(connection)))
        if _retry_write not in connection.execute_wrappers:
            connection.execute_wrappers.insert(0, _retry_write)


def _on_wait(connection: Any, timeout: float, seconds: float) -> None:
    """Extend the handler's timeout by the time that it has waited, and end a possible deadlock.

    A second thread of a synchronous handler does not extend it. That thread may be waiting for the
    handler's own transaction, and the timeout has to end such a deadlock.
    """
    activity = current_activity.get()
    if activity is not None and activity.delivery.code.thread in (None, get_ident()):
        activity.delivery.exclude_wait(seconds)
    waited = time.monotonic() - connection.connection.waiting_since
    if waited >= timeout and _is_writer_stalled(connection):
        raise locked_error(STALLED_WRITER)


def _retry_write(
    execute: Callable[..., Any], sql: str, params: Any, many: bool, context: dict[str, Any]
) -> Any:
    """Wait in short steps on Django's engine. A partial executemany() cannot be repeated."""
    if many or not WRITE.match(sql):
        return execute(sql, params, many, context)
    connection, started = context["connection"], time.monotonic()
    timeout = _timeout_of(connection)
    longest = max(WRITE_LOCK_TIMEOUT, timeout)
    _set_busy_timeout(connection, RETRY_INTERVAL)
    try:
        while True:
            try:
                return execute(sql, params, many, context)
            except OperationalError as error:
                waited = time.monotonic() - started  # none, if the transaction has already read
                if not (is_busy(error.__cause__ or error) and RETRY_INTERVAL <= waited < longest):
                    raise
                if waited >= timeout and _is_writer_stalled(connection):
                    raise OperationalError(f"{error}: {STALLED_WRITER}") from error.__cause__
    finally:
        _set_busy_timeout(connection, longest)


def _timeout_of(connection: Any) -> float:
    return float(connection.settings_dict["OPTIONS"].get("timeout", 5))


def _set_busy_timeout(connection: Any, seconds: float) -> None:
    with connection.wrap_database_errors:
        connection.connection.execute(f"PRAGMA busy_timeout = {int(seconds * 1_000)}").fetchall()


def _is_writer_stalled(connection: Any) -> bool:
    with suppress(OSError):
        if report := notifier_path(connection, STALLED):
            return abs(time.time() - report.stat().st_mtime) < REPORT_LIFETIME
    return False


_reports: set[Path] = set()


def report_stalls(connections: Iterable[Any]) -> None:
    """Keep a file beside the database while one of the connections is a stalled writer.

    Handlers in other processes need to know, and nothing can be written to the database.
    """
    stalled = filter(_is_stalled, connections)
    current = {path for connection in stalled if (path := notifier_path(connection, STALLED))}
    for path in _reports | current:
        with suppress(OSError):
            if path in current:
                path.touch()
            else:
                path.unlink()
    _reports.clear()
    _reports.update(current)


def _is_stalled(connection: Any) -> bool:
    calls = calls_of(connection)
    if calls is None or calls.idle_seconds() < STALLED_AFTER:
        return False
    driver = connection.connection
    return driver.has_turn if isinstance(driver, Connection) else calls.is_in_transaction()
