"""The cursor of `QuerySet.iterator()`, which lets the body of its loop write.

A query with unread rows keeps its connection on a snapshot, and SQLite refuses to write from a
snapshot once another connection has committed. A worker commits all the time, so a loop that
enqueues a task for each row would fail. Instead, the remaining rows are then read into memory.
"""

from collections import deque
from typing import Any

from .cursor import Cursor


class ReadsAhead(Cursor):
    """A cursor that is read only with `fetchmany()`, and can end its query early."""

    def __init__(self, connection: Any) -> None:
        super().__init__(connection)
        self._rows: deque[Any] = deque()
        self._error: BaseException | None = None
        self._has_read_ahead = False

    def fetchmany(self, size: int | None = None) -> list[Any]:
        size = self.arraysize if size is None else size
        if not self._has_read_ahead:
            self.connection.readers.add(self)
            rows: list[Any] = super().fetchmany(size)
            return rows
        if self._error is not None and not self._rows:
            raise self._error
        return [self._rows.popleft() for _ in range(min(size, len(self._rows)))]

    def read_ahead(self) -> None:
        """Read the remaining rows. After an error, the loop must not end as if it had them all."""
        self._has_read_ahead = True
        try:
            self._rows.extend(self)
        except BaseException as error:
            self._error = error
            raise
        finally:
            self.close()

    def close(self) -> None:
        self.connection.readers.discard(self)
        super().close()
