"""The Handler of a task's message: its function, its timeout and its retry policy."""

import sys
from dataclasses import replace
from functools import partial
from inspect import iscoroutinefunction, unwrap
from typing import TYPE_CHECKING

from django.tasks.base import TaskError

from ..exceptions import NothingHasRun
from ..extensions.app_hooks import workflow_hooks
from ..handlers import Handler, is_generator_function
from ..handlers.lists import list_function_of
from ..handlers.retries import RetryPolicy, postpone, retry_policy
from ..message import TASK, timeout_ms_of
from ..message.task_properties import ORIGIN, WORKFLOW_ROLE
from ..timing import milliseconds
from ..utils.error_text import describe_error
from ..utils.foreign_code import is_interrupt
from . import list_runner
from .compat import AnyTask, UnknownTask
from .from_messages import named_task, result_of, shared_backend
from .options import TaskOptions, options_of, stored_options
from .results import MqliteTaskResult
from .runner import Runner

if TYPE_CHECKING:
    from ..models import Message

HANDLES_TIMEOUTS = "mqlite_handles_timeouts"
"""The attribute of a workflow's function that sets this field of its RetryPolicy."""


def handler_of(message: Message) -> Handler:
    """Return the handler of a task's message: a function, or a coroutine for an async task."""
    task: AnyTask | None = None
    try:
        task = named_task(message)
        handler = _new_handler(task, message)
    except BaseException as error:
        if is_interrupt(error):
            raise
        # run() raises what is wrong. If it imported the task again, that would lack its options.
        function = Runner(task or error).run
        handler = Handler(queue=message.queue, function=function, timeout_ms=timeout_ms_of(message))
    if message.properties and WORKFLOW_ROLE in message.properties:
        wrapped = workflow_hooks().wrap_handler(message, handler)
        return wrapped or Handler(queue=message.queue, function=_raise_missing_app)
    return handler


def _raise_missing_app(message: Message) -> None:
    postpone(message)
    raise UnknownTask(message.subject or "", "add django_mqlite.workflows to INSTALLED_APPS")


def _new_handler(task: AnyTask, message: Message) -> Handler:
    backend = shared_backend((message.properties or {}).get("backend", "default"))
    options = replace(options_of(task), **stored_options(message))
    retries = policy_of(options)._replace(handles_timeouts=hasattr(task.func, HANDLES_TIMEOUTS))
    inner, timeout, runner = unwrap(task.func), options.timeout, Runner(task)
    if inner is not task.func and (iscoroutinefunction(inner) or is_generator_function(inner)):
        # Only a call shows whether the wrapper runs the function, and a retry would show the same.
        retries = retries._replace(give_up_on=(*retries.give_up_on, NothingHasRun))
    traits = _traits_of(message)
    return Handler(
        queue=message.queue,
        function=runner.run_async if iscoroutinefunction(task.func) else runner.run,
        atomic=bool(options.atomic),
        keeps_log=bool(options.keep_log),
        timeout_ms=None if timeout is None else milliseconds(timeout or 0, "timeout"),
        default_timeout_ms=getattr(backend, "timeout_ms", None),
        retries=retries,
        list_function=list_runner.function_of(task) if list_function_of(task.func) else None,
        fits=None if traits is None else partial(_fits, task, traits),
    )


def _traits_of(message: Message) -> tuple[object, ...] | None:
    """Return the facts of a call that its handler depends on; None if it needs one of its own."""
    properties = {} if message.properties is None else message.properties
    if message.content_type != TASK or not isinstance(properties, dict):
        return None
    if WORKFLOW_ROLE in properties or ORIGIN in properties:
        return None
    return message.priority, *map(properties.get, ("backend", "options", "run_after"))


def _fits(task: AnyTask, traits: tuple[object, ...], message: Message) -> bool:
    """Return whether the call has these traits, and its subject still names this task."""
    module, _, name = (message.subject or "").rpartition(".")
    named = getattr(sys.modules.get(module), "__dict__", {}).get(name)
    return named is task and _traits_of(message) == traits


def policy_of(options: TaskOptions) -> RetryPolicy:
    """Return the retry policy of a task with these options."""
    policy = retry_policy(options.retry_on, options.give_up_on, options.backoff)
    return policy._replace(result_of=_result_after)


def _result_after(message: Message, error: BaseException) -> MqliteTaskResult:
    """Return the result of a running task, with an error that is not stored yet."""
    result, details = result_of(message), describe_error(error)
    if (message.properties or {}).get(WORKFLOW_ROLE) == "run":  # each step has its own attempts
        del result.worker_ids[: -message.delivery_count]
    result.errors.append(TaskError(exception_class_path=details.kind, traceback=details.traceback))
    return result
