"""Write transactions on PostgreSQL, which has many writers at a time.

Statements lock what they change. The store's locks and guards assume READ COMMITTED, in which each
statement sees what was committed before it began.
"""

import time
from collections.abc import Callable, Generator, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext, suppress
from functools import partial
from typing import Any

from django.db import Error, InternalError, OperationalError, transaction
from django.db.backends.postgresql.base import DatabaseWrapper
from django.db.backends.postgresql.psycopg_any import IsolationLevel
from django.db.backends.signals import connection_created
from django.dispatch import receiver

from .. import timing
from ..migrations._lock_waits import sqlstate_of
from ..store.base.connection_state import state_of
from ..store.database.transactions import (
    READ_COMMITTED,
    extend_idle,
    limit_idle,
    limit_waits,
    sample_time,
    set_time,
)
from ..utils.cursor_observers import is_unobserved
from ..utils.foreign_code import without_proxies
from . import follows_server
from .conflicts import TransactionConflict
from .own_connections import is_direct, is_read_only, past_wrappers, reports_read_only

CONFLICTS = ("40001", "40P01")
"""The SQLSTATEs of a serialization failure and of a deadlock."""

READ_ONLY = "25006"

CONNECT_TIMEOUT = 10
"""Seconds, unless OPTIONS of the database has a `connect_timeout`."""

ANSWER_TIMEOUT = 10
"""Seconds that a service waits for the server, and the server for a service in a transaction."""

ATOMIC_END_TIMEOUT = 300
"""Seconds that an atomic handler waits for its completion. Giving up would repeat its work."""

MAX_WRITE_TIMEOUT = 300
"""Seconds up to which ANSWER_TIMEOUT grows with the size of a write."""

type Operation = Generator[Any, Any, Any]


@contextmanager
def write_transaction(connection: DatabaseWrapper) -> Iterator[tuple[DatabaseWrapper, int]]:
    """Open a transaction or a savepoint; the time is the server's."""
    is_outermost = connection.get_autocommit()
    # Not the connection's attribute, which engines with a pool of their own do not set.
    level = connection.settings_dict["OPTIONS"].get("isolation_level", 0)
    with _translated_errors(), transaction.atomic(connection.alias):
        if is_outermost and level > IsolationLevel.READ_COMMITTED:
            # It must be the first statement, and an execute wrapper may put another before it.
            past_wrappers(connection, partial(READ_COMMITTED.run, connection))
        yield connection, _now(connection, is_outermost=is_outermost)


def write_lock(connection: DatabaseWrapper) -> AbstractContextManager[tuple[DatabaseWrapper, int]]:
    """Run one statement without a transaction or a savepoint; it reads the server's time itself.

    That saves three round trips. A service connection, or one with a configured isolation level,
    still gets a transaction: its timeouts and READ COMMITTED can be set only there.
    """
    has_level = "isolation_level" in connection.settings_dict["OPTIONS"]
    if (has_level or state_of(connection).is_service) and connection.get_autocommit():
        return write_transaction(connection)
    return OneStatement(connection)


class OneStatement:
    """A block without a transaction of its own, which yields the time as write_lock() does.

    Its statements reuse one cursor of the driver while nothing observes Django's cursor.
    """

    def __init__(self, connection: DatabaseWrapper) -> None:
        self._connection, self._state = connection, state_of(connection)

    def __enter__(self) -> tuple[DatabaseWrapper, int]:
        connection, clock = self._connection, timing.clock_in_use()
        if type(connection) is DatabaseWrapper:  # a subclass may prepare each cursor
            connection.close_if_health_check_failed()
            if is_unobserved(connection) and not connection.allow_thread_sharing:
                self._state.direct_execute = self._execute
        return connection, 0 if follows_server(clock) else clock.now_ms()

    def _execute(self, sql: str, params: dict[str, Any]) -> tuple[list[Any], int]:
        connection, driver = self._connection, self._connection.connection
        cursor = self._state.reused_cursor
        with connection.wrap_database_errors:
            if cursor is None or cursor.driver is not driver:
                is_service = self._state.is_service and "wait" in _attributes_of(driver)
                cursor = self._state.reused_cursor = ReusedCursor(driver, is_service=is_service)
            return cursor.execute(sql, params)

    def __exit__(self, error_class: object, error: BaseException | None, traceback: object) -> None:
        connection = self._connection
        self._state.direct_execute = None
        if isinstance(error, Error):
            if connection.in_atomic_block:
                connection.set_rollback(True)  # as the ORM does
            with _translated_errors():
                raise error


