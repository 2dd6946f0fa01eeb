"""Several real connections to one PostgreSQL database, interleaved step by step."""

from collections.abc import Callable
from threading import Event
from typing import Any

from django.db import connections, transaction

from tests.support.engines import Running, execute
from tests.support.waiting import PATIENCE, wait_until

WAITS = "SELECT 1 FROM pg_locks WHERE pid = %s AND NOT granted"


class Session:
    """A connection of its own: `sql` runs at once, `start` in a thread, so that it may wait."""

    def __init__(self, connection: Any) -> None:
        self.connection = connection.copy()
        self.connection.inc_thread_sharing()
        self._observer = connection
        self._pid = self.sql("SELECT pg_backend_pid()")[0][0]
        self._running: Running | None = None
        self._result: Any = None

    def sql(self, statement: str, **params: Any) -> list[tuple]:
        return execute(self.connection, statement, params or None)

    def begin(self) -> None:
        self.sql("BEGIN")

    def commit(self) -> None:
        self.sql("COMMIT")

    def rollback(self) -> None:
        self.sql("ROLLBACK")

    def start(self, function: Callable[..., Any], *arguments: Any, **options: Any) -> None:
        """Call `function(connection, …)` in a thread."""

        def call() -> None:
            self._result = function(self.connection, *arguments, **options)

        self._result = None
        self._running = Running(call)

    def start_sql(self, statement: str, **params: Any) -> None:
        self.start(execute, statement, params or None)

    def is_waiting(self) -> bool:
        """Return whether the session waits for a lock of another."""
        return bool(execute(self._observer, WAITS, [self._pid]))

    def waits_before_its_end(self) -> bool:
        """Return True once the session waits for a lock of another, or False once it has ended."""
        wait_until(lambda: self.is_waiting() or not self._alive, "a lock that is waited for")
        return self.is_waiting()

    def wait_for_lock(self) -> None:
        """Return once the session waits for a lock of another; fail if it has ended without."""
        assert self.waits_before_its_end(), "the session did not wait for a lock"

    @property
    def _alive(self) -> bool:
        return self._running is not None and self._running.is_alive()

    def end(self) -> Any:
        """Return what the function returned; raise what it raised."""
        error = self._running.end()
        if error is not None:
            raise error
        return self._result

    def close(self) -> None:
        self.connection.close()


class Caller:
    """A thread with Django's connection of its own, on which operations run."""

    def __init__(self) -> None:
        self._inside = Event()
        self._may_end = Event()
        self._pid: int | None = None
        self._running: Running | None = None
        self._result: Any = None
        self._rolls_back = False

    def start(self, operation: Callable[[], Any]) -> None:
        """Call `operation` in the thread, outside of a transaction."""
        self._run(lambda: self._keep(operation()))

    def start_in_transaction(self, *operations: Callable[[], Any]) -> None:
        """Call the operations in a transaction that stays open until commit() or roll_back()."""

        def call() -> None:
            with transaction.atomic():
                for operation in operations:
                    self._keep(operation())
                self._inside.set()
                assert self._may_end.wait(PATIENCE)
                if self._rolls_back:
                    transaction.set_rollback(True)

        self._run(call)

    def inside(self, *operations: Callable[[], Any]) -> Any:
        """Call the operations in a transaction and leave it open; return the last one's result."""
        self.start_in_transaction(*operations)
        wait_until(self._inside.is_set, "the operations in the transaction")
        return self._result

    def _run(self, call: Callable[[], None]) -> None:
        def run() -> None:
            ((self._pid,),) = execute(connections["default"], "SELECT pg_backend_pid()")
            call()

        self._running = Running(run)

    def _keep(self, result: Any) -> None:
        self._result = result

    def wait_for_lock(self) -> None:
        """Return once the thread waits for a lock of another; fail if it has ended without."""

        def is_waiting() -> bool:
            assert self._running.is_alive(), "the thread did not wait for a lock"
            return self._is_waiting()

        wait_until(is_waiting, "a wait for a lock")

    def _is_waiting(self) -> bool:
        return self._pid is not None and bool(execute(connections["default"], WAITS, [self._pid]))

    def commit(self) -> Any:
        """Commit the transaction; return the last result, or raise the thread's error."""
        self._may_end.set()
        return self.end()

    def roll_back(self) -> None:
        self._rolls_back = True
        self.commit()

    def end(self) -> Any:
        """Wait for the thread; return the last result, or raise the thread's error."""
        error = self._running.end()
        if error is not None:
            raise error
        return self._result
