"""Track a delivery's queries, subprocesses and asyncio tasks, so that a timeout can stop them."""

import asyncio
import os
import subprocess
import sys
import time
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Future
from contextlib import ExitStack, contextmanager, suppress
from contextvars import Context, ContextVar, copy_context
from functools import cache, partial, wraps
from multiprocessing.process import BaseProcess
from threading import Lock, Thread
from typing import Any, Self

import psutil
from django.db import Error, connections
from django.db.backends.base.base import BaseDatabaseWrapper

from ...logs import current_message
from ...queue.delivery.state import Cancellable, Delivery
from ...utils.foreign_code import get_logger, own_wrapper
from ..stop_signals import current_subprocesses, watch_process
from ..subprocesses import MARK, kill, started_processes, with_descendants
from .sqlite_calls import calls_of

logger = get_logger("django_mqlite.worker")


REPEAT_AFTER = 1.0
"""Seconds between two interruptions of a call, which may start another query or subprocess."""

IMPORT_INTERVAL = 0.05
"""Seconds between two checks for the end of an import, which is never interrupted."""

CANCEL_METHODS = ("cancel_safe", "cancel", "interrupt")
"""The methods with which psycopg, other drivers and SQLite cancel a query from another thread."""

PQTRANS_ACTIVE = 1
"""libpq's status of a connection that waits for a result."""


class Activity:
    """The queries, subprocesses, asyncio tasks and calls in threads of one delivery."""

    def __init__(self, delivery: Delivery) -> None:
        self.delivery = delivery
        self._guard = Lock()
        self._calls: dict[object, Iterable[BaseDatabaseWrapper]] = {}
        """For each synchronous call in progress, the database connections of its thread."""
        self._processes: list[psutil.Process] = []
        self._futures: set[asyncio.Future[Any] | Future[Any]] = set()
        self._querying: BaseDatabaseWrapper | None = None
        """The connection on which the thread waits for a query, inside raising_at_queries()."""

    @contextmanager
    def as_current(self) -> Iterator[Self]:
        """Record the work that the block starts."""
        earlier = self.delivery.code.swap_activity(self)
        token = current_activity.set(self)
        try:
            yield self
        finally:
            current_activity.reset(token)
            self.delivery.code.swap_activity(earlier)

    @contextmanager
    def raising_at_queries(self) -> Iterator[None]:
        """Raise the exception of an exceeded time limit at the handler's queries.

        It is raised before a query starts. If the limit has cancelled a running query, it replaces
        the database error, which the task would not recognize as its limit.
        """
        with ExitStack() as wrappers:
            for connection in connections.all():
                wrappers.enter_context(connection.execute_wrapper(self._execute))
            yield

    @own_wrapper
    def _execute(self, execute: Any, sql: Any, params: Any, many: bool, context: Any) -> Any:
        if "SAVEPOINT" in str(sql):  # atomic() must be able to roll back
            return execute(sql, params, many, context)
        self.delivery.raise_interruption()
        self._querying = context["connection"]
        try:
            return execute(sql, params, many, context)
        except Error:
            self.delivery.raise_interruption()
            raise
        finally:
            with self.delivery.guard:  # so that a late cancellation cannot hit the next query
                self._querying = None

    @property
    def is_querying(self) -> bool:
        return self._querying is not None

    def cancel_query(self) -> None:
        if (database := self._querying) is not None:
            cancel_query(database.connection)

    def call[T](self, function: Callable[..., T], /, *args: Any, **kwargs: Any) -> T:
        """Call the function; interrupt() can cancel its queries."""
        key = object()
        self._calls[key] = connections.all()
        try:
            return function(*args, **kwargs)
        finally:
            with self._guard:  # so that a late cancellation cannot hit the thread's next query
                self._calls.pop(key, None)

    def end_calls(self) -> None:
        """Stop cancelling this delivery's queries, so that those which record its timeout
        succeed."""
        with self._guard:
            self._calls.clear()

    def add_process(self, pid: int) -> None:
        with suppress(psutil.Error):
            running = [process for process in self._processes if process.is_running()]
            self._processes = [*running, psutil.Process(pid)]

    def add_future(self, future: asyncio.Future[Any] | Future[Any]) -> None:
        self._futures.add(future)
        future.add_done_callback(self._futures.discard)

    def interrupt(self) -> None:
        """End the queries and subprocesses that synchronous calls may be waiting for.

        This runs in a new thread, because a database server may be slow to answer.
        """
        if calls := list(self._calls):
            Thread(target=self._interrupt, args=[calls], name="mqlite-cancel", daemon=True).start()

    def _interrupt(self, calls: list[object]) -> None:
        while any(key in self._calls for key in calls):
            if self.delivery.code.is_importing:
                time.sleep(IMPORT_INTERVAL)
                continue
            self.kill_processes()
            with self._guard:
                for key in calls:
                    for database in self._calls.get(key, ()):
                        if runs_query(database):  # the code may catch the error, and return
                            self.delivery.code.mark_cut_short()
                        cancel_query(database.connection)
            time.sleep(REPEAT_AFTER)

    def kill_processes(self) -> None:
        if processes := with_descendants(self._processes):
            self.delivery.code.mark_cut_short()
            kill(processes)

    async def end(self) -> None:
        """Cancel the tasks and calls, wait until they have ended, and kill the subprocesses."""
        while futures := [future for future in self._futures.copy() if not future.done()]:
            for future in futures:
                future.cancel()
            with suppress(asyncio.CancelledError):  # the delivery may be cancelled only now
                waits = map(asyncio.wrap_future, futures)
                await asyncio.shield(asyncio.gather(*waits, return_exceptions=True))
        self.kill_processes()


