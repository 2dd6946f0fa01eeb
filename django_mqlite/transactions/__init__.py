"""Open a write transaction, or join the caller's.

`sqlite`, `libsql` and `postgresql` contain what depends on the database: how a transaction begins,
when it waits for other writers, and which clock counts.
"""

import sys
import time
from collections import ChainMap
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from functools import cache, partial
from importlib import import_module
from typing import Any, TypeGuard

from django.db import DEFAULT_DB_ALIAS, DataError, IntegrityError, connections
from django.db.backends.base.base import BaseDatabaseWrapper

from ..libsql.errors import TransactionTooLarge
from ..store import VENDORS
from ..store.base.connection_state import state_of
from ..timing import Clock, SystemClock
from ..utils.engines import engine_of
from ..utils.foreign_code import run_guarded
from . import schema_check
from .conflicts import TransactionConflict
from .django_internals import is_only_in_test_case, is_test_run
from .ids import check_sequence
from .own_connections import (
    SHORT_LOCK_TIMEOUT,
    end_short_waits,
    is_read_only,
    leave_standby,
    second_connection,
    short_lock_waits,
    through_wrappers,
    without_query_log,
    without_tracing,
)

__all__ = [
    "SHORT_LOCK_TIMEOUT",
    "VENDORS",
    "TransactionConflict",
    "after_commit",
    "can_commit",
    "group_commit",
    "in_callers_transaction",
    "is_beside_default",
    "is_in_transaction",
    "leave_standby",
    "one_statement",
    "service_connection",
    "service_timeouts",
    "short_lock_waits",
    "write_lock",
    "write_transaction",
    "yield_to_other_writers",
]

type Transaction = AbstractContextManager[tuple[BaseDatabaseWrapper, int]]


@cache
def vendor_module(vendor: str) -> Any:
    """Import the module of a supported vendor. That of PostgreSQL needs the optional psycopg."""
    return import_module(f"{__name__}.{vendor}")


def engine_module(connection: BaseDatabaseWrapper) -> Any:
    """Import the module that begins the connection's transactions and reads their time."""
    return vendor_module(engine_of(connection).name)


def _prepared_module(connection: BaseDatabaseWrapper) -> Any:
    """Return engine_module(). Before the first write, check the schema and the sequence."""
    database = connection.alias, connection.settings_dict["NAME"]
    if (module := schema_check.writable.get(database)) is None:
        schema_check.check_schema(connection)
        module = engine_module(connection)
        if connection not in schema_check.migrating:  # `migrate` checks the sequence at its end
            check_sequence(connection)
            schema_check.writable[database] = module
    return module


def write_transaction(using: str) -> Transaction:
    """Open a write transaction, or a savepoint in the caller's transaction.

    Yields the connection and the time in epoch milliseconds, which is read after the transaction
    has begun; on SQLite, the write lock is held by then. A savepoint is durable with the caller's
    commit and undone by its rollback. Raises SchemaVersionMismatch if the tables are newer than
    this code, and on PostgreSQL TransactionConflict.
    """
    connection = connections[using]
    begun: Transaction = _prepared_module(connection).write_transaction(connection)
    return begun


def follows_server(clock: Clock) -> TypeGuard[SystemClock]:
    """Return False if a test sets the time, with a FakeClock, freezegun or time-machine."""
    has_library = "freezegun" in sys.modules or "time_machine" in sys.modules
    return isinstance(clock, SystemClock) and not (has_library and _test_replaces_time())


def _test_replaces_time() -> bool:
    """Return False outside tests: a task that replaced the time would end other tasks' leases."""
    # A test may call drain() without Django's test runner.
    if not (is_test_run() or "django_mqlite.testing" in sys.modules):
        return False
    hatch = getattr(sys.modules.get("time_machine"), "escape_hatch", None)
    is_frozen = getattr(time.time_ns, "__module__", None) == "freezegun.api"
    return is_frozen or bool(hatch and hatch.is_travelling())