class ReusedCursor:
    """A cursor of the driver. A new one of Django costs as much as the rest of an enqueue's code.

    It prepares statements only on a service connection without a pooler. Elsewhere, a prepared
    statement could vanish: the project may reset its own sessions, and a pooler may send the next
    statement to another session.
    """

    def __init__(self, driver: Any, *, is_service: bool) -> None:
        self.driver = driver
        self._prepares = is_service and is_direct(driver)
        self.cursor: Any = (
            DatabaseWrapper.Database.Cursor(driver) if self._prepares else driver.cursor()
        )

    def execute(self, sql: str, params: dict[str, Any]) -> tuple[list[Any], int]:
        """Execute a statement that returns rows; return them and their number."""
        cursor, threshold = self.cursor, self.driver.prepare_threshold
        if self._prepares:
            self.driver.prepare_threshold = 0
        try:
            cursor.execute(sql, params)
        finally:
            self.driver.prepare_threshold = threshold
        result = cursor.fetchall(), cursor.rowcount
        cursor.pgresult.clear()  # or it would keep a copy of the bodies
        return result


@contextmanager
def _translated_errors() -> Iterator[None]:
    try:
        yield
    except OperationalError as error:
        if not isinstance(error, TransactionConflict) and sqlstate_of(error) in CONFLICTS:
            raise TransactionConflict(str(error).partition("\n")[0]) from error
        raise
    except InternalError as error:
        if sqlstate_of(error) == READ_ONLY:
            raise OperationalError(*error.args) from error  # the class that SQLite raises
        raise


def yield_to_other_writers(connection: DatabaseWrapper) -> AbstractContextManager[None]:
    """Do not pause: other writers do not wait for this one."""
    return nullcontext()


def _now(connection: DatabaseWrapper, *, is_outermost: bool) -> int:
    """Return the server's time, or that of a test's clock; set any timeouts of the connection.

    Some statements read the time themselves, so a test's clock is also stored in a setting that
    lasts until the transaction ends. In the caller's transaction, an earlier operation may have
    left such a time, so it is cleared if the system's clock is in use.
    """
    clock = timing.clock_in_use()
    if is_outermost and (lock_timeout := state_of(connection).lock_timeout) is not None:
        limit = partial(limit_waits, connection, lock=lock_timeout, idle=ANSWER_TIMEOUT)
        if follows_server(clock):
            return clock.follow(limit)
        limit()
    if not follows_server(clock):
        return set_time(connection, clock.now_ms())
    return sample_time(connection) if is_outermost else set_time(connection, None)


def new_connection(connection: DatabaseWrapper, conn_params: dict[str, Any]) -> Any:
    """Replace the get_new_connection() of one of the package's own connections."""
    connect = partial(type(connection).get_new_connection, connection)
    return connect_to_primary(connect, {"connect_timeout": CONNECT_TIMEOUT, **conn_params})


def connect_to_primary(connect: Callable[[dict[str, Any]], Any], parameters: dict[str, Any]) -> Any:
    """Avoid a standby, which refuses writes, and whose old rows could make a lease look lost.

    `target_session_attrs` makes libpq try the other hosts, or raise an error. It is only the second
    attempt, because libpq would refuse a promoted standby that PgBouncer still reports as one.
    """
    driver = connect(parameters)
    if not reports_read_only(driver):
        return driver
    with ExitStack() as refused:
        refused.callback(driver.close)
        limit_silence(driver)  # a pooler without a free session holds the first statement
        if not is_read_only(driver):
            driver.rollback()
            refused.pop_all()
            return driver
    return connect({"target_session_attrs": "read-write", **parameters})