def runs_query(database: BaseDatabaseWrapper) -> bool:
    if calls := calls_of(database):
        return calls.is_running
    status = getattr(getattr(database.connection, "info", None), "transaction_status", None)
    return status == PQTRANS_ACTIVE


def cancel_query(driver: Any) -> None:
    """Cancel the query that another thread is running on the driver's connection."""
    method = next((name for name in CANCEL_METHODS if hasattr(driver, name)), None)
    if method is not None:
        with suppress(Exception):  # each driver has its own errors for a closed connection
            if hasattr(driver, "pgconn") and not driver.info.backend_pid:
                _warn_about_cancel_key()
            getattr(driver, method)()


@cache
def _warn_about_cancel_key() -> None:
    logger.warning(
        "queries cannot be cancelled, because the database's proxy has sent no cancel key; "
        "set statement_timeout for the workers' role instead"
    )


current_activity: ContextVar[Activity | None] = ContextVar("mqlite_activity", default=None)


def interruptible[T](function: Callable[..., T]) -> Callable[..., T]:
    """Return the function for another thread, as a part of the current delivery's activity."""
    activity = current_activity.get()
    return function if activity is None else partial(activity.call, function)


def track(future: asyncio.Future[Any] | Future[Any]) -> None:
    """Add the task or call to the current delivery's activity."""
    if (activity := current_activity.get()) is not None:
        activity.add_future(future)


def track_subprocesses() -> None:
    """Add each process of `subprocess`, `asyncio` and `multiprocessing` to the current activity.

    Python has no hook for this: its audit events come before the process has a pid.
    A program with its own `env` gets the worker's MARK too.
    """
    _track_after(subprocess.Popen, "__init__")
    _track_after(BaseProcess, "start")


def _track_after(kind: type, method: str) -> None:
    start = getattr(kind, method)
    if getattr(start, "__module__", None) == __name__:
        return

    @wraps(start, assigned=("__name__", "__doc__"))
    def start_tracked(process: Any, /, *args: object, **kwargs: Any) -> None:
        if kwargs.get("env") is not None and MARK in os.environ:
            kwargs["env"] = {**kwargs["env"], MARK: os.environ[MARK]}
        start(process, *args, **kwargs)
        started_processes[process.pid] = process
        context = _context_of_delivery()
        context.run(watch_process, process)
        if (activity := _activity_in(context)) is not None:
            activity.add_process(process.pid)

    setattr(kind, method, start_tracked)


def _activity_in(context: Context) -> Cancellable | None:
    """Return the activity. A plain handler gets one with its first subprocess, for a shutdown."""
    if (activity := context.get(current_activity)) is not None:
        return activity
    if (subprocesses := context.get(current_subprocesses)) is None:
        return None
    delivery = subprocesses.delivery
    if delivery.code.activity is None:
        delivery.code.swap_activity(Activity(delivery))
    return delivery.code.activity


def _context_of_delivery() -> Context:
    """Return a copy of the current context, or of that of the greenlet which runs the delivery.

    A new greenlet has an empty context, and Playwright starts its driver in one.
    """
    context, module = copy_context(), sys.modules.get("greenlet")
    greenlet = module and module.getcurrent()
    while current_message not in context and greenlet and (greenlet := greenlet.parent):
        context = greenlet.gr_context or context
    return context.copy()
