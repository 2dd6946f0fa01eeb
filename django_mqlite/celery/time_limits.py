"""A task's soft and hard time limit, which raise an exception in the thread of its body.

The hard limit is the timeout of the delivery. `worker/delivery/interrupts.py` describes which
calls an exception can end.
"""

import math
from collections.abc import Callable
from contextlib import ExitStack
from threading import Event, Thread
from typing import Any

from celery.exceptions import SoftTimeLimitExceeded, TimeLimitExceeded
from django.db import Error, connections

from ..logs import queue_and_task
from ..message import timeout_ms_of
from ..models import Message
from ..utils.foreign_code import get_logger, is_interrupt
from ..worker.delivery.cancellation import Activity, cancel_query, current_activity
from ..worker.delivery.interrupts import (
    RETRY_INTERVAL,
    Interruption,
    is_in_subprocess,
    request,
    try_to_raise,
)
from .envelope import TASK_LIMITS, TIME_LIMITS
from .monitoring.nodes import celery_worker
from .runs import TaskRun

logger = get_logger("django_mqlite.worker")

QUERY_GRACE_MS = 100
"""The time that a query may run past a limit. Cancelling it breaks the task's transaction."""

MAX_WAIT = 1.0
"""Seconds between two reads of the delivery's clock, which a test may move."""


def hard_limit_ms(message: Message, task: Any) -> int | None:
    """Return the hard limit of the call, or else that of the task in this code."""
    return _limit_ms("time_limit", timeout_ms_of(message), message, task)


def _limit_ms(name: str, sent_ms: int | None, message: Message, task: Any) -> int | None:
    if task is None or (sent_ms and name not in _copied_limits(message)):
        return sent_ms
    # Before Celery 5.7, a task has not copied the setting.
    default = getattr(celery_worker(), name, None) or getattr(task.app.conf, f"task_{name}")
    return _milliseconds(getattr(task, name) or default)


def _milliseconds(seconds: float | None) -> int | None:
    return math.ceil(seconds * 1000) if seconds else None


def update_limits(run: TaskRun) -> None:
    """Put the task's current limits into its request, from which retry() copies them."""
    if copied := _copied_limits(run.message):
        sent = zip(TIME_LIMITS, run.request["timelimit"], strict=True)
        run.request["timelimit"] = [getattr(run.task, n) if n in copied else s for n, s in sent]


def _copied_limits(message: Message) -> list[str]:
    return str((message.properties or {}).get(TASK_LIMITS, "")).split()


def call_within_limits(run: TaskRun, body: Callable[[], Any]) -> Any:
    """Call the body. Raises TimeLimitExceeded if it ends after the hard limit, however it ends."""
    message, delivery = run.message, run.message.delivery
    sent = list(run.request.get("timelimit") or (None, None))
    soft_ms = _limit_ms("soft_time_limit", _milliseconds(sent[1]), message, run.task)
    hard_ms = delivery.timeout_ms
    if not (soft_ms or hard_ms):
        try:
            return body()
        finally:
            delivery.finish()
    activity = current_activity.get() or Activity(delivery)
    token, cause = current_activity.set(activity), None
    delivery.start(hard_ms)
    try:
        return Alarm(message, activity).call(body, soft_ms or math.inf, hard_ms or math.inf)
    except BaseException as error:
        cause = error
        raise
    finally:
        current_activity.reset(token)
        is_ctrl_c = cause is not None and is_interrupt(cause)
        if hard_ms and delivery.is_overdue and not is_ctrl_c:
            activity.end_calls()  # or the worker would cancel the queries that record the failure
            activity.kill_processes()
            run.successors.clear()
            raise TimeLimitExceeded(hard_ms / 1000) from cause


class Alarm:
    """Raise exceptions in the current thread during one call, and never after it."""

    def __init__(self, message: Message, activity: Activity) -> None:
        self._message, self._delivery, self._activity = message, message.delivery, activity
        self._ended = Event()
        self._query: Any = None
        """The connection on which the thread waits for a query."""

    def call(self, body: Callable[[], Any], soft_ms: float, hard_ms: float) -> Any:
        """Call the body within these limits."""
        limits = (soft_ms, hard_ms)
        with ExitStack() as wrappers:
            wrappers.callback(self._ended.set)
            for connection in connections.all():
                wrappers.enter_context(connection.execute_wrapper(self._execute))
            try:
                Thread(target=self._watch, args=limits, name="mqlite-alarm", daemon=True).start()
                return body()
            finally:
                self._delivery.finish()

    def _watch(self, soft_ms: float, hard_ms: float) -> None:
        if soft_ms < hard_ms and self._wait_for(soft_ms):
            message = self._message
            logger.warning(
                "message #%s of %s is past its soft limit", message.pk, queue_and_task(message)
            )
            self._raise(SoftTimeLimitExceeded, until_ms=hard_ms)
        if hard_ms < math.inf and self._wait_for(hard_ms):
            self._raise(Interruption, until_ms=math.inf)

    def _wait_for(self, limit_ms: float) -> bool:
        """Return True once the body exceeds the limit, or False if it ends before that."""
        while (left_ms := limit_ms - self._delivery.elapsed_ms) >= 0:
            if self._ended.wait(min((left_ms + 1) / 1000, MAX_WAIT)):
                return False
        return not self._ended.is_set()

    def _raise(self, error: type[BaseException], *, until_ms: float) -> None:
        """Raise the error as soon as the thread is outside fragile code, or at its next query."""
        delivery = self._delivery
        request(delivery, error)
        cancel_at = delivery.elapsed_ms + QUERY_GRACE_MS
        while delivery.interruption and delivery.elapsed_ms <= until_ms:
            with delivery.guard:
                if self._query is None:
                    is_waiting = is_in_subprocess(delivery)
                    if try_to_raise(delivery) and is_waiting:
                        self._activity.kill_processes()
                elif delivery.is_interruptible and delivery.elapsed_ms >= cancel_at:
                    cancel_query(self._query.connection)
                    cancel_at += QUERY_GRACE_MS
            if self._ended.wait(RETRY_INTERVAL):
                return

    def _execute(self, execute: Any, sql: Any, params: Any, many: bool, context: Any) -> Any:
        """Raise a due exception instead of a query, or instead of the error of a cancelled one."""
        if "SAVEPOINT" in str(sql):  # atomic() must be able to roll back
            return execute(sql, params, many, context)
        self._delivery.raise_interruption()
        self._query = context["connection"]
        try:
            return execute(sql, params, many, context)
        except Error:
            self._delivery.raise_interruption()
            raise
        finally:
            with self._delivery.guard:  # so that a late cancellation cannot hit the next query
                self._query = None
