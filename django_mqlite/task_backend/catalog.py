"""The tasks of the task modules, described for callers that have only a name."""

import inspect
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from typing import Any

from ..handlers.discovery import attribute_of, task_modules
from ..handlers.known_tasks import Enqueue, KnownTask
from ..handlers.lists import list_function_of
from ..utils.signatures import parameter_lists
from .compat import InvalidTask
from .options import MqliteTask, options_of
from .values import decoded


def known_tasks() -> Iterator[KnownTask]:
    """Yield the description of each of defined_tasks()."""
    return map(_described, defined_tasks())


def bulk_tasks() -> Iterator[KnownTask]:
    """Yield the descriptions of those that take lists."""
    return map(_described, defined_tasks(lambda task: list_function_of(task.func)))


def defined_tasks(is_wanted: Callable[[MqliteTask], object] = bool) -> Iterator[MqliteTask]:
    """Yield the tasks with this backend that the task modules define or import."""
    for module in task_modules():
        for name in list(vars(module)):
            value: Any = attribute_of(module.__name__, name)
            # Not isinstance(), which would evaluate the lazy objects of the module.
            if (
                issubclass(type(value), MqliteTask)
                and is_wanted(value)
                and (task := _as_defined(value))
            ):
                yield task


def _as_defined(task: MqliteTask) -> MqliteTask | None:
    """Return the task that a worker finds under this task's path, which may be a copy of it."""
    defined = getattr(inspect.getmodule(task.func), task.func.__qualname__, None)
    if isinstance(defined, MqliteTask) and hasattr(defined.get_backend(), "prepare"):
        return defined
    return None


def _described(task: MqliteTask) -> KnownTask:
    backend: Any = task.get_backend()
    return KnownTask(
        path=task.module_path,
        queue=task.queue_name,
        function=task.func,
        parameters=parameter_lists(task.func, task.takes_context)[0],
        typed_arguments=backend.conversion.typed,
        schedulable=bool(options_of(task).schedulable),
        prepare=partial(_prepare, task),
        has_group=options_of(task).group_id is not None,
        has_cost_function=callable(options_of(task).cost),
        has_attempts=options_of(task).max_attempts is not None,
        restore=partial(decoded, load_models=False),
    )


def _prepare(
    task: MqliteTask, args: Sequence[Any], kwargs: Mapping[str, Any], options: Mapping[str, Any]
) -> Enqueue:
    backend: Any = task.get_backend()
    try:
        enqueue: Enqueue = backend.prepare(task.using(**options) if options else task, args, kwargs)
    except InvalidTask as error:  # callers cannot import the framework's exceptions
        raise ValueError(str(error)) from error
    return enqueue
