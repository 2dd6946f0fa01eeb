"""The driver's cursors, which choose how each statement waits for the write lock."""

from collections.abc import Callable, Iterable
from contextlib import nullcontext
from functools import partial
from typing import Any

from .driver import Database, is_busy, is_locked
from .returning import ReturningCursor
from .statements import (
    CHECKPOINT,
    COMMIT,
    NEUTRAL,
    ORDINARY,
    SETS_JOURNAL_MODE,
    WRITE,
    journal_mode_in,
)


class Cursor(ReturningCursor):
    """A cursor that waits for the write lock before a statement that needs it."""

    def execute(self, sql: str, *parameters: Any) -> Any:
        connection, self._returned = self.connection, None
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
