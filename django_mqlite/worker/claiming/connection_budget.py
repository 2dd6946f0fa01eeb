"""Warn at a worker's start if it may need more connections than PostgreSQL has left."""

from contextlib import suppress

from django.db import Error, connections

from ...conf import get_settings
from ...store.database.connection_limits import ConnectionLimit, connection_limits
from ...transactions.outages import limited_waits
from ...transactions.own_connections import own_settings
from ...transactions.reused_cursor import is_direct
from ...utils.foreign_code import get_logger

logger = get_logger("django_mqlite.worker")

DEFAULT_MIN_SIZE = 4
"""The `min_size` of psycopg_pool, which is also the maximum without a `max_size`."""

SETTINGS = {
    "server": "max_connections",
    "role": "the role's CONNECTION LIMIT",
    "database": "the database's CONNECTION LIMIT",
}


def warn_about_connections(using: str, *, processes: int, threads: int) -> None:
    """Log a warning if `processes` with `threads` handlers each may run out of connections.

    This thread's connection counts as the first of the worker's own. Nothing is logged after a
    database error, or behind a pooler, whose clients share the server's connections.
    """
    if connections[using].vendor != "postgresql" or (limit := _tightest_limit(using)) is None:
        return
    own = 3 if get_settings().listen else 2  # the loop, the renewer and the listener
    per_process, pool_minimum = _connections_per_process(using, threads)
    needed, left = own + processes * per_process, max(limit.left, 0) + 1
    if needed <= left:
        return
    remedy = "lower the worker's concurrency"
    if pool_minimum > threads:
        remedy += f" or the pool's min_size (each process opens {pool_minimum} connections)"
    logger.warning(
        "this worker needs up to %d connections to database %r (%d for itself and %d for its "
        "tasks), but only %d are left for it, because %s is %d; tasks and other clients may "
        "fail to connect: raise that limit, use a pooler such as PgBouncer, or %s",
        *(needed, using, own, needed - own, left, SETTINGS[limit.scope], limit.maximum, remedy),
    )


def _tightest_limit(using: str) -> ConnectionLimit | None:
    connection = connections[using]
    # Opening Django's pool here would take connections that this process may never use.
    with suppress(Error), own_settings(connection), limited_waits(using):
        limits = connection_limits(connection)
        with connection.wrap_database_errors:
            if is_direct(connection.connection):
                return min(limits, key=lambda limit: limit.left)
    return None


def _connections_per_process(using: str, threads: int) -> tuple[int, int]:
    """Return the most connections that a process's handlers use, and those that a pool keeps."""
    pool = connections.settings[using]["OPTIONS"].get("pool")  # own_settings() hides it
    if not pool:
        return threads, 0
    options = pool if isinstance(pool, dict) else {}
    minimum = options.get("min_size", DEFAULT_MIN_SIZE)
    maximum = options.get("max_size") or minimum
    return max(minimum, min(threads, maximum)), minimum
