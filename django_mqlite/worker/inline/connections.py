"""Connections in autocommit, as in a worker, even inside the transaction of a TestCase.

This overrides private methods of Django's database wrapper; tests/private_apis names them.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext
from typing import TYPE_CHECKING, Any
from weakref import WeakSet

from django.db import connections
from django.db.backends.base.base import BaseDatabaseWrapper

from ...transactions import VENDORS, is_in_transaction
from ...utils.foreign_code import own_wrapper

SAVEPOINT = "mqlite_worker"


@contextmanager
def worker_connections() -> Iterator[list[str]]:
    """Replace the thread's connections with wrappers in autocommit, as in a worker.

    Each wrapper shares the driver's connection of the wrapper that it replaces, and starts without
    callbacks and without a broken transaction. Within the transaction of a TestCase, its outermost
    transactions are savepoints. At the end of the block its cursors are closed, because one with
    unread rows would prevent commits. A transaction that is open then is rolled back, and the alias
    of its database is added to the list that the block received.
    """
    left_open: list[str] = []
    replaced = [outer for outer in connections.all(initialized_only=True) if _is_ready(outer)]
    inner = [_wrapper(outer) for outer in replaced]
    for connection in inner:
        connections[connection.alias] = connection
    try:
        yield left_open
    finally:
        for outer, connection in zip(replaced, inner, strict=True):
            connections[outer.alias] = outer
            if hasattr(outer, "search_path_set_schemas"):
                # django-tenants may assume that only this wrapper sets the search path.
                outer.search_path_set_schemas = None
            if connection.is_open:
                left_open.append(outer.alias)
            connection.end()


def _is_ready(connection: BaseDatabaseWrapper) -> bool:
    """Return True for a connection in autocommit or in the transaction of a TestCase."""
    if connection.vendor not in VENDORS or connection.connection is None:
        return False
    return bool(connection.in_atomic_block or connection.autocommit)


class _Shared(BaseDatabaseWrapper):
    """A wrapper that shares the driver's connection with another wrapper, which closes it."""

    if TYPE_CHECKING:  # Django's stubs omit private methods

        def _rollback(self) -> None: ...
        def _set_autocommit(self, autocommit: bool) -> None: ...

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        self._cursors: WeakSet[Any] = WeakSet()

    def create_cursor(self, name: Any = None) -> Any:
        """Return a cursor, which is closed with this wrapper."""
        cursor = super().create_cursor(name)
        self._cursors.add(cursor)
        return cursor

    @property
    def is_open(self) -> bool:
        """True while a transaction is open."""
        return is_in_transaction(self)

    def close(self) -> None:
        """Roll back the open transaction, but keep the driver's connection open."""
        if self.is_open:
            self._rollback()
            self.needs_rollback = self.in_atomic_block

    def end(self) -> None:
        """Close the cursors, roll back the open transaction, and turn autocommit on again."""
        for cursor in self._cursors:
            cursor.close()
        if self.is_open:
            self._rollback()
        if not self.autocommit:
            self._set_autocommit(True)


class _Nested(_Shared):
    """A shared wrapper within an open transaction, with a savepoint as its outermost transaction.

    The savepoint exists exactly while autocommit is off, so a commit creates the next one.
    """

    @property
    def is_open(self) -> bool:
        return not self.autocommit

    def _start_transaction_under_autocommit(self) -> None:
        self._set_autocommit(False)

    def _set_autocommit(self, autocommit: bool) -> None:
        if autocommit and not self.autocommit:
            self._run("RELEASE")
        elif self.autocommit and not autocommit:
            self._run("SAVEPOINT")

    def _commit(self) -> None:
        if not self.autocommit:
            self._run("RELEASE")
            self._run("SAVEPOINT")

    def _rollback(self) -> None:
        if not self.autocommit:
            self._run("ROLLBACK TO")

    def _run(self, command: str) -> None:
        with self.wrap_database_errors:
            self.connection.execute(f"{command} {SAVEPOINT}")


@own_wrapper
def _in_savepoint(
    execute: Callable[..., object], sql: str, params: object, many: bool, context: dict[str, Any]
) -> object:
    """Run a statement in a savepoint, or its error would abort the TestCase's transaction.

    In a worker, the statement would run in autocommit and fail alone.
    """
    connection = context["connection"]
    with connection.connection.transaction() if connection.autocommit else nullcontext():
        return execute(sql, params, many, context)


def _wrapper(outer: BaseDatabaseWrapper) -> _Shared:
    """Return a connection in autocommit that shares the driver's connection with `outer`.

    `outer` may itself be such a connection, if a handler calls drain().
    """
    engine = getattr(outer, "engine", type(outer))
    kind = _Nested if outer.in_atomic_block or isinstance(outer, _Nested) else _Shared
    cls: type[_Shared] = type(kind.__name__, (kind, engine), {"engine": engine})
    wrapper = cls(outer.settings_dict, outer.alias)
    shared = ("connection", "transaction_mode", "isolation_level", "execute_wrappers", "files")
    # The last one numbers the server-side cursors, whose names must differ from the caller's.
    for name in (*shared, "queries_log", "force_debug_cursor", "_named_cursor_idx"):
        if hasattr(outer, name):
            setattr(wrapper, name, getattr(outer, name))
    if kind is _Nested and outer.vendor == "postgresql":
        wrapper.execute_wrappers = [*outer.execute_wrappers, _in_savepoint]
    wrapper.autocommit = True
    return wrapper
