"""Write transactions on SQLite, which has one writer at a time.

The engine (`django_mqlite.sqlite3` or Django's own) decides how a writer waits for the lock. This
module makes sure that the lock is held before the time is read.
"""

import time
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from typing import Any

from django.db import transaction

from .. import timing
from ..store.sqlite.base import ACQUIRE_WRITE_LOCK


@contextmanager
def write_transaction(connection: Any) -> Iterator[tuple[Any, int]]:
    """Hold the write lock from the first line of the block, under which the time is read."""
    direct = connection.direct_atomic() if hasattr(connection, "direct_atomic") else None
    is_outermost = direct or connection.get_autocommit()  # connects, which sets the mode
    mode = connection.transaction_mode
    if is_outermost:
        connection.transaction_mode = "IMMEDIATE"  # whatever the project has configured
    elif not _holds_write_lock(connection):
        ACQUIRE_WRITE_LOCK.run(connection)
    try:
        with direct or transaction.atomic(connection.alias):
            yield connection, timing.now_ms()
    finally:
        connection.transaction_mode = mode


def write_lock(connection: Any) -> AbstractContextManager[tuple[Any, int]]:
    """Prepare for one statement. Outside a transaction, it reads the time and commits itself."""
    if connection.connection is None:
        connection.ensure_connection()
    if not connection.autocommit:
        if not _holds_write_lock(connection):
            ACQUIRE_WRITE_LOCK.run(connection)
        return nullcontext((connection, timing.now_ms()))
    if _provide_clock(connection):
        return nullcontext((connection, 0))
    return write_transaction(connection)


def _provide_clock(connection: Any) -> bool:
    """Define the SQL function mqlite_now(); return False if it is not safe to call.

    It waits for the GIL while SQLite holds a mutex. That can deadlock threads which share the
    connection or a database in memory, as they do in tests.
    """
    if connection.allow_thread_sharing:
        return False
    if getattr(connection, "driver_with_clock", None) is not connection.connection:
        if connection.is_in_memory_db():
            return False
        try:
            connection.connection.create_function("mqlite_now", 0, timing.now_ms)
        except connection.Database.Error:  # another wrapper has defined it, and a query is open
            return False
        connection.driver_with_clock = connection.connection
    return True


def _holds_write_lock(connection: Any) -> bool:
    """Return whether the caller's transaction began as IMMEDIATE and so holds the write lock.

    With autocommit off, the driver begins the transaction, and not as IMMEDIATE.
    """
    begun_by_django = connection.connection.isolation_level is None
    return begun_by_django and connection.transaction_mode in ("IMMEDIATE", "EXCLUSIVE")


MAX_PAUSE = 0.05
"""Seconds."""


@contextmanager
def yield_to_other_writers(connection: Any) -> Iterator[None]:
    """Run a batch, then pause as long as it took.

    On Django's engine a waiting writer sleeps up to 0.1 s between attempts, and would rarely
    find the lock free between batches without a pause.
    """
    started = time.monotonic()
    yield
    if connection.get_autocommit():
        time.sleep(min(time.monotonic() - started, MAX_PAUSE))


def service_connection(connection: Any, lock_timeout: float) -> AbstractContextManager[None]:
    """Change nothing: the wait for the write lock has a timeout, and there is only one clock."""
    return nullcontext()


def is_in_transaction(driver: Any) -> bool:
    """Return whether the driver's connection has a transaction open."""
    return bool(driver.in_transaction)
