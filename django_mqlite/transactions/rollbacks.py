"""Writes that join the caller's transaction, and are repeated if it is rolled back.

A second connection is no alternative: on SQLite it would wait for the caller's own lock, and a task
could start before the data that it needs is committed. Django has no hook for rollbacks, so methods
of the connection are wrapped until the transaction ends.

If the reply to COMMIT is lost, repeating the write could enqueue a task twice. The transaction
therefore contains a *receipt*, a row that shows afterwards whether it was committed. The task's own
row cannot show that: it is invisible while the commit is running, and may be deleted soon after.
The receipt is written with the task, because the caller may change its role or schema later.
"""

from collections.abc import Callable, Hashable
from functools import partial
from itertools import takewhile
from typing import Any
from uuid import uuid4

from django.db import Error, connections, transaction

from .. import timing
from ..store import for_connection
from ..store.base.connection_state import state_of
from ..store.database.transactions import LIMIT_WAIT_FOR_COMMIT, sample_time
from ..utils.engines import engine_of
from ..utils.foreign_code import get_logger
from . import in_callers_transaction, is_lost, write_transaction
from .django_internals import commit_hooks, is_in_test_case, on_commit_first, own_savepoints
from .lock_waits import write_when_unlocked
from .outages import may_have_committed
from .own_connections import past_wrappers, second_connection, short_lock_waits

logger = get_logger("django_mqlite")

type Write = Callable[[], object]

OUTCOME_TIMEOUT = 30
"""Seconds to wait for the end of a transaction whose connection broke during its commit."""


def write_despite_rollback(
    using: str, write: Write, key: Hashable = None, *, only_at_end: bool = False
) -> None:
    """Call `write`, and again after each rollback of an atomic() block that undoes it.

    Of several writes with the same `key`, only the last is repeated. With `only_at_end`, the first
    call follows the end of the transaction.
    """
    connection = connections[using]
    # With autocommit off, the end of the block does not end the transaction.
    is_in_block = connection.in_atomic_block and connection.commit_on_exit
    if not (is_in_block and in_callers_transaction(using)):
        write()
        return
    pending = state_of(connection).pending_writes or PendingWrites(connection)
    pending.add(object() if key is None else key, write, only_at_end=only_at_end)


def _is_aborted(connection: Any) -> bool:
    """Return whether the server refuses further statements, and would roll back at a commit."""
    if connection.vendor != "postgresql" or connection.connection is None:
        return is_lost(connection)
    return bool(connection.connection.info.transaction_status.name in ("INERROR", "UNKNOWN"))


def _was_rolled_back(using: str, receipt: str) -> bool:
    """Return whether the transaction that wrote the receipt was rolled back; False if unknown.

    Inserting the same receipt waits for that transaction, and succeeds only if it was rolled back.
    """
    try:
        with (
            short_lock_waits(using, OUTCOME_TIMEOUT),
            write_transaction(using) as (connection, now),
        ):
            return for_connection(connection).settle.write_commit_receipt(receipt, now=now)
    except Error:
        logger.exception("a task or its state may have been rolled back, and is not stored again")
        return False


