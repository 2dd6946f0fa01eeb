"""Recognize the errors of a database that is busy or away, and limit the waits for it."""

from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from typing import Any

from django.db import Error, OperationalError, connections
from django.db.backends.base.base import BaseDatabaseWrapper

from ..libsql.errors import OutcomeUnknown, RequestFailed, TransactionTooLarge
from ..sqlite3.checkpoints import checkpoint_file
from ..sqlite3.driver import SQLITE_BUSY_SNAPSHOT
from ..store.base.connection_state import state_of
from ..utils.foreign_code import get_logger
from . import (
    can_commit,
    close_broken_connection,
    engine_module,
    is_lock_conflict,
    own_settings,
    vendor_module,
)
from .notifier import database_path

logger = get_logger("django_mqlite")

LOCK_TIMEOUT = 5
"""Seconds that a transaction of the package waits for a lock on PostgreSQL."""

LARGE_WRITE = 1024 * 1024
"""The bytes for which the usual timeouts suffice."""


SQLITE_OUTAGES = ("database is locked", "disk is full", "disk I/O error")

QUERY_CANCELED = "57014"

POSTGRESQL_OUTAGES = ("08", "25P03", "53", "57")
"""The SQLSTATEs of a lost connection, an idle transaction, a lack of resources and a shutdown."""


def is_outage(using: str, error: BaseException) -> bool:
    """Return whether the same query may succeed later; close the connection if it is broken.

    Call it outside of a transaction.
    """
    if isinstance(error, RequestFailed):
        return not isinstance(error, TransactionTooLarge)
    if connections[using].vendor == "sqlite":
        if is_on_old_snapshot(connections[using], error):
            return False
        is_known = any(text in str(error) for text in SQLITE_OUTAGES)
        return is_known and isinstance(error, OperationalError)
    sqlstate = getattr(error.__cause__, "sqlstate", None) or ""
    if close_broken_connection(using) or is_lock_conflict(error):
        return True
    if not sqlstate:  # atomic() replaces a broken connection itself
        driver = connections[using].Database  # type: ignore[attr-defined]
        return isinstance(error.__cause__, driver.OperationalError | driver.InterfaceError)
    return sqlstate.startswith(POSTGRESQL_OUTAGES)


def is_locked(connection: BaseDatabaseWrapper, error: BaseException) -> bool:
    """Return whether another transaction has made this one fail, which certainly wrote nothing.

    Call it outside of a transaction.
    """
    if connection.vendor == "sqlite":
        return "database is locked" in str(error) and not isinstance(error, RequestFailed)
    if getattr(error.__cause__, "sqlstate", None) != QUERY_CANCELED:
        return is_lock_conflict(error)
    with connection.cursor() as cursor:  # without that timeout, somebody wants the wait to end
        cursor.execute("SHOW statement_timeout")
        return bool(cursor.fetchone()[0] != "0")


def is_on_old_snapshot(connection: Any, error: BaseException) -> bool:
    """Return whether a half-read cursor keeps the connection from ever writing.

    pysqlite3 has no error code for that, but SQLite refuses a checkpoint beside such a cursor.
    """
    if "database is locked" not in str(error):
        return False
    driver = connection.Database
    if hasattr(driver, "SQLITE_BUSY_SNAPSHOT") or not hasattr(error.__cause__, "sqlite_errorcode"):
        return getattr(error.__cause__, "sqlite_errorcode", 0) == SQLITE_BUSY_SNAPSHOT
    try:
        if connection.connection is not None and (path := database_path(connection.alias)):
            checkpoint_file(connection.connection.cursor(driver.Cursor), path)
    except driver.Error as refusal:
        return "table is locked" in str(refusal)
    return False


@contextmanager
def optional_write(using: str, subject: str) -> Iterator[None]:
    """Log a database error of the block, which needs its own transaction or savepoint.

    An error that has ended the caller's transaction is raised, because the caller's work is undone.
    """
    connection, could_commit = connections[using], can_commit(using)
    try:
        yield
    except Error as error:
        if could_commit and not can_commit(using):
            raise
        logger.warning("%s was not stored: %s", subject, str(error).partition("\n")[0])
        if connection.autocommit and not connection.in_atomic_block:
            close_broken_connection(using)


@contextmanager
def limited_waits(using: str, *, lock_timeout: float | None = LOCK_TIMEOUT) -> Iterator[None]:
    """Limit the waits of the package's queries on one of the project's connections.

    A locked row or a silent server would otherwise block the caller indefinitely. With
    `lock_timeout=None`, only the wait for an answer is limited, so a transaction can continue after
    the block. This does nothing in a transaction, on a service connection, or on SQLite.
    """
    connection = connections[using]
    state = state_of(connection)
    is_limited = state.lock_timeout is not None or state.is_borrowed
    if connection.vendor != "postgresql" or connection.in_atomic_block or is_limited:
        yield
        return
    is_pooled = connection.settings_dict["OPTIONS"].get("pool")
    with (
        nullcontext() if is_pooled else own_settings(connection),
        vendor_module("postgresql").borrowed_connection(connection, lock_timeout),
    ):
        yield


def limited_end(using: str) -> AbstractContextManager[int]:
    """Set timeouts for the rest of the project's transaction, and yield the time.

    If the connection hung during the completion or the commit, the client would wait forever and
    the server would keep the transaction's locks.
    """
    connection = connections[using]
    block: AbstractContextManager[int] = engine_module(connection).limited_end(connection)
    return block


def allow_time_for(connection: BaseDatabaseWrapper, size: int) -> None:
    """Extend the timeouts of the open transaction in proportion to the bytes that it writes.

    The server receives nothing while the driver encodes them, and is silent while it stores them.
    """
    if size > LARGE_WRITE and connection.vendor == "postgresql":
        vendor_module("postgresql").extend_timeouts(connection, size / LARGE_WRITE)


class FailedAfterCommit(OperationalError):
    """A claim has committed, but a later query has failed, so its messages were not returned."""


def may_have_committed(error: BaseException) -> bool:
    """Return False if a server has answered that the transaction failed."""
    if isinstance(error, RequestFailed):
        return isinstance(error, OutcomeUnknown)
    while error.__cause__ is not None:
        error = error.__cause__
    sqlstate = getattr(error, "sqlstate", None)
    return sqlstate is None or bool(sqlstate.startswith(("08", "57P")))
