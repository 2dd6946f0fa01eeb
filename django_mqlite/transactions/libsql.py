"""Write transactions on a libSQL server: those of SQLite, with the server's clock."""

from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from typing import Any

from django.db import Error
from django.db.backends.base.base import BaseDatabaseWrapper

from .. import timing
from . import follows_server, sqlite

ANSWER_TIMEOUT = 10
"""Seconds that a service waits for a reply, so that it can still renew a lease afterwards."""


@contextmanager
def write_transaction(connection: Any) -> Iterator[tuple[BaseDatabaseWrapper, int]]:
    """Acquire the write lock, then yield the connection and the server's time."""
    with sqlite.write_transaction(connection):
        with connection.wrap_database_errors:
            now = connection.connection.wait_for_begin()
        yield connection, _unless_test_clock(now)


@contextmanager
def write_lock(connection: Any) -> Iterator[tuple[BaseDatabaseWrapper, int]]:
    """Send BEGIN together with the block's one statement, which saves a request.

    The time is therefore an estimate from before the write lock is held.
    """
    with sqlite.write_lock(connection):
        yield connection, _estimated_time(connection)


def limited_end(connection: Any) -> AbstractContextManager[int]:
    """Yield the time. No timeout has to be set, because the server limits every transaction."""
    return nullcontext(_estimated_time(connection))


def _estimated_time(connection: Any) -> int:
    return _unless_test_clock(connection.connection.server.clock.now_ms())


def _unless_test_clock(now: int) -> int:
    clock = timing.clock_in_use()
    return now if follows_server(clock) else clock.now_ms()


@contextmanager
def service_connection(connection: Any, lock_timeout: float) -> Iterator[None]:
    """Limit the wait for replies, and let each of them adjust the clock of this process."""
    server, clock = connection.get_connection_params()["server"], timing.clock_in_use()
    usual = connection.max_timeout
    connection.limit_timeout(ANSWER_TIMEOUT)
    try:
        if follows_server(clock) and server.clock is not clock:
            clock.offset_ms, server.clock = server.clock.offset_ms, clock
            with suppress(Error), connection.cursor() as cursor:  # the loop reports an outage
                cursor.execute("SELECT 1")
        yield
    finally:
        connection.limit_timeout(usual)
