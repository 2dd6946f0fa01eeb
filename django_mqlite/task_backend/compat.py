"""The errors of tasks, and the signals that Django shares with the package django-tasks.

Apps such as Wagtail import that package, so its signals are sent and its exceptions match too.
Stored errors name this module, so it cannot move.
"""

import logging
import sys
from importlib import import_module
from typing import TYPE_CHECKING, Any

from django.dispatch import Signal
from django.tasks import Task, TaskContext, TaskResult, signals
from django.tasks.exceptions import InvalidTask, TaskResultDoesNotExist, TaskResultMismatch

from ..exceptions import MqliteError, Reject
from ..logs import is_logged, send_robust
from ..utils.blame import RETURN_VALUE_REFUSED

__all__ = ["InvalidTask", "TaskResultDoesNotExist", "TaskResultMismatch"]

if TYPE_CHECKING:
    AnyTask = Task[..., Any]
    AnyResult = TaskResult[..., Any]
    AnyContext = TaskContext[..., Any]
else:  # only the stubs take type arguments
    AnyTask, AnyResult, AnyContext = Task, TaskResult, TaskContext


class UnknownTask(MqliteError):
    """The message refers to a task that this version of the code does not have."""

    def __init__(self, path: str, cause: str) -> None:
        self.path = path
        self.cause = cause
        super().__init__(f"There is no task {path!r} in this code: {cause}")


class ReturnValueRefused(Reject, TypeError):
    """The task succeeded but its return value cannot be stored. The task is not run again."""

    def __init__(self, cause: str) -> None:
        Reject.__init__(self, RETURN_VALUE_REFUSED, cause)


def _also_in_django_tasks(error: type[Exception], *names: str) -> type[Exception]:
    """Return a subclass of the exception that `except` also catches by its django-tasks name."""
    try:
        module = import_module("django_tasks.exceptions")
    except ImportError:
        return error
    twins = (getattr(module, name, error) for name in (error.__name__, *names))
    bases = tuple(dict.fromkeys((error, *twins)))
    return error if len(bases) == 1 else type(error.__name__, bases, {"__module__": __name__})


if not TYPE_CHECKING:
    InvalidTask = _also_in_django_tasks(InvalidTask, "InvalidTaskError")
    TaskResultDoesNotExist = _also_in_django_tasks(TaskResultDoesNotExist)
    TaskResultMismatch = _also_in_django_tasks(TaskResultMismatch)


def importable_path(error_class: str) -> str:
    """Return the path of a stored error's class. Django has those of a removed django-tasks."""
    module, _, name = error_class.rpartition(".")
    if module != "django_tasks.exceptions" or sys.modules.get(module):
        return error_class
    return f"django.tasks.exceptions.{name.removesuffix('Error')}"


def _signals_named(name: str) -> tuple[Signal, ...]:
    """Return the framework's signal, and that of django-tasks if it is another one and in use."""
    signal = getattr(signals, name)
    twin = getattr(sys.modules.get("django_tasks.signals"), name, signal)
    return (signal,) if twin is signal else (signal, twin)


LOGGING_RECEIVERS = {
    "task_enqueued": ("log_task_enqueued", logging.DEBUG),
    "task_started": ("log_task_started", logging.INFO),
    "task_finished": ("log_task_finished", logging.INFO),
}
"""For each signal, the framework's own receiver and its log level for a task that did not fail."""


def is_observed(name: str, level: int | None = None) -> bool:
    """Return whether sending this signal has any effect for a task that has not failed.

    It has none if the only receiver is the framework's own and its log record is discarded.
    Pass `level` if the record gets another one than usual.
    """
    if _is_observed_in(signals, name, level):
        return True
    twins = sys.modules.get("django_tasks.signals", signals)
    return twins is not signals and hasattr(twins, name) and _is_observed_in(twins, name, level)


def _is_observed_in(module: Any, name: str, level: int | None) -> bool:
    receivers = getattr(module, name).receivers[:]  # another thread may disconnect one
    if len(receivers) != 1:
        return bool(receivers)
    logging_receiver, usual_level = LOGGING_RECEIVERS[name]
    receiver_id, _sender_id = receivers[0][0]
    is_own = receiver_id == id(getattr(module, logging_receiver, None))
    return not is_own or is_logged(module.logger, level or usual_level)


def logs_finished_tasks() -> bool:
    """Return False if the project has disconnected the receiver that logs task_finished."""
    own = id(getattr(signals, LOGGING_RECEIVERS["task_finished"][0], None))
    return any(receiver[0][0] == own for receiver in signals.task_finished.receivers[:])


def send_signal(name: str, sender: type, result: object) -> None:
    """Send a signal of the framework. The exceptions of receivers are logged."""
    for signal in _signals_named(name):
        send_robust(signal, sender, task_result=result)


async def asend_signal(name: str, sender: type, result: object) -> None:
    """Call send_signal() from async code."""
    for signal in _signals_named(name):
        await signal.asend_robust(sender, task_result=result)
