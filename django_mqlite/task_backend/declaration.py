"""The checks of a task's declaration, and what all calls of the task share.

The backend uses this module when it first meets a task, and not for each call.
"""

import json
import sys
from collections.abc import Callable
from inspect import iscoroutinefunction
from typing import Any

from django.db.transaction import Atomic

from ..handlers import is_generator_function
from ..handlers.discovery import module_names
from ..handlers.lists import declared_function, list_function_of
from ..message import OPTIONS, TASK, new_message
from ..message.former_names import original_path
from ..message.task_properties import STORES_STARTS, WORKFLOW_ROLE
from ..timing import milliseconds
from ..types import NewMessage
from ..utils.local_time import aware_time
from ..utils.signatures import is_wrapped_in, without_transparent_wrappers
from ..utils.validation import checked_name
from .catalog import defined_tasks
from .compat import AnyTask, InvalidTask, UnknownTask
from .from_messages import registered_task
from .keys import check_pattern, is_pattern
from .options import (
    NAMES,
    TaskOptions,
    check_consistent,
    checked_options,
    encode_options,
    method_error,
    options_of,
)

KEY_FIELDS = {"unique": "unique_key", "limit_key": "limit_key"}
"""The options that depend on the arguments of a call, and their fields of the message."""

PASSED_ON = [name for name in NAMES if name in OPTIONS and name not in KEY_FIELDS]
"""The options that are also those of a call's message."""


def check_declaration(task: AnyTask) -> None:
    """Raise InvalidTask if the function or the options of the task break a rule of this backend."""
    if is_generator_function(declared_function(task.func)):
        raise InvalidTask(
            f"{task.name}() contains a yield, so calling it would run none of its code."
        )
    options = checked_options(options_of(task))
    if options.atomic and iscoroutinefunction(task.func):
        raise InvalidTask(
            f"{task.name}() is async and cannot be atomic: Django has no async transactions."
        )
    for option in KEY_FIELDS:
        if isinstance(pattern := getattr(options, option), str):
            check_pattern(task, option, pattern)
    if options.correlation_id and _is_declared(task, "correlation_id"):
        check_pattern(task, "correlation_id", options.correlation_id)
    if options.group_id is not None and task.priority != 0:
        raise InvalidTask(
            "A task with a group_id cannot have a priority: tasks of a group run in order."
        )


def check_importable(task: AnyTask) -> None:
    """Check that the task can be imported by its path, as a worker does."""
    if task.func.__module__ == "__main__":
        raise InvalidTask(
            f"{task.name}() is defined in __main__, which a worker cannot import: "
            "move it to a module of an app."
        )
    if "." in task.func.__qualname__:
        raise method_error(task.func)
    try:
        registered = registered_task(task.module_path)
    except UnknownTask as error:
        raise InvalidTask(f"{error}. Assign the task to the name of its function.") from error
    if registered.func is not task.func:
        raise InvalidTask(
            f"{task.module_path!r} is a different task, which a worker would run instead."
        )


def check_wrappers(task: AnyTask) -> None:
    """Refuse a wrapper that is known not to run an async function.

    The wrapper of atomic() is async, but it raises in every attempt.
    """
    function = declared_function(task.func)
    is_async = iscoroutinefunction(without_transparent_wrappers(function))
    if is_async and (not iscoroutinefunction(function) or is_wrapped_in(function, Atomic)):
        raise InvalidTask(
            f"{task.name}() is async, but its decorator is not, so none of its code would run. "
            "Remove `async`, or use a decorator that supports async functions."
        )


def template_of(task: AnyTask, options: TaskOptions, backend: str) -> NewMessage:
    """Validate the values that all calls of the task share."""
    check_consistent(options, task.run_after)
    check_cost(task, options)
    shared = {name: getattr(options, name) for name in PASSED_ON}
    if is_bulk := list_function_of(task.func) is not None:
        _check_bulk_call(task, options)
    return new_message(
        task.queue_name,
        b"",
        max_body_bytes=0,
        content_type=TASK,
        subject=task.module_path,
        priority=int(task.priority),
        unique_key=task.module_path if options.debounce else None,  # each call replaces it
        visible_at=None if task.run_after is None else aware_time(task.run_after),
        properties=_properties(task, options, backend),
        **{name: value for name, value in shared.items() if not callable(value)},
    )._replace(is_bulk=is_bulk)


