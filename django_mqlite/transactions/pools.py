"""Return connections to Django's pool before a wait, so that waiting callers cannot use it up."""

import sys
from contextlib import suppress
from functools import partial
from typing import Any
from weakref import WeakSet

from django.db import Error, connections

from ..store.base.connection_state import state_of
from ..store.database.transactions import has_session_state


def track_cursors(connection: Any, **_: Any) -> None:
    """Record the cursors of a pooled connection. A receiver of connection_created."""
    if _is_pooled(connection):
        state = state_of(connection)
        if state.pooled_cursors is None:
            state.pooled_cursors = WeakSet()
            create = connection.create_cursor
            connection.create_cursor = partial(_create_cursor, state.pooled_cursors, create)
        state.pooled_cursors.clear()


def _create_cursor(cursors: WeakSet[Any], create: Any, name: str | None = None) -> Any:
    cursor = create(name)
    cursors.add(cursor)
    return cursor


def release_pooled_connections() -> None:
    """Return this thread's idle connections to their pools. Its next query takes another one."""
    for connection in connections.all(initialized_only=True):
        with suppress(Error):  # the caller's next query reports a broken connection
            if _is_pooled(connection) and _is_idle(connection):
                connection.close()


def close_connections_and_pools() -> None:
    """Close this thread's connections, and the pools of the process.

    A fork would share the sockets in a pool, and its queries would get another process's answers.
    """
    for connection in connections.all():
        connection.close()
        if hasattr(connection, "closeall"):  # django-db-geventpool, on which close_pool() fails
            connection.closeall()
        elif hasattr(connection, "close_pool"):
            connection.close_pool()
    if other_pools := sys.modules.get("dj_db_conn_pool.core"):  # django-db-connection-pool
        for pool in list(other_pools.pool_container.values()):
            pool.dispose()


def _is_pooled(connection: Any) -> bool:
    return bool(
        connection.vendor == "postgresql" and connection.settings_dict["OPTIONS"].get("pool")
    )


def _is_idle(connection: Any) -> bool:
    """Return whether the caller can continue in another session.

    An open cursor, such as that of iterator(), would share its connection with another thread.
    """
    cursors = state_of(connection).pooled_cursors
    return (
        connection.connection is not None
        and connection.autocommit
        and not connection.connection.info.transaction_status
        and not connection.allow_thread_sharing
        and cursors is not None
        and all(cursor.closed for cursor in cursors)
        and not has_session_state(connection)
    )
