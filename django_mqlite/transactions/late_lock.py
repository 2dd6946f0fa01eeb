"""The transaction on `default` of atomic code whose queue is in a second database."""

from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from typing import Any

from django.db import DEFAULT_DB_ALIAS, connections, transaction
from django.db.backends.base.base import BaseDatabaseWrapper

from ..utils.foreign_code import own_wrapper


@contextmanager
def atomic_without_lock(queue_alias: str) -> Iterator[Callable[[], None]]:
    """Enter atomic() on `default`, but hold back SQLite's BEGIN until the first query.

    Django is in the block from the start, so on_commit() works as usual. A read needs the lock too:
    select_for_update() has no effect on SQLite, so save() would overwrite another writer's update.

    Yields a function that raises if atomic() would silently roll back, as after a caught error.
    """
    connection, queue = connections[DEFAULT_DB_ALIAS], connections[queue_alias]
    held: list[str] = []

    def hold(execute: Any, sql: str, *arguments: Any) -> Any:
        return held.append(sql) if sql.startswith("BEGIN") else execute(sql, *arguments)

    @own_wrapper
    def begin(execute: Any, sql: str, params: Any, many: bool, context: Any) -> Any:
        if held:
            with _giving_way(connection.connection, queue):
                # Django's engine defers by default, and a write then fails if another has passed.
                is_exclusive = held[0].endswith("EXCLUSIVE")
                execute(held[0] if is_exclusive else "BEGIN IMMEDIATE", None, False, context)
            held.clear()
        return execute(sql, params, many, context)

    def check_transaction() -> None:
        if held:  # a query would take the lock
            connection.validate_no_broken_transaction()
            return
        with connection.cursor() as cursor:
            cursor.execute(f"SELECT 1{connection.features.bare_select_suffix}")

    with ExitStack() as stack:
        if connection.vendor != "sqlite":
            stack.enter_context(transaction.atomic())
        else:
            connection.ensure_connection()  # a receiver of connection_created may add a wrapper
            with connection.execute_wrapper(hold):
                stack.enter_context(transaction.atomic())
            stack.enter_context(connection.execute_wrapper(begin))
        yield check_transaction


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
