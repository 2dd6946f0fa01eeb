"""The database connections of the threads in which handlers run."""

import socket
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from functools import partial
from threading import get_ident
from typing import Any
from weakref import WeakSet

from django.core.exceptions import ImproperlyConfigured
from django.db import connections
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.backends.signals import connection_created
from django.db.utils import load_backend
from django.dispatch import receiver

from ...conf import get_settings
from ...logs import current_message
from ...queue.delivery.state import Delivery
from ...store.base.connection_state import state_of
from ...transactions import is_in_transaction
from ...transactions.stale_connections import install_pool_checks
from ...utils.engines import engine_of
from ..stop_signals import current_subprocesses
from .activity import cancel_query, current_activity
from .cancelled_queries import CancellableCalls
from .reuse_fallback import or_give_up
from .sqlite_calls import DriverCalls, calls_of
from .sqlite_cursors import close_unread_cursors
from .write_lock import wait_longer

_threads: dict[int, tuple[str, WeakSet[BaseDatabaseWrapper]]] = {}
"""For each thread of handlers, the alias of the queue's database and the thread's connections."""

context_connections: WeakSet[BaseDatabaseWrapper] = WeakSet()
"""The connections of other threads with a delivery's context, as in asyncio.to_thread()."""


@contextmanager
def handler_thread(using: str) -> Iterator[None]:
    """Treat the connections that this thread opens inside the block as those of handlers."""
    _threads[get_ident()] = using, WeakSet()
    install_pool_checks()  # a coroutine can query without close_old_connections(), in to_thread()
    try:
        with _reusing_sessions():
            yield
    finally:
        del _threads[get_ident()]


def _reusing_sessions() -> AbstractContextManager[None]:
    if get_settings().reuse_sessions and any(map(_uses_psycopg3, _engines())):
        with or_give_up():
            from .spare_sessions import reusing_sessions  # noqa: PLC0415 - psycopg is optional

            return reusing_sessions()
    return nullcontext()


def _uses_psycopg3(engine: Any) -> bool:
    return bool(engine.vendor == "postgresql" and engine.Database.__name__ == "psycopg")


def has_sqlite_alias() -> bool:
    return any(engine.vendor == "sqlite" for engine in _engines())


def _engines() -> Iterator[Any]:
    """Yield the wrapper class of each alias, without reading `connections[alias]`.

    That would create a connection object, which every delivery would then have to clean up.
    """
    for database in list(connections.settings.values()):
        with suppress(ImproperlyConfigured):  # this process may never use the alias
            yield load_backend(database["ENGINE"]).DatabaseWrapper


@receiver(connection_created)
def _prepare(connection: BaseDatabaseWrapper, **kwargs: object) -> None:
    if engine_of(connection).uses_http:
        # A thread is never interrupted during a request to the server. A loop of queries spends
        # nearly all its time there, so it could otherwise run far past its timeout.
        connection.connection.before_statement = _raise_interruption
    if connection.vendor == "postgresql" and (_threads or current_message.get() is not None):
        install_pool_checks()  # a running handler may take its next connection from a new pool
    if get_ident() not in _threads and current_message.get() is None:
        return
    using, opened = _threads.get(get_ident(), (None, context_connections))
    is_file = not engine_of(connection).is_remote
    if not isinstance(connection.wrap_database_errors, CancellableCalls):
        calls = DriverCalls if is_file else CancellableCalls
        on_error = partial(_end_cancellation, connection) if is_file else _raise_interruption
        vars(connection)["wrap_database_errors"] = calls(connection, on_error)
    if is_file:
        _begin_immediately(connection)
    opened.add(connection)
    if is_file and connection.alias == using:
        wait_longer(connection)


def _begin_immediately(connection: Any) -> None:
    """Let SQLite's transactions wait for the write lock, unless the project has chosen a mode.

    A DEFERRED one that reads first fails at once if another thread writes, and its task is retried.
    """
    is_chosen = "transaction_mode" in connection.settings_dict["OPTIONS"]
    if not (is_chosen or connection.transaction_mode):
        ((is_read_only,),) = connection.connection.execute("PRAGMA query_only").fetchall()
        connection.transaction_mode = None if is_read_only else "IMMEDIATE"


def _raise_interruption() -> None:
    if (delivery := current_delivery()) is not None:
        delivery.raise_interruption()


def _end_cancellation(connection: BaseDatabaseWrapper) -> None:
    """Let a shutdown's cleanup query: SQLite refuses that until all other queries have ended."""
    if (delivery := current_delivery()) is not None and delivery.is_interrupted:
        with connection.wrap_database_errors:
            close_unread_cursors(connection)
    _raise_interruption()


def current_delivery() -> Delivery | None:
    """Return the delivery of the calling code, if it runs in a worker or under a time limit."""
    part = current_activity.get() or current_subprocesses.get()
    return None if part is None else part.delivery


def connections_of(*threads: int | None) -> list[BaseDatabaseWrapper]:
    """Return the connections of these threads of handlers."""
    with suppress(KeyError, RuntimeError):  # a thread may end, or open a connection
        return [connection for id in threads if id for connection in _threads[id][1]]
    return []


def open_transactions(thread: int | None) -> list[BaseDatabaseWrapper]:
    """Return the connections of a handler's thread that are in a transaction."""
    with suppress(Exception):  # the thread may end, or open or close a connection
        return list(filter(_is_in_transaction, connections_of(thread)))
    return []


def _is_in_transaction(connection: BaseDatabaseWrapper) -> bool:
    calls = calls_of(connection)
    return calls.is_in_transaction() if calls else is_in_transaction(connection)


def has_open_transaction() -> bool:
    """Return whether a handler of this process is in a transaction."""
    return any(map(open_transactions, list(_threads)))


def abort_transactions(thread: int | None) -> None:
    """Roll back the transactions of a stuck thread, because others may wait for their locks.

    The connections refuse writes afterwards, so code that goes on cannot commit half of its work.
    """
    for connection in open_transactions(thread):
        abort_transaction(connection)


def abort_transaction(connection: BaseDatabaseWrapper) -> None:
    driver = connection.connection
    state_of(connection).is_aborted = True
    cancel_query(driver)
    with suppress(Exception):  # the handler may have closed the connection
        if engine_of(connection).uses_http:  # the server gives the lock to the next writer
            driver.closed = True
        elif calls := calls_of(connection):
            connection.needs_rollback = connection.in_atomic_block
            calls.when_idle(partial(_roll_back_sqlite, connection))
        else:  # closing the driver would free memory that the thread may be using
            with socket.socket(fileno=socket.dup(driver.fileno())) as stream:
                stream.shutdown(socket.SHUT_RDWR)


def _roll_back_sqlite(connection: BaseDatabaseWrapper) -> None:
    with suppress(Exception):  # the handler may have closed the connection
        # After an interruption, SQLite refuses every statement until all queries have ended.
        for cursor in list(getattr(connection.connection, "cursors", ())):
            if cursor.description:  # closing one that is inside executemany() can crash the driver
                cursor.close()
        connection.connection.execute("PRAGMA query_only = ON")
        connection.connection.rollback()
