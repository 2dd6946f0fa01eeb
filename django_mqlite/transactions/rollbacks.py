"""Writes that join the caller's transaction, and are made again if it is rolled back.

A second connection would wait for the caller's own lock on SQLite, and would let a task start
before the data that it needs is committed. Django has no hook for rollbacks, so two methods of the
connection are wrapped until the transaction ends.
"""

from collections.abc import Callable, Hashable
from itertools import takewhile
from typing import Any

from django.db import connections, transaction

from ..utils.foreign_code import get_logger
from . import in_callers_transaction
from .django_internals import commit_hooks, is_in_test_case, on_commit_first, own_savepoints

logger = get_logger("django_mqlite")

Write = Callable[[], object]


def write_despite_rollback(using: str, write: Write, key: Hashable = None) -> None:
    """Call `write`, and again after each rollback of an atomic() block that undoes it.

    Of several writes with the same `key`, only the last is repeated.
    """
    connection = connections[using]
    if not (connection.in_atomic_block and in_callers_transaction(using)):
        write()
        return
    savepoints = connection.savepoint_state
    if _has_failed(connection):
        connection.needs_rollback = True  # the write is made after the rollback
    else:
        write()
    pending = vars(connection).get("mqlite_pending_writes") or PendingWrites(connection)
    pending.add(object() if key is None else key, savepoints, write)


def _has_failed(connection: Any) -> bool:
    if connection.needs_rollback or connection.vendor != "postgresql":
        return bool(connection.needs_rollback)
    return bool(connection.connection.info.transaction_status.name in ("INERROR", "UNKNOWN"))


class PendingWrites:
    """The writes of one transaction, each with the number of savepoints that preceded it."""

    def __init__(self, connection: Any) -> None:
        self._connection = connection
        self._writes: dict[Hashable, tuple[int, Write]] = {}
        self._is_in_test_case = is_in_test_case(connection)
        self._own_savepoints: set[str | None] = set()
        self._hooks = {
            "mqlite_pending_writes": self,
            "savepoint_rollback": self._savepoint_rollback,
            "set_autocommit": self._set_autocommit,
        }
        vars(connection).update(self._hooks)
        if not self._is_in_test_case:
            on_commit_first(connection, self._remove_hooks)

    def add(self, key: Hashable, savepoints: int, write: Write) -> None:
        self._writes.pop(key, None)
        self._writes[key] = savepoints, write
        self._own_savepoints.update(own_savepoints(self._connection))

    def _remove_hooks(self) -> None:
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
            elif not connection.needs_rollback:
                self._repeat(self._writes[key][1])

    def _set_autocommit(self, *args: Any, **options: Any) -> None:
        """End the transaction. The outermost block calls this after its commit or rollback."""
        connection = self._connection
        is_committed = self._remove_hooks in commit_hooks(connection)  # a rollback drops them
        self._remove_hooks()
        try:
            connection.set_autocommit(*args, **options)
        finally:
            if not (is_committed or self._is_in_test_case):
                for _, write in self._writes.values():
                    self._repeat(write)

    def _repeat(self, write: Write) -> None:
        try:
            with transaction.atomic(self._connection.alias):
                write()
        except Exception:  # the error that has caused the rollback must reach the caller
            logger.exception("a task or its state was rolled back and could not be stored again")
