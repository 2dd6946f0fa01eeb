"""A task's soft and hard time limit, which raise an exception in the thread of its body.

Python delivers the exception when the thread next runs Python code, so it does not end a call that
blocks, such as time.sleep() or a read from a socket. After the hard limit, the worker treats such a
task as it does any handler that exceeds its timeout.
"""

import ctypes
import math
import sys
import time
from collections.abc import Callable
from contextlib import ExitStack
from threading import Event, Lock, Thread, get_ident
from traceback import walk_stack
from types import FrameType
from typing import Any

from celery.exceptions import SoftTimeLimitExceeded, TimeLimitExceeded
from django.db import Error, connections

from .. import timing
from ..message import timeout_ms_of
from ..models import Message
from ..utils.foreign_code import get_logger, is_interrupt
from ..worker.cancellation import Activity, cancel_query, current_activity
from ..worker.timeouts import is_overdue
from .runs import Run

logger = get_logger("django_mqlite.worker")

FRAGILE_MODULES = (
    "django_mqlite.", "django.db.backends.", "django.db.transaction", "django.db.utils", "psycopg",
    "contextlib", "weakref", "_weakrefset",
)  # fmt: skip
FRAGILE_FUNCTIONS = ("acquire", "release", "__enter__", "__exit__")
"""An exception in this code could leave a lock held, a transaction open or a connection busy."""

UNINTERRUPTED = ("__del__", "start_tracked")
"""A finalizer ignores exceptions, and a subprocess that is starting cannot be killed yet."""

CHECK_INTERVAL = 0.005

QUERY_GRACE = 0.1
"""Seconds that a query may run past a limit. Cancelling it breaks the task's transaction."""


class HardLimit(BaseException):
    """End the body at its hard limit. `except Exception` and autoretry_for do not catch it."""


def add_time_limit(message: Message, task: Any) -> None:
    """Give the delivery the task's hard limit if the sender, which may not know it, set none."""
    limit = task and (task.time_limit or task.app.conf.task_time_limit)  # 5.6 lacks the default
    if limit and timeout_ms_of(message) is None:
        properties = message.properties if isinstance(message.properties, dict) else {}
        message.properties = {**properties, "timeout_ms": str(math.ceil(limit * 1000))}


def call_within_limits(run: Run, body: Callable[[], Any]) -> Any:
    """Call the body. Raises TimeLimitExceeded if it ends after the hard limit, however it ends."""
    message, hard_ms = run.message, timeout_ms_of(run.message)
    soft = (run.request.get("timelimit") or (None, None))[1] or run.task.soft_time_limit
    soft = soft or run.task.app.conf.task_soft_time_limit  # a task of Celery 5.6 lacks the default
    if not (soft or hard_ms):
        return body()
    now = time.monotonic()
    claimed = now - (timing.now_ms() - timing.epoch_ms(message.claimed_at)) / 1000
    hard_at = claimed + hard_ms / 1000 if hard_ms else math.inf
    activity = current_activity.get() or Activity()
    token, cause = current_activity.set(activity), None
    try:
        return Alarm(message, activity).call(body, now + soft if soft else math.inf, hard_at)
    except BaseException as error:
        cause = error
        raise
    finally:
        current_activity.reset(token)
        is_late = time.monotonic() >= hard_at or isinstance(cause, HardLimit)
        is_ctrl_c = cause is not None and is_interrupt(cause)
        if hard_ms and (is_late or is_overdue(message, hard_ms)) and not is_ctrl_c:
            activity.end_calls()  # or the worker would cancel the queries that record the failure
            activity.kill_processes()
            run.successors.clear()
            raise TimeLimitExceeded(hard_ms / 1000) from cause


class Alarm:
    """Raise exceptions in the current thread during one call, and never after it."""

    def __init__(self, message: Message, activity: Activity) -> None:
        self._message, self._activity, self._thread = message, activity, get_ident()
        self._guard, self._ended = Lock(), Event()
        self._is_running = True
        self._due: type[BaseException] | None = None
        self._query: Any = None
        """The connection on which the thread waits for a query."""

    def call(self, body: Callable[[], Any], soft_at: float, hard_at: float) -> Any:
        """Call the body; the limits are times of the monotonic clock."""
        times = (soft_at, hard_at)
        with ExitStack() as wrappers:
            for connection in connections.all():
                wrappers.enter_context(connection.execute_wrapper(self._execute))
            try:
                Thread(target=self._watch, args=times, name="mqlite-alarm", daemon=True).start()
                return body()
            finally:
                self._is_running = False
                with self._guard:  # an exception that is on its way arrives here
                    self._ended.set()

    def _watch(self, soft_at: float, hard_at: float) -> None:
        if soft_at < hard_at and not self._ended.wait(soft_at - time.monotonic()):
            message = self._message
            logger.warning("message #%s of %s is past its soft limit", message.pk, message.queue)
            self._raise(SoftTimeLimitExceeded, until=hard_at)
        if hard_at < math.inf and not self._ended.wait(hard_at - time.monotonic()):
            self._raise(HardLimit, until=math.inf)

    def _raise(self, error: type[BaseException], *, until: float) -> None:
        """Raise the error as soon as the thread is outside fragile code, or at its next query."""
        self._due, cancel_at = error, time.monotonic() + QUERY_GRACE
        while time.monotonic() < until:
            with self._guard:
                if not (self._is_running and self._due):
                    return
                if self._query is None:
                    self._interrupt(sys._current_frames()[self._thread], error)  # noqa: SLF001
                elif time.monotonic() >= cancel_at:
                    cancel_query(self._query.connection)
                    cancel_at += QUERY_GRACE
            self._ended.wait(CHECK_INTERVAL)

    def _interrupt(self, frame: FrameType, error: type[BaseException]) -> None:
        is_fragile = _module(frame).startswith(FRAGILE_MODULES)
        if is_fragile or frame.f_code.co_name in FRAGILE_FUNCTIONS:
            return
        stack = [outer for outer, _ in walk_stack(frame)]
        is_waiting = any(_module(outer) == "subprocess" for outer in stack)
        if any(map(_protects_its_calls, stack)):
            return
        if sys._current_frames()[self._thread] is not frame:  # noqa: SLF001 - it has moved on
            return
        ctypes.pythonapi.PyThreadState_SetAsyncExc(
            ctypes.c_ulong(self._thread), ctypes.py_object(error)
        )
        self._due = None
        if is_waiting:
            self._activity.kill_processes()

    def _execute(self, execute: Any, sql: Any, params: Any, many: bool, context: Any) -> Any:
        """Raise a due exception instead of a query, or instead of the error of a cancelled one."""
        if "SAVEPOINT" in str(sql):  # atomic() must be able to roll back
            return execute(sql, params, many, context)
        self._raise_due()
        self._query = context["connection"]
        try:
            return execute(sql, params, many, context)
        except Error:
            self._raise_due()
            raise
        finally:
            with self._guard:  # so that a late cancellation cannot hit the next query
                self._query = None

    def _raise_due(self) -> None:
        with self._guard:
            due, self._due = self._due, None
        if due is not None:
            raise due


def _protects_its_calls(frame: FrameType) -> bool:
    name = frame.f_code.co_name
    is_fragile = name in FRAGILE_FUNCTIONS and _module(frame).startswith(FRAGILE_MODULES)
    return is_fragile or name in UNINTERRUPTED


def _module(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__"))
