"""Let the worker's threads use a handler's SQLite connection only between the handler's calls.

SQLite locks a connection during each call, and Python's driver can wait for that lock while it
holds the GIL. In current versions of SQLite, even reading `in_transaction` takes the lock. If the
handler's query then needs the GIL, as Django's SQL functions do, the whole process deadlocks.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from threading import RLock
from types import TracebackType
from typing import Any

from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.backends.utils import CursorWrapper

from .cancelled_queries import CancellableCalls

CANCELLED = "interrupted"
"""SQLite's message for SQLITE_INTERRUPT."""


class DriverCalls(CancellableCalls):
    """The `wrap_database_errors` of a SQLite connection, which knows whether a call is running."""

    def __init__(self, connection: BaseDatabaseWrapper, raise_due: Callable[[], None]) -> None:
        super().__init__(connection, raise_due)
        self._guard = RLock()
        self._running = 0
        self._postponed: Callable[[], None] | None = None

    def __enter__(self) -> None:
        with self._guard:
            self._running += 1

    def __exit__(
        self,
        error_class: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        if error is not None and error.args == (CANCELLED,):
            self._note_rollback()
        self._leave()
        super().__exit__(error_class, error, traceback)

    def _note_rollback(self) -> None:
        """Keep the rest of an atomic() from running in autocommit mode.

        SQLite rolls the whole transaction back when a write is cancelled.
        """
        if self.wrapper.in_atomic_block and not self.wrapper.connection.in_transaction:
            self.wrapper.needs_rollback = True

    def _leave(self) -> None:
        with self._guard:
            self._running -= 1
            if self._postponed and self._running <= 0:
                action, self._postponed = self._postponed, None
                action()

    def between_calls(self, rows: Iterator[Any]) -> Iterator[Any]:
        """Yield the parameters of executemany(). SQLite is idle while the project computes them."""
        while True:
            self._leave()
            try:
                row = next(rows)
            except StopIteration:
                return
            finally:
                self.__enter__()
            yield row

    @property
    def is_running(self) -> bool:
        return self._running > 0

    def is_in_transaction(self) -> bool:
        """Return whether a transaction is open. During a call, only Django's are known."""
        with self._guard:
            if self.is_running:
                return not self.wrapper.autocommit
            return bool(self.wrapper.connection and self.wrapper.connection.in_transaction)

    def when_idle(self, action: Callable[[], None]) -> None:
        """Call `action` now, or else in the handler's thread as soon as its call has ended."""
        with self._guard:
            if self.is_running:
                self._postponed = action
            else:
                action()


def calls_of(connection: BaseDatabaseWrapper) -> DriverCalls | None:
    calls = connection.wrap_database_errors
    return calls if isinstance(calls, DriverCalls) else None


@contextmanager
def calls_row_by_row() -> Iterator[None]:
    """Track each fetched row as a call of its own, and likewise each row of executemany().

    For Django, a whole loop over a cursor is one call. The worker rolls back only between calls, so
    a handler that is stuck in the body of such a loop would keep the write lock.
    """
    iterate, execute_many = CursorWrapper.__iter__, CursorWrapper.executemany

    def iterate_rows(self: CursorWrapper) -> Iterator[Any]:
        return iter(self.fetchone, None) if calls_of(self.db) else iterate(self)

    def execute_rows(self: CursorWrapper, sql: str, param_list: Any) -> Any:
        if isinstance(param_list, Iterator) and (calls := calls_of(self.db)):
            param_list = calls.between_calls(param_list)
        return execute_many(self, sql, param_list)

    cursor_class: Any = CursorWrapper
    cursor_class.__iter__, cursor_class.executemany = iterate_rows, execute_rows
    try:
        yield
    finally:
        cursor_class.__iter__, cursor_class.executemany = iterate, execute_many
