"""Write transactions on SQLite, which has one writer at a time.

The engine (`django_mqlite.sqlite3` or Django's own) decides how a writer waits for the lock. This
module makes sure that the lock is held before the time is read.
"""

import time
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from typing import TYPE_CHECKING, Any

from django.db import transaction
from django.db.backends.base.base import BaseDatabaseWrapper

from .. import timing
from ..store import for_connection
from ..store.database.transactions import BEGIN
from .django_internals import end_interrupted_block

if TYPE_CHECKING:
    from django.db.backends.sqlite3.base import DatabaseWrapper

    class Connection(DatabaseWrapper):
        """Django's wrapper with the attributes that its stubs lack."""

        transaction_mode: str | None


@contextmanager
def write_transaction(connection: Connection) -> Iterator[tuple[BaseDatabaseWrapper, int]]:
    """Acquire the write lock, then yield the connection and the time."""
    is_outermost = connection.get_autocommit()  # connects, which sets the mode
    mode = connection.transaction_mode
    # drain() simulates autocommit inside the transaction of a TestCase.
    begins = is_outermost and not connection.connection.in_transaction
    if is_outermost:
        connection.transaction_mode = "IMMEDIATE"  # whatever the project has configured
    elif not _holds_write_lock(connection):
        for_connection(connection).storage.acquire_write_lock()
    try:
        with transaction.atomic(connection.alias):
            yield connection, timing.now_ms()
    except BaseException:
        if begins:
            end_interrupted_block(connection)
        raise
    finally:
        connection.transaction_mode = mode


@contextmanager
def write_lock(connection: Connection) -> Iterator[tuple[BaseDatabaseWrapper, int]]:
    """Hold the write lock for one statement, without Django's atomic()."""
    if not connection.get_autocommit():
        if not _holds_write_lock(connection):
            for_connection(connection).storage.acquire_write_lock()
        yield connection, timing.now_ms()
        return
    if connection.connection.in_transaction:  # drain() simulates autocommit inside a TestCase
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


def _holds_write_lock(connection: Connection) -> bool:
    """Return whether the caller's transaction began as IMMEDIATE and so holds the write lock.

    With autocommit off, the driver begins the transaction, and not as IMMEDIATE.
    """
    begun_by_django = connection.connection.isolation_level is None
    return begun_by_django and connection.transaction_mode in ("IMMEDIATE", "EXCLUSIVE")


MAX_PAUSE = 0.05
"""The longest pause between two batches, in seconds."""


@contextmanager
def yield_to_other_writers(connection: Connection) -> Iterator[None]:
    """Run a batch, then pause as long as it took.

    On Django's engine a waiting writer sleeps up to 0.1 s between attempts, and would rarely
    find the lock free between batches without a pause.
    """
    started = time.monotonic()
    yield
    if connection.get_autocommit():
        time.sleep(min(time.monotonic() - started, MAX_PAUSE))


def service_connection(connection: Connection, lock_timeout: float) -> AbstractContextManager[None]:
    """Change nothing: the wait for the write lock has a timeout, and there is only one clock."""
    return nullcontext()


def limited_end(connection: Connection) -> AbstractContextManager[int]:
    """Yield the time. No timeout has to be set, because there is no server that could hang."""
    return nullcontext(timing.now_ms())


def is_in_transaction(driver: Any) -> bool:
    """Return whether the driver's connection has a transaction open."""
    return bool(driver.in_transaction)
