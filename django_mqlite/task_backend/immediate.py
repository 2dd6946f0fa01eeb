"""Apply `atomic=True` under the framework's immediate backend, the default without TASKS."""

from collections.abc import Callable
from contextlib import nullcontext
from functools import cache, wraps
from typing import Any

from django.apps import apps
from django.db import DEFAULT_DB_ALIAS, transaction
from django.tasks import Task
from django.tasks.backends.immediate import ImmediateBackend

from ..queue.support.base import get_model
from ..transactions import is_beside_default
from ..transactions.late_lock import atomic_without_lock
from .compat import AnyTask


@cache
def patch_call(is_atomic: Callable[[AnyTask], bool]) -> None:
    """Wrap Task.call(), through which that backend runs a task.

    The backend has no hook around the task's code alone, and its receivers must not be rolled back.
    """
    call: Callable[..., Any] = Task.call

    @wraps(call)
    def call_atomically(task: AnyTask, /, *args: Any, **kwargs: Any) -> Any:
        if not (is_atomic(task) and isinstance(task.get_backend(), ImmediateBackend)):
            return call(task, *args, **kwargs)
        is_installed = apps.is_installed("django_mqlite")
        using = get_model("Message").objects.database if is_installed else DEFAULT_DB_ALIAS
        with (
            atomic_without_lock(using) if is_beside_default(using) else nullcontext(),
            transaction.atomic(using),
        ):
            return call(task, *args, **kwargs)

    Task.call = call_atomically  # type: ignore[assignment,method-assign]
