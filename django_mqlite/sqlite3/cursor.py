"""The driver's cursors, which choose how each statement waits for the write lock."""

from collections import deque
from collections.abc import Callable, Iterable
from contextlib import nullcontext, suppress
from functools import partial
from threading import RLock
from typing import Any
from weakref import ref

from .driver import Database, is_busy, is_locked
from .spool import Spool
from .statements import (
    CHECKPOINT,
    COMMIT,
    NEUTRAL,
    ORDINARY,
    SETS_JOURNAL_MODE,
    WRITE,
    journal_mode_in,
)

MAX_BATCH = 100
"""The rows that are read ahead at a time, unless the loop's own chunks are smaller."""


class ReturningCursor(Database.Cursor):  # type: ignore[misc]
    """A cursor that finishes a write before its caller fetches the rows of RETURNING.

    Outside a transaction, SQLite commits and releases the write lock only after the last row. If
    the turn ended before that, the next writer would find the database locked, and sleep. An
    unfinished write also outlives a rollback, and then keeps later writes from committing.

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


class Cursor(ReturningCursor):
    """A cursor that waits for the write lock before a statement that needs it."""

    def execute(self, sql: str, *parameters: Any) -> Any:
        connection, self._returned = self.connection, None
        if connection.readers:
            connection.read_ahead()
        is_ordinary = ORDINARY.match(sql)
        try:
            if connection.in_transaction:
                if COMMIT.match(sql):
                    connection.files.check()
                return self._execute_inside(sql, *parameters)
            run = super().execute
            if WRITE.match(sql):
                return connection.run_as_writer(partial(self.run_to_end, run, sql, *parameters))
            if not is_ordinary and CHECKPOINT.match(sql):
                return connection.run_checkpoint(partial(run, sql, *parameters))
            if not is_ordinary and SETS_JOURNAL_MODE.match(sql):
                with connection.files.changing(connection):
                    return self._execute_outside(partial(self.run_to_end, run), sql, *parameters)
            return self._execute_outside(run, sql, *parameters)
        finally:
            if not is_ordinary:
                connection.note_change(sql)

    def _execute_outside(self, run: Callable[..., Any], sql: str, *parameters: Any) -> Any:
        connection = self.connection
        try:
            result = run(sql, *parameters)
        except Database.OperationalError as error:
            if not is_locked(error):
                raise
            return connection.run_as_writer(partial(run, sql, *parameters))
        connection.may_wait = connection.in_transaction
        return result

    def _execute_inside(self, sql: str, *parameters: Any) -> Any:
        connection = self.connection
        run = super().execute
        needs_turn = False
        try:
            if WRITE.match(sql):
                run = partial(self.run_to_end, run)
                needs_turn = not connection.has_turn and connection.writes_to_main(sql)
            if needs_turn:
                return connection.run_first_write(partial(run, sql, *parameters))
            return run(sql, *parameters)
        except Database.OperationalError as error:
            if needs_turn or not (is_busy(error) and connection.may_wait):
                raise
            return connection.run_as_writer(partial(run, sql, *parameters))
        finally:
            if not connection.in_transaction:
                connection.leave_if_ended()
            elif connection.may_wait and not NEUTRAL.match(sql):
                connection.may_wait = False

    def executemany(self, sql: str, parameters: Iterable[Any]) -> Any:
        """Execute without retries: outside a transaction each row is a separate commit."""
        connection, self._returned = self.connection, None
        if connection.readers:
            connection.read_ahead()
        if not ORDINARY.match(sql):  # the driver refuses a pragma only after it has taken effect
            connection.is_reusable = False
        run = partial(self.run_to_end, super().executemany, sql, parameters)
        if connection.may_wait or not connection.in_transaction:
            return self._run_once(run)
        try:
            needs_turn = not connection.has_turn and connection.writes_to_main(sql)
            return connection.run_first_write(run) if needs_turn else run()
        finally:
            connection.leave_if_ended()

    def executescript(self, script: str) -> Any:
        connection = self.connection
        if connection.readers:
            connection.read_ahead()
        with connection.files.changing(connection) if journal_mode_in(script) else nullcontext():
            try:
                return self._run_once(partial(super().executescript, script))
            finally:
                connection.note_change(script)

    def _run_once(self, run: Callable[[], Any]) -> Any:
        def wait_inside() -> Any:
            with self.connection.with_busy_timeout():
                return run()

        connection = self.connection
        try:
            return connection.run_as_writer(wait_inside, once=True)
        finally:
            connection.leave_if_ended()


class ReadsAhead(Cursor):
    """The cursor of `QuerySet.iterator()`, which uses only `fetchmany()`. Its loop may query.

    A query with unread rows keeps its connection on a snapshot. Once another connection has
    committed, the loop's other queries would return old data, and its writes would fail. So the
    first of them moves the remaining rows to a spool.

    After a `break`, the cursor can be closed at any moment: by the garbage collector, or for
    `aiterator()` by the event loop's thread. The driver can crash if it is reading a row just then.
    """

    def __init__(self, connection: Any) -> None:
        super().__init__(connection)
        self._reference = ref(self, connection.readers.discard)
        self._lock = RLock()
        self._batch_size = 1
        self._spool: Spool | None = None
        self._error: BaseException | None = None
        self._reads_ahead = self._is_closed = False
        self._is_of_cleanup = connection.is_cleaning_up()

    def fetchmany(self, size: int | None = None) -> list[Any]:
        size = self.arraysize if size is None else size
        readers = self.connection.readers
        readers.discard(self._reference)  # a SQL function or a converter may query during the fetch
        with self._lock:
            if self._error is not None:
                raise self._error
            if self._spool is not None:
                return self._spool.take(size)
            rows: list[Any] = super().fetchmany(size)
            if len(rows) == size:
                self._batch_size = min(size or 1, MAX_BATCH)
                readers.add(self._reference)
            return rows

    def read_ahead(self) -> None:
        """Read the remaining rows. After an error, the loop must not end as if it had them all."""
        with self._lock:
            if self._reads_ahead:
                return
            try:
                self._reads_ahead = True
                self.connection.readers.discard(self._reference)
                self._spool = self._read_rest()
            except BaseException as error:
                self._error = error
                raise
            finally:
                super().close()

    def _read_rest(self) -> Spool | None:
        """Return the remaining rows, or None if the cursor is closed or its loop interrupted."""
        spool = Spool()
        try:
            while not self._is_closed:
                if not self._is_of_cleanup and self.connection.is_cleaning_up():
                    self._error = Database.OperationalError("interrupted")
                    break
                if not (rows := super().fetchmany(self._batch_size)):
                    spool.rewind()
                    return spool
                spool.add(rows)
        except BaseException:
            spool.close()  # the traceback would keep the disk full
            raise
        return None

    def close(self) -> None:
        self._is_closed, self._spool = True, None
        if not self._reads_ahead:  # otherwise read_ahead() closes the driver's cursor
            with self._lock:
                try:
                    super().close()
                finally:
                    self.connection.readers.discard(self._reference)
