"""The tasks framework: Django's own since 6.0, the package django-tasks before.

This is the only module that imports either of them. Apps such as Wagtail use django-tasks on
Django 6 too, so its signals are sent and its exceptions match there as well.
"""

import logging
import sys
import typing
from importlib import import_module
from typing import TYPE_CHECKING, Any

import django
from django.core.exceptions import ImproperlyConfigured
from django.dispatch import Signal

from ..exceptions import MqliteError, Reject
from ..logs import is_logged
from ..utils.extras import describe_extra


class UnknownTask(MqliteError):
    """The message refers to a task that this version of the code does not have."""

    def __init__(self, path: str, cause: str) -> None:
        self.path = path
        self.cause = cause
        super().__init__(f"There is no task {path!r} in this code: {cause}")


class ReturnValueRefused(Reject, TypeError):
    """The task succeeded but its return value cannot be stored. The task is not run again."""

    def __init__(self, cause: str) -> None:
        Reject.__init__(self, "ReturnValueRefused", cause)


if TYPE_CHECKING or django.VERSION >= (6, 0):
    from django.tasks import TaskContext, TaskResult, TaskResultStatus, signals, task, task_backends
    from django.tasks.backends.base import BaseTaskBackend
    from django.tasks.backends.immediate import ImmediateBackend
    from django.tasks.base import TASK_REFRESH_ATTRS, Task, TaskError
    from django.tasks.exceptions import InvalidTask, TaskResultDoesNotExist, TaskResultMismatch
    from django.utils.json import normalize_json
else:
    try:
        from django_tasks import (
            TaskContext,
            TaskResult,
            TaskResultStatus,
            checks,  # noqa: F401 - registers the backends' checks, even if it is not an installed app
            signals,
            task,
            task_backends,
        )
        from django_tasks.backends.base import BaseTaskBackend
        from django_tasks.backends.immediate import ImmediateBackend
        from django_tasks.base import TASK_REFRESH_ATTRS, Task, TaskError
        from django_tasks.exceptions import TaskResultDoesNotExist, TaskResultMismatch
        from django_tasks.utils import normalize_json

        try:
            from django_tasks.exceptions import InvalidTask
        except ImportError:  # its name in releases up to 0.12
            from django_tasks.exceptions import InvalidTaskError as InvalidTask
    except ModuleNotFoundError as error:
        raise ImproperlyConfigured(
            f"Tasks need Django 6.0 or later, or on Django 5.2 {describe_extra('django-tasks')}."
        ) from error

if TYPE_CHECKING:
    import typing_extensions

    AnyTask = Task[..., Any]
    AnyResult = TaskResult[..., Any]
    AnyContext = TaskContext[..., Any]
    P = typing_extensions.ParamSpec("P", default=...)
    R_co = typing_extensions.TypeVar("R_co", default=Any, covariant=True)
else:  # Django's own classes take no type arguments, and defaults need Python 3.13
    AnyTask, AnyResult, AnyContext = Task, TaskResult, TaskContext
    P, R_co = typing.ParamSpec("P"), typing.TypeVar("R_co", covariant=True)

FrameworkInvalidTask = InvalidTask


def _also_in_django_tasks(error: type[Exception], *names: str) -> type[Exception]:
    """Return a subclass of the exception that `except` also catches by its django-tasks name."""
    try:
        module = import_module("django_tasks.exceptions")
    except ImportError:
        return error
    twins = (getattr(module, name, error) for name in (error.__name__, *names))
    bases = tuple(dict.fromkeys((error, *twins)))
    return error if len(bases) == 1 else type(error.__name__, bases, {"__module__": __name__})


if not TYPE_CHECKING and django.VERSION >= (6, 0):
    InvalidTask = _also_in_django_tasks(InvalidTask, "InvalidTaskError")
    TaskResultDoesNotExist = _also_in_django_tasks(TaskResultDoesNotExist)
    TaskResultMismatch = _also_in_django_tasks(TaskResultMismatch)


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


def is_observed(name: str) -> bool:
    """Return whether sending this signal has any effect for a task that has not failed.

    It has none if the only receiver is the framework's own and its log record is discarded.
    """
    if _is_observed_in(signals, name):
        return True
    twins = sys.modules.get("django_tasks.signals", signals)
    return twins is not signals and hasattr(twins, name) and _is_observed_in(twins, name)


def _is_observed_in(module: Any, name: str) -> bool:
    receivers = getattr(module, name).receivers[:]  # another thread may disconnect one
    if len(receivers) != 1:
        return bool(receivers)
    logging_receiver, level = LOGGING_RECEIVERS[name]
    receiver_id, _sender_id = receivers[0][0]
    is_own = receiver_id == id(getattr(module, logging_receiver, None))
    return not is_own or is_logged(module.logger, level)


def logs_finished_tasks() -> bool:
    """Return False if the project has disconnected the receiver that logs task_finished."""
    own = id(getattr(signals, LOGGING_RECEIVERS["task_finished"][0], None))
    return any(receiver[0][0] == own for receiver in signals.task_finished.receivers[:])


def send_signal(name: str, sender: type, result: object) -> None:
    """Send a signal of the framework. The exceptions of receivers are logged."""
    for signal in _signals_named(name):
        signal.send_robust(sender, task_result=result)


async def asend_signal(name: str, sender: type, result: object) -> None:
    """Call send_signal() from async code."""
    for signal in _signals_named(name):
        await signal.asend_robust(sender, task_result=result)


__all__ = [
    "TASK_REFRESH_ATTRS",
    "AnyContext",
    "AnyResult",
    "AnyTask",
    "BaseTaskBackend",
    "FrameworkInvalidTask",
    "ImmediateBackend",
    "InvalidTask",
    "P",
    "R_co",
    "Task",
    "TaskContext",
    "TaskError",
    "TaskResult",
    "TaskResultDoesNotExist",
    "TaskResultMismatch",
    "TaskResultStatus",
    "asend_signal",
    "is_observed",
    "normalize_json",
    "send_signal",
    "signals",
    "task",
    "task_backends",
]
