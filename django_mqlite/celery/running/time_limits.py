"""A task's soft and hard time limit, which raise an exception in the thread of its body.

The hard limit is the timeout of the delivery, and `worker/running/watcher.py` enforces both.
"""

import math
from collections.abc import Callable
from typing import Any

from celery.exceptions import SoftTimeLimitExceeded, TimeLimitExceeded

from ...exceptions import Reject
from ...message import timeout_ms_of
from ...models import Message
from ...queue.delivery.state import SoftLimit
from ...utils.foreign_code import is_interrupt
from ...worker.running.interrupts import own_error
from ...worker.surroundings.activity import Activity, current_activity
from ..envelope import TASK_LIMITS, TIME_LIMITS, limit_ms
from ..monitoring.nodes import celery_worker
from ..runs import TaskRun


def hard_limit_ms(message: Message, task: Any) -> int | None:
    """Return the hard limit of the call, or else that of the task in this code."""
    try:
        return _limit_ms("time_limit", timeout_ms_of(message), message, task)
    except ValueError:  # prepare_limits() refuses the task
        return None


def _limit_ms(name: str, sent_ms: int | None, message: Message, task: Any) -> int | None:
    if task is None or (sent_ms and name not in _copied_limits(message)):
        return sent_ms
    worker = celery_worker()
    seconds = getattr(task, name) or getattr(worker, name, None)
    # A task lacks a setting that was made after its binding. Its worker has it, and is faster.
    if not seconds and (worker is None or worker.app is not task.app):
        seconds = getattr(task.app.conf, f"task_{name}")
    return limit_ms(seconds, name) if seconds else None


def prepare_limits(run: TaskRun) -> None:
    """Read the soft limit, and put the task's current limits where retry() copies them from.

    Raises Reject for a limit that is not a number, so that the task does not run without it.
    """
    message, request = run.message, run.request
    if copied := _copied_limits(message):
        sent = zip(TIME_LIMITS, request["timelimit"], strict=True)
        request["timelimit"] = [getattr(run.task, n) if n in copied else s for n, s in sent]
    _, soft = request.get("timelimit") or (None, None)
    try:
        sent_ms = limit_ms(soft, "soft_time_limit") if soft else None
        run.soft_limit_ms = _limit_ms("soft_time_limit", sent_ms, message, run.task)
        if not message.delivery.timer.timeout_ms:
            _limit_ms("time_limit", None, message, run.task)
    except ValueError as error:
        raise Reject("InvalidTimeLimit", str(error)) from None


def _copied_limits(message: Message) -> list[str]:
    return str((message.properties or {}).get(TASK_LIMITS, "")).split()


def call_within_limits(run: TaskRun, body: Callable[[], Any]) -> Any:
    """Call the body. Raises TimeLimitExceeded if it ends after the hard limit, however it ends."""
    delivery = run.message.delivery
    soft_ms, hard_ms = run.soft_limit_ms, delivery.timer.timeout_ms
    if not (soft_ms or hard_ms):
        try:
            return body()
        finally:
            delivery.finish()
    soft_limit = None
    if soft_ms and soft_ms < (hard_ms or math.inf):
        soft_limit = SoftLimit(soft_ms, SoftTimeLimitExceeded)
    delivery.timer.raise_at_limits(soft_limit)
    activity, cause = current_activity.get() or Activity(delivery), None
    try:
        with activity.as_current(), activity.raising_at_queries():
            try:
                delivery.start(hard_ms)
                return body()
            finally:
                delivery.finish()
    except BaseException as error:
        cause = error
        raise
    finally:
        is_ctrl_c = cause is not None and is_interrupt(cause)
        if hard_ms and delivery.timer.is_overdue and not is_ctrl_c:
            activity.end_calls()  # or the worker would cancel the queries that record the failure
            activity.kill_processes()
            run.successors.clear()
            exceeded = delivery.timer.at_deadline(TimeLimitExceeded(hard_ms / 1000))
            raise exceeded from own_error(delivery, cause)
