"""Write transactions on SQLite, which has one writer at a time.

The engine (`django_mqlite.sqlite3` or Django's own) decides how a writer waits for the lock. This
module makes sure that the time is read after that wait.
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


def write_lock(connection: Any) -> AbstractContextManager[tuple[Any, Any]]:
    """Prepare for one statement, without Django's atomic(); if possible, it commits by itself."""
    if getattr(connection, "can_write_directly", False):
        return nullcontext((connection, _TIME_OF_ATTEMPT))
    if connection.get_autocommit():
        return _own_transaction(connection)
    if not _holds_write_lock(connection):
        ACQUIRE_WRITE_LOCK.run(connection)
    return nullcontext((connection, timing.now_ms()))


class _TimeOfAttempt:
    """A parameter whose value is the time at which the driver binds it.

    The engine executes a statement again while the lock is held, so the time is that of the
    attempt that gets the lock.
    """

    def __conform__(self, protocol: object) -> int:
        return timing.now_ms()


_TIME_OF_ATTEMPT = _TimeOfAttempt()


@contextmanager
def _own_transaction(connection: Any) -> Iterator[tuple[Any, int]]:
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