def own_queue(function: Callable[..., Any]) -> str:
    """Return the default queue of a bulk task: its first path, which a rename does not change."""
    return original_path(f"{function.__module__}.{function.__name__}").lstrip("_")


def check_bulk_options(function: Callable[..., Any], options: TaskOptions) -> None:
    """Raise InvalidTask for an option with which each call of a bulk task would run alone."""
    if options.group_id is not None:
        raise InvalidTask(
            f"The bulk task {function.__name__}() cannot have a group_id, because the calls of a "
            "group run one at a time. Use a limit_key with max_in_flight_per_key."
        )
    if options.max_attempts == 1:
        raise InvalidTask(
            f"The bulk task {function.__name__}() needs max_attempts of at least 2, because the "
            "last attempt of a call runs alone."
        )


def _check_bulk_call(task: AnyTask, options: TaskOptions) -> None:
    """Refuse a call that no worker would put into a list."""
    check_bulk_options(task.func, options)
    if task.queue_name != (queue := _declared(task, "queue_name")):
        raise InvalidTask(
            f"The bulk task {task.name}() runs only in its queue {queue!r}: set queue_name in "
            "@bulk_task instead of using()."
        )
    if task.func.__module__ not in module_names().tasks and not any(
        defined_tasks(lambda other: other.func is task.func)
    ):
        raise InvalidTask(
            f"Workers would not find the bulk task {task.module_path}: define or import it in the "
            "`tasks` module of an installed app, or in one of MQLITE['TASK_MODULES']."
        )


def check_bulk_queue(task: AnyTask) -> None:
    """Raise InvalidTask unless the package could create the queue of the bulk task."""
    try:
        checked_name(task.queue_name)
    except ValueError as error:
        raise InvalidTask(f"{error}. Give {task.name}() another queue_name.") from error


def check_cost(task: AnyTask, options: TaskOptions) -> None:
    """Refuse a cost for a workflow. Each replay is a start, and would be charged all of it."""
    if options.cost is not None and hasattr(task.func, "mqlite_role"):
        raise InvalidTask(
            f"The workflow {task.name}() cannot have a cost, because it starts again after each "
            "wait: give the cost to a child task, and run that with flow.gather()."
        )


def _properties(task: AnyTask, options: TaskOptions, backend: str) -> dict[str, str]:
    """Return the facts without a column that a worker or a result needs."""
    properties = {"backend": backend}
    if role := getattr(task.func, "mqlite_role", None):
        properties |= {WORKFLOW_ROLE: role, STORES_STARTS: "true"}
    if options.message_id is not None:  # the id is unique only in this queue
        properties["first_queue"] = task.queue_name
    if task.run_after is not None:
        properties["run_after"] = aware_time(task.run_after).isoformat()
    if options.timeout:
        properties["timeout_ms"] = str(milliseconds(options.timeout, "timeout"))
    encoded = encode_options(task)
    if "timeout" in encoded and options.timeout == _declared(task, "timeout"):
        del encoded["timeout"]  # the worker reads it from its own code
    if encoded:
        properties["options"] = json.dumps(encoded)
    return properties


def patterns_of(task: AnyTask, options: TaskOptions) -> dict[str, Any]:
    """Return the options from which each call derives a key or its cost."""
    patterns = {option: value for option in KEY_FIELDS if (value := getattr(options, option))}
    if options.group_id and _is_declared(task, "group_id") and is_pattern(task, options.group_id):
        patterns["group_id"] = options.group_id
    if options.correlation_id and _is_declared(task, "correlation_id"):
        patterns["correlation_id"] = options.correlation_id
    if callable(options.cost):
        patterns["cost"] = options.cost
    return patterns


def _declared(task: AnyTask, option: str) -> object:
    """Return an option of the task that its module defines, as with `@task(timeout=…)`."""
    module, _, name = task.module_path.rpartition(".")
    return getattr(getattr(sys.modules.get(module), name, None), option, None)


def _is_declared(task: AnyTask, option: str) -> bool:
    """Return False for a value from using(), which is literal: a computed id may contain braces."""
    return getattr(task, option, None) in (None, _declared(task, option))
