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
from ..store.sqlite.base import ACQUIRE_WRITE_LOCK, BEGIN


@contextmanager
def write_transaction(connection: Any) -> Iterator[tuple[Any, int]]:
    """Hold the write lock from the first line of the block, under which the time is read."""
    is_outermost = connection.get_autocommit()  # connects, which sets the mode
    mode = connection.transaction_mode
    if is_outermost:
        connection.transaction_mode = "IMMEDIATE"  # whatever the project has configured
    elif not _holds_write_lock(connection):
        ACQUIRE_WRITE_LOCK.run(connection)
    try:
        with transaction.atomic(connection.alias):
            yield connection, timing.now_ms()
    finally:
        connection.transaction_mode = mode


def write_lock(connection: Any) -> AbstractContextManager[tuple[Any, int]]:
    """Hold the write lock for one statement, without Django's atomic()."""
    is_direct = connection.autocommit and getattr(connection, "is_unobserved", False)
    if is_direct and not connection.connection.in_transaction:
        return _DirectTransaction(connection)
    return _write_lock(connection)


class _DirectTransaction:
    """A transaction that runs directly on a connection of the package's engine."""

    def __init__(self, connection: Any) -> None:
        self._connection = connection

    def __enter__(self) -> tuple[Any, int]:
        try:
            self._connection.begin_directly()
            return self._connection, timing.now_ms()
        except BaseException:
            self._connection.rollback()
            raise

    def __exit__(self, error_class: object, *_: object) -> None:
        connection = self._connection
        try:
            if error_class is None:
                with connection.wrap_database_errors:
                    connection.connection.commit()
        finally:
            if connection.connection.in_transaction:
                connection.rollback()


@contextmanager
def _write_lock(connection: Any) -> Iterator[tuple[Any, int]]:
    if not connection.get_autocommit():
        if not _holds_write_lock(connection):
            ACQUIRE_WRITE_LOCK.run(connection)
        yield connection, timing.now_ms()
        return
    if connection.connection.in_transaction:  # a TestCase's, in which drain() runs in autocommit
        with transaction.atomic(connection.alias):
            yield connection, timing.now_ms()
        return
    try:
        BEGIN.run(connection)
        yield connection, timing.now_ms()
        connection.commit()
    except BaseException:
        connection.rollback()
        raise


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
