"""Adjust a connection for the package's own queries: its timeouts, logs and wrappers."""

import sys
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from functools import partial
from typing import Any, cast

from django.conf import settings
from django.db import Error, connections
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.backends.utils import CursorDebugWrapper, CursorWrapper

from ..logs import current_message
from ..store.base.connection_state import state_of
from ..utils.foreign_code import is_own_wrapper

SHORT_LOCK_TIMEOUT = 0.25
"""Seconds that a write waits for a lock if it can be done later."""


@contextmanager
def without_query_log(connection: BaseDatabaseWrapper) -> Iterator[None]:
    """Keep no queries under DEBUG: Django clears its log only when a request starts."""
    log = connection.queries_log
    if settings.DEBUG:
        connection.queries_log = deque(maxlen=0)
    try:
        yield
    finally:
        connection.queries_log = log


class UntracedCursor(CursorWrapper):
    """Django's cursor without the execute() that tools such as Sentry put on its class."""

    def execute(self: Any, sql: Any, params: Any = None) -> Any:
        return self._execute_with_wrappers(sql, params, many=False, executor=self._execute)


class UntracedDebugCursor(CursorDebugWrapper, UntracedCursor):
    """The same cursor with Django's query log."""


@contextmanager
def without_tracing(connection: BaseDatabaseWrapper) -> Iterator[None]:
    """Hide the queries from Sentry and OpenTelemetry, which would send a trace for each poll.

    The wrappers of connection.execute_wrapper() still see them.
    """
    attributes = vars(connection)
    cursors = {"make_cursor": UntracedCursor, "make_debug_cursor": UntracedDebugCursor}
    added = cursors.keys() - attributes.keys()  # none in a nested block
    for name in added:
        attributes[name] = partial(cursors[name], db=connection)
    try:
        with _without_opentelemetry():
            yield
    finally:
        for name in added:
            del attributes[name]


def _without_opentelemetry() -> AbstractContextManager[None]:
    """Suppress the instrumentations in this context, unless that would hide a task's own code."""
    utils = sys.modules.get("opentelemetry.instrumentation.utils")
    suppression = getattr(utils, "suppress_instrumentation", nullcontext)
    return suppression() if current_message.get() is None else nullcontext()


class _OwnWrappers(list[Any]):
    """A list of execute wrappers of which Django calls only the package's own.

    Django iterates over the list with reversed(), so that is where the project's wrappers are
    hidden. They are not removed, because a receiver of connection_created would then add them
    again.
    """

    def __reversed__(self) -> Iterator[Any]:
        return filter(is_own_wrapper, self[::-1])


def past_wrappers[T](connection: BaseDatabaseWrapper, query: Callable[[], T]) -> T:
    """Call `query` without the project's execute wrappers, which may forbid unknown statements."""
    return _with_wrappers(connection, _OwnWrappers, query)


def through_wrappers[T](connection: BaseDatabaseWrapper, function: Callable[[], T]) -> T:
    """Call the project's code with all its execute wrappers, also inside past_wrappers()."""
    return _with_wrappers(connection, list, function)


def _with_wrappers[T](
    connection: BaseDatabaseWrapper, kind: type[list[Any]], call: Callable[[], T]
) -> T:
    wrappers = connection.execute_wrappers
    connection.execute_wrappers = kind(wrappers)
    try:
        return call()
    finally:
        wrappers[:], connection.execute_wrappers = connection.execute_wrappers, wrappers


@contextmanager
def second_connection(using: str) -> Iterator[None]:
    """Replace this thread's connection with a new one inside the block."""
    first = connections[using]
    connections[using] = second = connections.create_connection(using)
    if hasattr(first, "set_tenant"):  # django-tenants would start in the public schema
        cast("Any", second).set_tenant(cast("Any", first).tenant)
    try:
        yield
    finally:
        connections[using] = first
        second.close()


@contextmanager
def short_lock_waits(using: str, seconds: float | None = None) -> Iterator[None]:
    """Limit waits for locks, by default to SHORT_LOCK_TIMEOUT, at most until end_short_waits()."""
    connection = connections[using]
    state = state_of(connection)
    state.usual_lock_timeout, state.has_short_waits = state.lock_timeout, True
    state.lock_timeout = seconds or SHORT_LOCK_TIMEOUT
    try:
        yield
    finally:
        if state.has_short_waits:
            end_short_waits(connection)


def end_short_waits(connection: BaseDatabaseWrapper) -> None:
    """Restore the lock timeout that short_lock_waits() has replaced."""
    state = state_of(connection)
    state.lock_timeout, state.has_short_waits = state.usual_lock_timeout, False


def reports_read_only(driver: Any) -> bool:
    """Return whether the server has reported that it accepts no writes. This costs no query."""
    names = ("in_hot_standby", "default_transaction_read_only")
    return "on" in map(driver.info.parameter_status, names)


def is_read_only(driver: Any) -> bool:
    """Query the server, because PgBouncer repeats the reports of its first connection."""
    with driver.cursor() as cursor:
        cursor.execute("SHOW transaction_read_only")
        return bool(cursor.fetchone()[0] == "on")


def _confirms_read_only(driver: Any) -> bool:
    """Query only after a report, and only if that leaves no transaction open."""
    return reports_read_only(driver) and (not driver.autocommit or is_read_only(driver))


def leave_standby(connection: Any, is_standby: Callable[[Any], bool] = _confirms_read_only) -> bool:
    """Close the connection if its server accepts no writes; return whether it was closed.

    After a failover, a new connection may reach the primary.
    """
    driver = connection.connection if connection.vendor == "postgresql" else None
    if driver is None or driver.closed:
        return False
    with suppress(connection.Database.Error):  # a connection that has just broken is closed too
        if not is_standby(driver):
            return False
    driver.close()  # otherwise a pool would keep it
    with suppress(Error):
        connection.close()
    return True


def is_direct(driver: Any) -> bool:
    """Return whether the connection reaches the server without a pooler.

    A pooler gives its client an invented process id, which differs from that of the real session.
    """
    return bool(session_id(driver) == driver.info.backend_pid)


def session_id(driver: Any) -> int:
    """Return the id of the server process that runs this statement."""
    ((pid,),) = driver.execute("SELECT pg_backend_pid()", prepare=False)
    return int(pid)