def is_beside_default(using: str) -> bool:
    """Return whether atomic code needs a second transaction, for the rows in `default`.

    `default` may be empty, or another alias of the same SQLite file, which has one write lock.
    """
    if using == DEFAULT_DB_ALIAS:
        return False
    default, queue = connections[DEFAULT_DB_ALIAS], connections[using]
    names = {str(connection.settings_dict["NAME"]) for connection in (default, queue)}
    is_same_file = default.vendor == "sqlite" and len(names) == 1
    return default.features.supports_transactions and not is_same_file


@contextmanager
def group_commit(using: str) -> Iterator[None]:
    """Open a write transaction that several clients share; they are answered after its commit.

    claim() is allowed in it, because no client has a lease before it is committed.
    """
    with write_transaction(using) as (connection, _):
        state = state_of(connection)
        before, state.is_group_commit = state.is_group_commit, True
        try:
            yield
        finally:
            state.is_group_commit = before


def can_commit(using: str) -> bool:
    """Return whether the open transaction can still commit after an error in it.

    A full disk, for example, makes SQLite roll back the whole transaction.
    """
    connection = connections[using]
    is_closed = getattr(connection.connection, "closed", False)  # sqlite3 lacks this attribute
    has_failed = connection.needs_rollback or is_closed or is_lost(connection)
    return is_in_transaction(connection) and not has_failed


def is_lost(connection: BaseDatabaseWrapper) -> bool:
    """Return whether a libSQL server has ended the open transaction."""
    return getattr(connection.connection, "lost_because", None) is not None


def write_lock(using: str) -> Transaction:
    """Prepare for one statement, which is atomic and needs no savepoint.

    Yields the same as write_transaction(), without the cost of Django's atomic(), for the one
    operation where that cost is measurable. The time is 0 if the statement has to read it itself.
    Do not use on_commit() in the block.
    """
    connection = connections[using]
    begun: Transaction = _prepared_module(connection).write_lock(connection)
    return begun


def one_statement(connection: BaseDatabaseWrapper) -> Transaction:
    """Return a block for one PostgreSQL statement that sets its own timeouts."""
    begun: Transaction = vendor_module(connection.vendor).OneStatement(connection)
    return begun


def service_timeouts(connection: BaseDatabaseWrapper) -> tuple[float, float] | None:
    """Return the timeouts of a connection whose waits are limited, or None for any other.

    They are the seconds that it waits for a lock, and that the server waits for its next statement.
    """
    seconds = state_of(connection).lock_timeout
    return None if seconds is None else (seconds, vendor_module("postgresql").ANSWER_TIMEOUT)


def is_in_transaction(connection: BaseDatabaseWrapper) -> bool:
    """Return whether the driver's connection has a transaction open, whoever began it.

    Returns False for databases other than SQLite and PostgreSQL, and without a connection.
    """
    if connection.vendor not in VENDORS or connection.connection is None:
        return False
    return bool(vendor_module(connection.vendor).is_in_transaction(connection.connection))


def after_commit(using: str, callback: Callable[[], object]) -> None:
    """Call `callback` once the transaction is committed; log any exception.

    A caller that has turned autocommit off commits without Django's knowledge. Then `callback` is
    never called, because calling it before the commit could report something that did not happen.
    Workers find the new messages when they poll.
    """
    connection = connections[using]
    if connection.in_atomic_block or connection.get_autocommit():
        connection.on_commit(partial(_run_callback, connection, callback), robust=True)


def _run_callback(connection: BaseDatabaseWrapper, callback: Callable[[], object]) -> None:
    # The callback may run the project's receivers. Give them the usual lock timeout: unlike the
    # worker's own writes, theirs are not retried after a short one.
    if state_of(connection).has_short_waits:
        end_short_waits(connection)
    if connection.execute_wrappers:
        callback = partial(through_wrappers, connection, callback)
    run_guarded(callback)