@contextmanager
def service_connection(connection: DatabaseWrapper, lock_timeout: float) -> Iterator[None]:
    """Limit the waits of the connection inside the block, also after it has reconnected."""
    state = state_of(connection)
    state.lock_timeout = lock_timeout
    try:
        if connection.connection is not None:
            _prepare_service(connection)
        yield
    finally:
        state.lock_timeout = state.reused_cursor = None
        if connection.connection is not None:
            _attributes_of(connection.connection).pop("wait", None)


@contextmanager
def borrowed_connection(connection: DatabaseWrapper, lock_timeout: float | None) -> Iterator[None]:
    """Limit the waits of one of the project's connections inside the block.

    Unlike on a service connection, write_lock() still runs its statement without a transaction.
    """
    state = state_of(connection)
    state.is_borrowed, state.lock_timeout = True, lock_timeout
    try:
        if connection.connection is not None:
            _prepare_service(connection)
        yield
    finally:
        state.is_borrowed, state.lock_timeout = False, None
        if connection.connection is not None:
            _attributes_of(connection.connection).pop("wait", None)


@contextmanager
def limited_end(connection: DatabaseWrapper) -> Iterator[int]:
    """Limit the idle time of the open transaction, and the wait for answers; yield the time."""
    driver, clock = connection.connection, timing.clock_in_use()
    connection.validate_no_broken_transaction()
    limit_silence(driver, ATOMIC_END_TIMEOUT)
    try:
        now = limit_idle(connection, idle=ANSWER_TIMEOUT)
        yield now if follows_server(clock) else set_time(connection, clock.now_ms())
    finally:
        _attributes_of(driver).pop("wait", None)


def extend_timeouts(connection: DatabaseWrapper, factor: float) -> None:
    """Multiply ANSWER_TIMEOUT for the rest of the open transaction, if its waits are limited."""
    attributes = _attributes_of(connection.connection)
    seconds = min(round(ANSWER_TIMEOUT * factor), MAX_WRITE_TIMEOUT)
    if "wait" in attributes:
        extend_idle(connection, idle=seconds)
        attributes["mqlite_write_timeout"] = max(seconds, attributes.get("mqlite_write_timeout", 0))


@receiver(connection_created)
def _prepare_service(connection: DatabaseWrapper, **_: Any) -> None:
    if connection.vendor != "postgresql":
        return
    state = state_of(connection)
    if state.is_borrowed:
        limit_silence(connection.connection)
    if not state.is_service:
        return
    limit_silence(connection.connection)
    clock = timing.clock_in_use()
    if follows_server(clock):
        with suppress(Error):  # the loop reports the error of its next statement
            clock.follow(partial(sample_time, connection))


def limit_silence(driver: Any, seconds: float | None = None) -> None:
    """Close the connection if the server does not answer for `seconds`, or else ANSWER_TIMEOUT."""
    driver = without_proxies(driver)
    driver.wait = partial(_wait, driver, seconds)


def _attributes_of(driver: Any) -> dict[str, Any]:
    attributes: dict[str, Any] = vars(without_proxies(driver))
    return attributes


def _wait(
    driver: Any, seconds: float | None, operation: Operation, *args: Any, **options: Any
) -> Any:
    seconds = seconds or ANSWER_TIMEOUT
    if "mqlite_write_timeout" in vars(driver):
        if is_in_transaction(driver):
            seconds = max(seconds, driver.mqlite_write_timeout)
        else:
            del driver.mqlite_write_timeout
    return type(driver).wait(driver, _with_timeout(driver, operation, seconds), *args, **options)


def _with_timeout(driver: Any, operation: Operation, seconds: float) -> Operation:
    """Run an operation of psycopg; break the connection if the server stays silent.

    libpq has no timeout for answers, and a proxy that hangs still acknowledges TCP keepalives.
    psycopg resumes the operation ten times a second, with 0 if the socket is not ready.
    """
    ready = None
    deadline = time.monotonic() + seconds
    while True:
        try:
            ready = yield operation.send(ready)
        except StopIteration as end:
            return end.value
        if ready:
            deadline = time.monotonic() + seconds
        elif time.monotonic() > deadline:
            driver.pgconn.finish()
            raise driver.OperationalError(f"the connection was silent for {seconds} s")


def is_in_transaction(driver: Any) -> bool:
    """Return whether the driver's connection has a transaction open."""
    return bool(driver.info.transaction_status)
