"""Write transactions on SQLite, which has one writer at a time.

The engine (`django_mqlite.sqlite3` or Django's own) decides how a writer waits for the lock. This
module makes sure that the lock is held before the time is read.
"""

import time
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from types import TracebackType
from typing import TYPE_CHECKING, Any

from django.db import transaction

from .. import timing
from ..store import for_connection
from ..store.sqlite.transactions import begin

if TYPE_CHECKING:
    from django.db.backends.sqlite3.base import DatabaseWrapper

    class Connection(DatabaseWrapper):
        """Django's wrapper with the attributes that its stubs lack."""

        transaction_mode: str | None


def write_transaction(
    connection: "Connection",
) -> AbstractContextManager[tuple["Connection", int]]:
    """Hold the write lock from the first line of the block, under which the time is read."""
    if getattr(connection, "can_begin_directly", False):
        return _DirectAtomic(connection)
    return _atomic(connection)


class _DirectAtomic(transaction.Atomic):
    """A faster outermost atomic block for an unobserved connection of the package's engine.

    It begins and commits on the driver, and leaves the connection in the same states as Django's
    block. Anything but a successful commit is left to Django.
    """

    def __init__(self, connection: "Connection") -> None:
        super().__init__(connection.alias, savepoint=True, durable=False)
        self._connection = connection

    def __enter__(self) -> Any:
        connection = self._connection
        try:
            connection.connection.begin()
            now = timing.now_ms()
        except BaseException:
            with connection.wrap_database_errors:
                connection.connection.rollback()
                raise
        connection.autocommit = False
        connection.in_atomic_block = connection.commit_on_exit = True
        connection.atomic_blocks += [self]  # append() would let a signal handler interrupt here
        return connection, now

    def __exit__(
        self,
        error_class: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        connection = self._connection
        if error_class or connection.needs_rollback or connection.savepoint_ids:
            super().__exit__(error_class, error, traceback)
            return
        try:
            with connection.wrap_database_errors:
                connection.connection.commit()
        except BaseException as failure:
            super().__exit__(type(failure), failure, failure.__traceback__)
            raise
        connection.in_atomic_block = connection.errors_occurred = False
        connection.autocommit = True
        connection.atomic_blocks.pop()
        if connection.run_on_commit:
            connection.run_and_clear_commit_hooks()


@contextmanager
def _atomic(connection: "Connection") -> Iterator[tuple["Connection", int]]:
    is_outermost = connection.get_autocommit()  # connects, which sets the mode
    mode = connection.transaction_mode
    if is_outermost:
        connection.transaction_mode = "IMMEDIATE"  # whatever the project has configured
    elif not _holds_write_lock(connection):
        for_connection(connection).storage.acquire_write_lock()
    try:
        with transaction.atomic(connection.alias):
            yield connection, timing.now_ms()
    finally:
        connection.transaction_mode = mode


def write_lock(
    connection: "Connection",
) -> AbstractContextManager[tuple["Connection", int]]:
    """Hold the write lock for one statement, without Django's atomic()."""
    if getattr(connection, "can_begin_directly", False):
        return _DirectTransaction(connection)
    if connection.in_atomic_block and _holds_write_lock(connection):
        return nullcontext((connection, timing.now_ms()))
    return _write_lock(connection)


class _DirectTransaction:
    """A transaction on the driver for one statement, which needs no hooks and no savepoints.

    BEGIN and COMMIT are explicit: with an unfinished write on the connection, a statement in
    autocommit mode would report a message that is not committed.
    """

    def __init__(self, connection: "Connection") -> None:
        self._connection = connection

    def __enter__(self) -> tuple["Connection", int]:
        try:
            self._connection.connection.begin()
            return self._connection, timing.now_ms()
        except BaseException:
            self._connection.rollback()
            with self._connection.wrap_database_errors:
                raise

    def __exit__(self, error_class: object, *_: object) -> None:
        connection = self._connection
        try:
            if error_class is None:
                connection.connection.commit()
        except Exception:
            with connection.wrap_database_errors:
                raise
        finally:
            if connection.connection.in_transaction:
                connection.rollback()


@contextmanager
def _write_lock(connection: "Connection") -> Iterator[tuple["Connection", int]]:
    if not connection.get_autocommit():
        if not _holds_write_lock(connection):
            for_connection(connection).storage.acquire_write_lock()
        yield connection, timing.now_ms()
        return
    if connection.connection.in_transaction:  # a TestCase's, in which drain() runs in autocommit
        with transaction.atomic(connection.alias):
            yield connection, timing.now_ms()
        return
    try:
        begin(connection)
        yield connection, timing.now_ms()
        connection.commit()
    except BaseException:
        connection.rollback()
        raise


def _holds_write_lock(connection: "Connection") -> bool:
    """Return whether the caller's transaction began as IMMEDIATE and so holds the write lock.

    With autocommit off, the driver begins the transaction, and not as IMMEDIATE.
    """
    begun_by_django = connection.connection.isolation_level is None
    return begun_by_django and connection.transaction_mode in ("IMMEDIATE", "EXCLUSIVE")


MAX_PAUSE = 0.05
"""Seconds."""


@contextmanager
def yield_to_other_writers(connection: "Connection") -> Iterator[None]:
    """Run a batch, then pause as long as it took.

    On Django's engine a waiting writer sleeps up to 0.1 s between attempts, and would rarely
    find the lock free between batches without a pause.
    """
    started = time.monotonic()
    yield
    if connection.get_autocommit():
        time.sleep(min(time.monotonic() - started, MAX_PAUSE))


def service_connection(
    connection: "Connection", lock_timeout: float
) -> AbstractContextManager[None]:
    """Change nothing: the wait for the write lock has a timeout, and there is only one clock."""
    return nullcontext()


def is_in_transaction(driver: Any) -> bool:
    """Return whether the driver's connection has a transaction open."""
    return bool(driver.in_transaction)
