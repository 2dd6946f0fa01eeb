"""The transaction on `default` of atomic code whose queue is in a second database."""

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from typing import Any

from django.db import DEFAULT_DB_ALIAS, connections, transaction
from django.db.backends.base.base import BaseDatabaseWrapper

from ..sqlite3.statements import WRITE
from ..utils.foreign_code import own_wrapper
from .django_internals import own_savepoints


@contextmanager
def atomic_without_lock(queue_alias: str) -> Iterator[None]:
    """Enter atomic() on `default`, but hold back SQLite's BEGIN until a write or inner atomic().

    Django is in the block from the start, so on_commit() and select_for_update() work as usual.
    BEGIN DEFERRED would not do: after a read, its first write fails if anybody else has written.
    """
    connection, queue = connections[DEFAULT_DB_ALIAS], connections[queue_alias]
    held: list[str] = []

    def hold(execute: Any, sql: str, *arguments: Any) -> Any:
        return held.append(sql) if sql.startswith("BEGIN") else execute(sql, *arguments)

    @own_wrapper
    def begin(execute: Any, sql: str, params: Any, many: bool, context: Any) -> Any:
        if held and (own_savepoints(connection) or sql.startswith("SAVEPOINT") or WRITE.match(sql)):
            with _giving_way(connection.connection, queue):
                execute(held[0], None, False, context)
            held.clear()
        return execute(sql, params, many, context)

    with ExitStack() as stack:
        if connection.vendor != "sqlite":
            stack.enter_context(transaction.atomic())
        else:
            connection.ensure_connection()  # a receiver of connection_created may add a wrapper
            with connection.execute_wrapper(hold):
                stack.enter_context(transaction.atomic())
            stack.enter_context(connection.execute_wrapper(begin))
        yield


@contextmanager
def _giving_way(driver: Any, queue: BaseDatabaseWrapper) -> Iterator[None]:
    """Wait at most half as long as an enqueue waits for the queue's lock, which this thread holds.

    A request that has written and then enqueues takes the locks in the other order. The task must
    lose that deadlock, because it is retried. Releasing the queue's lock instead would let other
    atomic tasks change what this one has read.
    """
    if queue.vendor != "sqlite":
        yield
        return
    seconds = queue.settings_dict["OPTIONS"].get("timeout", 5) / 2
    with ExitStack() as restore:
        if hasattr(driver, "timeout"):  # the package's engines
            restore.callback(setattr, driver, "timeout", driver.timeout)
            driver.timeout = min(driver.timeout, seconds)
        else:
            ((usual,),) = driver.execute("PRAGMA busy_timeout").fetchall()
            restore.callback(driver.execute, f"PRAGMA busy_timeout = {usual}")
            driver.execute(f"PRAGMA busy_timeout = {min(usual, int(seconds * 1_000))}")
        yield
