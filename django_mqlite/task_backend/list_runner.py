"""The function for the lists of a bulk task: decode the items, and encode their outcomes."""

from collections.abc import Callable, Sequence
from functools import partial
from inspect import iscoroutinefunction
from typing import TYPE_CHECKING, Any

from asgiref.sync import sync_to_async

from ..handlers.lists import ITEM, Items, declared_function
from ..handlers.retries import postpone
from ..message.task_properties import is_from_outside
from ..utils.loop_marks import call_with_mark
from .compat import AnyTask, ReturnValueRefused, is_observed
from .runner import NO_ROLE, Attempt, Runner, send_started

if TYPE_CHECKING:
    from ..models import Message

type Attempts = list[Attempt | Exception]
"""The attempt of each call of a list, or the error that keeps it out of the list."""


def function_of(task: AnyTask) -> Callable[[Sequence[Message]], Any]:
    """Return the `list_function` of the task's Handler."""
    return partial(_run_async if iscoroutinefunction(task.func) else _run, task)


def _run(task: AnyTask, messages: Sequence[Message]) -> list[object]:
    attempts, items = _start(task, messages)
    returned = call_with_mark(declared_function(task.func), items.given) if items.given else None
    return _outcomes(attempts, items.outcomes(returned, ReturnValueRefused))


async def _run_async(task: AnyTask, messages: Sequence[Message]) -> list[object]:
    attempts, items = await sync_to_async(_start)(task, messages)
    returned = await declared_function(task.func)(items.given) if items.given else None
    return _outcomes(attempts, items.outcomes(returned, ReturnValueRefused))


def _start(task: AnyTask, messages: Sequence[Message]) -> tuple[Attempts, Items]:
    """Return the attempts, and the items of those that can start."""
    attempts: Attempts = []
    items, shared, sends_signal = [], Runner(task), is_observed("task_started")
    needs_own_task = sends_signal or is_from_outside(messages[0])  # a list has one origin
    for message in messages:
        attempt = None
        try:
            attempt = (Runner(task) if needs_own_task else shared).attempt(message, NO_ROLE)
            args, kwargs = attempt.arguments()
        except Exception as error:  # noqa: BLE001 - it fails only this call
            if attempt is None:
                postpone(message)
            attempts.append(error)
            continue
        if sends_signal:
            send_started(attempt)
        attempts.append(attempt)
        items.append(args[0] if args else kwargs[ITEM])
    return attempts, Items(items)


def _outcomes(attempts: Attempts, returned: Sequence[object]) -> list[object]:
    """Return a HandlerResult or an exception for each call."""
    values, outcomes = iter(returned), list[object]()
    without_value = None
    for attempt in attempts:
        if isinstance(attempt, Exception):
            outcomes.append(attempt)
        elif (value := next(values)) is None:  # usually all of them, so they share the result
            outcomes.append(without_value := without_value or attempt.succeeded(None))
        elif isinstance(value, BaseException):
            outcomes.append(value)
        else:
            outcomes.append(attempt.succeeded(value))
    return outcomes
