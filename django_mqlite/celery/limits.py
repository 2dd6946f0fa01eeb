"""A task's time limits and its rate limit."""

import ctypes
import math
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from threading import Lock, Timer, get_ident

from celery.exceptions import SoftTimeLimitExceeded, TimeLimitExceeded
from celery.utils.time import rate

from ..message import timeout_ms_of
from ..transactions import write_transaction
from ..verbs.support.decorator import verb
from ..worker.timeouts import is_overdue
from . import store
from .runs import Run

TOLERANCE = 100_000
"""Microseconds by which a task may start before its token, because workers wake up unevenly."""


@contextmanager
def time_limits(run: Run) -> Iterator[None]:
    """Enforce the soft limit in the block, and fail it if it ends after the hard limit.

    The worker enforces the hard limit as it does any timeout.
    """
    soft = (run.request.get("timelimit") or (None, None))[1] or run.task.soft_time_limit
    try:
        with _raising_after(soft) if soft else nullcontext():
            yield
    finally:
        hard_ms = timeout_ms_of(run.message)
        if hard_ms and is_overdue(run.message, hard_ms):
            run.successors.clear()
            raise TimeLimitExceeded(hard_ms / 1000)


@contextmanager
def _raising_after(seconds: float) -> Iterator[None]:
    """Raise SoftTimeLimitExceeded in this thread, as soon as it runs Python code again."""
    thread, is_over = ctypes.c_ulong(get_ident()), Lock()

    def interrupt() -> None:
        if is_over.acquire(blocking=False):
            ctypes.pythonapi.PyThreadState_SetAsyncExc(
                thread, ctypes.py_object(SoftTimeLimitExceeded)
            )

    timer = Timer(seconds, interrupt)
    timer.daemon = True
    timer.start()
    try:
        yield
    finally:
        if is_over.acquire(blocking=False):
            timer.cancel()
        else:
            timer.join()  # the exception must not arrive after the block


@verb(retries=True)
def rate_delay_ms(using: str, name: str, limit: str | float) -> int:
    """Take a token of the task's rate and return 0, or return the delay until its next attempt.

    Refused messages are spread over the coming tokens, so that a backlog does not keep waking up.
    """
    if not (per_second := rate(limit)):
        return 0
    interval = round(1_000_000 / per_second)
    with write_transaction(using) as (connection, now_ms):
        now = now_ms * 1000
        ((token_at, last),) = store.LOCK_RATE.all(connection, name=name)
        if token_at - now <= TOLERANCE:
            token_at, retry_at = max(token_at, now) + interval, now
        elif token_at - now < interval / 2:  # the message before this one started late
            retry_at = token_at
        else:
            retry_at = max(token_at, last + interval)
        store.SET_RATE.run(connection, name=name, number=token_at, total=max(last, retry_at))
    return math.ceil((retry_at - now) / 1000)
