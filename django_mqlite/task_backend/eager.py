"""The option EAGER: run stored calls in this process, once their transaction has committed."""

import logging
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from contextvars import ContextVar
from functools import partial
from typing import Any

from django.core.checks import CheckMessage, Warning, register
from django.core.exceptions import ImproperlyConfigured
from django.db import connections

from ..apps import imported_backends
from ..transactions import after_commit
from ..transactions.django_internals import after_test_transaction, is_in_test_case
from ..utils.foreign_code import run_guarded
from .compat import task_backends
from .results import MqliteTaskResult, readable_result

logger = logging.getLogger("django_mqlite.tasks")

_calls: ContextVar[deque[MqliteTaskResult] | None] = ContextVar("mqlite_eager", default=None)
"""The calls that are left to run, starting with the one that is running."""


def when_committed(using: str, function: Callable[[], object]) -> None:
    """Call the function as after_commit() does, but ignore the transaction of a TestCase."""
    if is_in_test_case(connections[using]):
        after_test_transaction(connections[using], partial(run_guarded, function))
    else:
        after_commit(using, function)


def run_when_committed(using: str, results: Sequence[MqliteTaskResult]) -> None:
    """Run the calls after the commit, then those that they enqueue, and update their results."""
    when_committed(using, partial(_run, using, list(results)))


def _run(using: str, results: Sequence[MqliteTaskResult]) -> None:
    """Run the calls one after the other.

    A call that an eager task enqueues runs after that task, as it would in a worker with one
    thread. It may be next in the task's group, and a long chain would overflow the stack.
    """
    from ..worker.inline import InlineWorker  # noqa: PLC0415 - only eager backends need it

    if calls := _calls.get():
        calls.extend(results)
        return
    worker = InlineWorker(using, name="eager", tasks=len(results))
    token = _calls.set(calls := deque(results))
    try:
        while calls:
            result = calls[0]
            if message := worker.finish(result.id) or worker.completed.get(result.id):
                result._copy(readable_result(message))  # noqa: SLF001
            calls.popleft()
    finally:
        calls.clear()  # a coroutine that a task has started may outlive it
        _calls.reset(token)
    if worker.deliveries_left == 0:
        logger.warning("eager tasks keep enqueueing or retrying; the rest stay in their queues")


@register("mqlite", deploy=True)
def check_eager(**_: Any) -> list[CheckMessage]:
    """Warn about each backend with EAGER in `check --deploy`."""
    warnings: list[CheckMessage] = []
    for alias in imported_backends():
        with suppress(ImproperlyConfigured):  # reported by another check
            if getattr(task_backends[alias], "eager", False) is True:
                warnings.append(
                    Warning(
                        f"TASKS[{alias!r}]['OPTIONS']['EAGER'] is on, so tasks run in the process "
                        "that enqueues them and retry without a backoff.",
                        hint="Remove EAGER in production, and run `manage.py runworker`.",
                        id="mqlite.W031",
                    )
                )
    return warnings