def yield_to_other_writers(using: str) -> AbstractContextManager[None]:
    """Run a batch, then let other writers get the lock, if the database has one for all writers.

    Inside the caller's transaction there is no pause, because the lock stays held.
    """
    connection = connections[using]
    batch: AbstractContextManager[None] = vendor_module(connection.vendor).yield_to_other_writers(
        connection
    )
    return batch


@contextmanager
def own_settings(connection: Any) -> Iterator[None]:
    """Connect only to a primary, and bypass Django's pool.

    Handlers can take all connections of the pool, and the worker could then not renew their leases.
    The settings are never copied, because projects assign short-lived passwords to them.
    """
    attributes, shared = vars(connection), connection.settings_dict  # all threads use this dict
    is_nested = "get_new_connection" in attributes
    if connection.vendor != "postgresql" or connection.in_atomic_block or is_nested:
        yield
        return
    if is_pooled := shared["OPTIONS"].get("pool"):
        connection.close()
        options = ChainMap({"pool": None}, shared["OPTIONS"])
        connection.settings_dict = ChainMap({"OPTIONS": options}, shared)
    attributes["get_new_connection"] = partial(engine_module(connection).new_connection, connection)
    try:
        yield
    finally:
        del attributes["get_new_connection"]
        if is_pooled:
            connection.close()
        connection.settings_dict = shared


@contextmanager
def service_connection(using: str, *, lock_timeout: float = 5) -> Iterator[None]:
    """Make this thread's connection a *service connection*, for a loop such as a worker's.

    If such a loop hung, leases would expire. On a server, every wait therefore has a timeout, and
    the connection bypasses Django's pool, which handlers can exhaust. The process also follows the
    server's clock. `lock_timeout` is in seconds.
    """
    connection = connections[using]
    with (
        own_settings(connection),
        without_query_log(connection),
        without_tracing(connection),
        engine_module(connection).service_connection(connection, lock_timeout),
    ):
        state = state_of(connection)
        before, state.serves_loop = state.serves_loop, True
        try:
            yield
        finally:
            state.serves_loop = before


def would_hold_rows(using: str) -> bool:
    """Return whether a write would keep its rows locked until the caller's transaction ends."""
    return connections[using].vendor == "postgresql" and in_callers_transaction(using)


@contextmanager
def beside_callers_transaction(using: str) -> Iterator[None]:
    """Run the block on a second connection, which commits at once and has a short lock timeout."""
    with second_connection(using), service_connection(using, lock_timeout=SHORT_LOCK_TIMEOUT):
        yield


def is_lock_timeout(error: BaseException | None) -> bool:
    """Return whether PostgreSQL refused a statement because it waited too long for a lock."""
    return error is not None and getattr(error.__cause__, "sqlstate", None) == "55P03"


def is_lock_conflict(error: BaseException) -> bool:
    """Return whether a transaction failed because another one holds something that it needs."""
    return is_lock_timeout(error) or isinstance(error, TransactionConflict)


REFUSALS = ("0A", "54", "P0")
"""The classes of SQLSTATEs for an unsupported value, an exceeded limit and a trigger's error."""


def is_refusal(error: BaseException) -> bool:
    """Return whether the database refused a statement for its data, so that others may work."""
    sqlstate = getattr(error.__cause__, "sqlstate", None) or ""
    refusals = DataError | IntegrityError | TransactionTooLarge
    return isinstance(error, refusals) or sqlstate.startswith(REFUSALS)


def close_broken_connection(using: str) -> bool:
    """Close this thread's connection if it no longer works; return whether it was broken.

    A server ends its connections when it restarts, and may come back as a standby. The next call
    then opens a new one. Call it outside of a transaction.
    """
    connection = connections[using]
    if connection.connection is not None and connection.is_usable():
        return leave_standby(connection, is_read_only)
    connection.close()
    return True


def in_callers_transaction(using: str) -> bool:
    """Return whether the caller has a transaction open, not counting a TestCase's.

    A group commit does not count either.
    """
    connection = connections[using]
    if state_of(connection).is_group_commit:
        return False
    if connection.in_atomic_block:
        return not is_only_in_test_case(connection)
    return not connection.get_autocommit()
