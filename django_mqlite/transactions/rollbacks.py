"""Writes that join the caller's transaction, and are made again if it is rolled back.

A second connection would wait for the caller's own lock on SQLite, and would let a task start
before the data that it needs is committed. Django has no hook for rollbacks, so methods of the
connection are wrapped until the transaction ends.

If the reply to COMMIT is lost, a receipt in the transaction shows whether it was committed. The
task's own row cannot: it is invisible while the commit is running, and may be deleted soon after.
"""

from collections.abc import Callable, Hashable
from itertools import takewhile
from typing import Any
from uuid import uuid4

from django.db import Error, connections, transaction

from .. import timing
from ..connection_state import state_of
from ..libsql import is_libsql
from ..store import for_connection
from ..store.postgresql.transactions import limit_idle
from ..utils.foreign_code import get_logger
from . import in_callers_transaction, is_lost, write_transaction
from .django_internals import commit_hooks, is_in_test_case, on_commit_first, own_savepoints
from .outages import may_have_committed
from .own_connections import second_connection, short_lock_waits

logger = get_logger("django_mqlite")

Write = Callable[[], object]

COMMIT_TIMEOUT = 10
"""Seconds after which PostgreSQL rolls back a transaction whose COMMIT has not arrived."""

OUTCOME_TIMEOUT = 30
"""Seconds to wait for the end of a transaction whose connection broke during its commit."""


def write_despite_rollback(using: str, write: Write, key: Hashable = None) -> None:
    """Call `write`, and again after each rollback of an atomic() block that undoes it.

    Of several writes with the same `key`, only the last is repeated.
    """
    connection = connections[using]
    is_in_block = connection.in_atomic_block and connection.commit_on_exit  # not without autocommit
    if not (is_in_block and in_callers_transaction(using)):
        write()
        return
    pending = state_of(connection).pending_writes or PendingWrites(connection)
    pending.add(object() if key is None else key, write)


def _is_aborted(connection: Any) -> bool:
    """Return whether the server refuses further statements, and would roll back at a commit."""
    if connection.vendor != "postgresql" or connection.connection is None:
        return is_lost(connection)
    return bool(connection.connection.info.transaction_status.name in ("INERROR", "UNKNOWN"))


def _write_receipt(connection: Any) -> str | None:
    """Write a receipt in the transaction and return its token, unless the database is a file."""
    if connection.vendor == "postgresql":
        now = limit_idle(connection, idle=COMMIT_TIMEOUT)
    elif is_libsql(connection):
        now = timing.now_ms()
    else:
        return None
    token = f"commit:{uuid4().hex}"
    for_connection(connection).settle.write_commit_receipt(token, now=now)
    return token


def _was_rolled_back(using: str, receipt: str) -> bool:
    """Wait for the end of the receipt's transaction; return False if its outcome stays unknown."""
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
        """The writes that even a commit would not store, because the transaction has failed."""
        self._receipt_in_doubt: str | None = None
        """The receipt of a commit that the server has not answered."""
        self._is_in_test_case = is_in_test_case(connection)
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

    def add(self, key: Hashable, write: Write) -> None:
        """Make the write, unless the transaction has failed, and remember it."""
        savepoints = self._connection.savepoint_state
        if self._connection.needs_rollback or _is_aborted(self._connection):
            self._unwritten.add(key)
        else:
            write()
        self._writes.pop(key, None)
        self._writes[key] = savepoints, write
        self._own_savepoints.update(own_savepoints(self._connection))

    def _remove_hooks(self) -> None:
        state_of(self._connection).pending_writes = None
        for name in self._hooks:
            vars(self._connection).pop(name, None)

    def _savepoint_rollback(self, savepoint: str) -> None:
        connection = self._connection
        type(connection).savepoint_rollback(connection, savepoint)
        is_own = savepoint in self._own_savepoints or in_callers_transaction(connection.alias)
        number = int(savepoint.rpartition("x")[2])
        # The newest first: a loop of failing blocks must not read all earlier writes each time.
        undone = [*takewhile(lambda key: self._writes[key][0] >= number, reversed(self._writes))]
        for key in reversed(undone):
            if not is_own:  # the test has ended
                del self._writes[key]
            elif not (connection.needs_rollback or is_lost(connection)):
                self._repeat(key)

    def _commit(self) -> None:
        connection = self._connection
        if _is_aborted(connection):
            self._unwritten.update(self._writes)
        elif self._writes and not connection.in_atomic_block:
            self._receipt_in_doubt = _write_receipt(connection)
        try:
            type(connection).commit(connection)
        except Error as error:
            if not may_have_committed(error):
                self._receipt_in_doubt = None
            raise
        self._receipt_in_doubt = None

    def _close(self) -> None:
        """Closing ends the transaction, but Django keeps the connection until the block ends."""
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
        is_committed = self._remove_hooks in commit_hooks(connection)  # a rollback drops them
        self._remove_hooks()
        try:
            connection.set_autocommit(*args, **options)
        finally:
            if self._receipt_in_doubt:
                is_committed = not _was_rolled_back(connection.alias, self._receipt_in_doubt)
            for key in [] if self._is_in_test_case else list(self._writes):
                if not is_committed or key in self._unwritten:
                    self._repeat(key)

    def _repeat(self, key: Hashable) -> None:
        self._unwritten.discard(key)
        try:
            with transaction.atomic(self._connection.alias):
                self._writes[key][1]()
        except Exception:  # the error that has caused the rollback must reach the caller
            logger.exception("a task or its state was rolled back and could not be stored again")