class PendingWrites:
    """The writes of one transaction, each with the number of savepoints that preceded it."""

    def __init__(self, connection: Any) -> None:
        self._connection = connection
        self._writes: dict[Hashable, tuple[int, Write]] = {}
        self._unwritten: set[Hashable] = set()
        """The writes that have not been made, so that they have to follow even a successful
        commit."""
        self._is_in_test_case = is_in_test_case(connection)
        is_remote = engine_of(connection).is_remote
        self._receipt = f"commit:{uuid4().hex}" if is_remote and not self._is_in_test_case else None
        self._savepoints_before_receipt: int | None = None
        """None while the transaction does not contain the receipt."""
        self._is_commit_unanswered = False
        self._own_savepoints: set[str | None] = set()
        self._hooks = {
            "close": self._close,
            "commit": self._commit,
            "savepoint_rollback": self._savepoint_rollback,
            "set_autocommit": self._set_autocommit,
        }
        vars(connection).update(self._hooks)
        state_of(connection).pending_writes = self
        if not self._is_in_test_case:
            on_commit_first(connection, self._remove_hooks)

    def add(self, key: Hashable, write: Write, *, only_at_end: bool) -> None:
        """Make the write, unless the transaction has failed, and remember it."""
        savepoints = self._connection.savepoint_state
        if only_at_end or self._connection.needs_rollback or _is_aborted(self._connection):
            self._unwritten.add(key)
        else:
            write()
            self._write_receipt()
        self._writes.pop(key, None)
        self._writes[key] = savepoints, write
        self._own_savepoints.update(own_savepoints(self._connection))

    def _write_receipt(self) -> None:
        connection = self._connection
        if self._receipt and self._savepoints_before_receipt is None:
            now = sample_time(connection) if connection.vendor == "postgresql" else timing.now_ms()
            for_connection(connection).settle.write_commit_receipt(self._receipt, now=now)
            self._savepoints_before_receipt = connection.savepoint_state

    def _remove_hooks(self) -> None:
        state_of(self._connection).pending_writes = None
        for name in self._hooks:
            vars(self._connection).pop(name, None)

    def _savepoint_rollback(self, savepoint: str) -> None:
        connection = self._connection
        type(connection).savepoint_rollback(connection, savepoint)
        is_own = savepoint in self._own_savepoints or in_callers_transaction(connection.alias)
        number = int(savepoint.rpartition("x")[2])
        if (self._savepoints_before_receipt or 0) >= number:
            self._savepoints_before_receipt = None
        # The newest first: a loop of failing blocks must not read all earlier writes each time.
        undone = [*takewhile(lambda key: self._writes[key][0] >= number, reversed(self._writes))]
        for key in reversed(undone):
            if not is_own:  # the test has ended
                del self._writes[key]
            elif not (connection.needs_rollback or is_lost(connection)):
                self._repeat(key, with_receipt=True)

    def _commit(self) -> None:
        connection = self._connection
        if _is_aborted(connection):
            self._unwritten.update(self._writes)
        elif self._writes and not connection.in_atomic_block:
            if connection.vendor == "postgresql":
                past_wrappers(connection, partial(LIMIT_WAIT_FOR_COMMIT.run, connection))
            self._is_commit_unanswered = True
        try:
            type(connection).commit(connection)
        except Error as error:
            if not may_have_committed(error):
                self._is_commit_unanswered = False
            raise
        self._is_commit_unanswered = False

    def _close(self) -> None:
        """Close the connection, which rolls the transaction back, and repeat the writes.

        They need a second connection, because Django cannot reopen this one until the block ends.
        """
        connection = self._connection
        type(connection).close(connection)
        if connection.closed_in_transaction and not self._is_in_test_case:
            with second_connection(connection.alias):
                for key in list(self._writes):
                    self._repeat(key)
            self._writes.clear()

    def _set_autocommit(self, *args: Any, **options: Any) -> None:
        """End the transaction. The outermost block calls this after its commit or rollback."""
        connection = self._connection
        # Django drops its commit hooks on a rollback, so this one is left only after a commit.
        is_committed = self._remove_hooks in commit_hooks(connection)
        self._remove_hooks()
        try:
            connection.set_autocommit(*args, **options)
        finally:
            if self._receipt and self._is_commit_unanswered:
                outcome = partial(_was_rolled_back, connection.alias, self._receipt)
                is_committed = not past_wrappers(connection, outcome)
            for key in [] if self._is_in_test_case else list(self._writes):
                if not is_committed or key in self._unwritten:
                    self._repeat(key)

    def _repeat(self, key: Hashable, *, with_receipt: bool = False) -> None:
        def write() -> None:
            with transaction.atomic(self._connection.alias):
                self._writes[key][1]()
                if with_receipt:
                    self._write_receipt()

        self._unwritten.discard(key)
        using, subject = self._connection.alias, "a task that was rolled back"
        try:
            past_wrappers(connections[using], partial(write_when_unlocked, using, write, subject))
        except Exception:  # the error that has caused the rollback must reach the caller
            logger.exception("a task or its state was rolled back and could not be stored again")
