"""A cursor that finishes a write before its caller fetches the rows of RETURNING.

Outside a transaction, SQLite commits and releases the write lock only after the last row. If the
turn ended before that, the next writer would find the database locked, and sleep. An
unfinished write also outlives a rollback, and then keeps later writes from committing.
"""

from collections import deque
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from .driver import Database


class ReturningCursor(Database.Cursor):  # type: ignore[misc]
    """A cursor that keeps the rows of a finished write in memory.

    Each fetch calls the driver first, which raises if the cursor or its connection is closed.
    """

    _returned: deque[Any] | None = None
    _count = 0

    @property
    def rowcount(self) -> int:
        """The number of changed rows. pysqlite3 reads it before a write with RETURNING ends."""
        reported: int = super().rowcount
        return reported if self._returned is None or reported < 0 else self._count or reported

    def run_to_end(self, write: Callable[..., Any], *arguments: Any) -> Any:
        """Call `write`, a method of the driver's cursor, and read the rows that it returns."""
        row_factory: Any = self.row_factory  # type: ignore[has-type]
        try:
            self.row_factory = None  # applied by each fetch, because the caller may still change it
            write(*arguments)
            self._returned = deque(super().fetchall())
            self._count = len(self._returned)
        except BaseException:
            # After an error in a converter, for example, the statement still holds the lock.
            with suppress(Database.Error):
                super().execute("")
            raise
        finally:
            self.row_factory = row_factory
        return self

    def fetchone(self) -> Any:
        row = super().fetchone()
        return self._take(1)[0] if self._returned else row

    def fetchmany(self, size: int | None = None) -> Any:
        size = self.arraysize if size is None else size
        rows = super().fetchmany(size)
        return self._take(size) if self._returned else rows

    def fetchall(self) -> Any:
        rows = super().fetchall()
        return self._take(-1) if self._returned else rows

    def __next__(self) -> Any:
        return self.fetchone() if self._returned else super().__next__()

    def _take(self, size: int) -> list[Any]:
        """Remove and return up to `size` rows; a negative size means all, as for the driver."""
        returned = self._returned or deque()
        count = size if 0 <= size < len(returned) else len(returned)
        rows = [returned.popleft() for _ in range(count)]
        return [self.row_factory(self, row) for row in rows] if self.row_factory else rows
