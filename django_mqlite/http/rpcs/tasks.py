"""CallTask and GetTaskResult: call a task by its name, and read its result."""

import json
from collections.abc import Callable
from functools import cache, partial
from hashlib import sha256
from typing import Any, TypeGuard

from django.core.signals import setting_changed
from django.dispatch import receiver

from ...exceptions import DuplicateConflict
from ...extensions.tasks import get_known_tasks
from ...handlers.known_tasks import CallSkipped, Enqueue, KnownTask
from ...handlers.lists import list_function_of
from ...message import FROM_OUTSIDE, ORIGIN, TASK
from ...message.former_names import all_paths, current_path, original_path
from ...models import Message
from ...queue.lookup import message_of_task
from ...queue.queues import create_if_missing
from ...queue.sending.idempotency import enqueue_once
from ...task_facts import NotATask, Status, TaskFacts, task_facts
from ...types import patterns_of
from ...utils.validation import checked_text, optional_text, suggestion_sentence
from ..authentication import Key
from ..errors import Refusal, invalid_argument
from ..rights import denied
from ..wire import Integer, Request, Response
from .context import Context, check_not_negative, duration
from .receive import milliseconds_of
from .send import Postponed
from .services import OWN_SERVICE, rpc


class CallTaskRequest(Request):
    """A call of a task."""

    task: str = ""
    args: list[Any] = []
    kwargs: dict[str, Any] = {}
    delay_ms: Integer = 0
    idempotency_key: str = ""
    wait_time_ms: Integer = 0


class TaskResult(Response):
    """The state of a call. It has no arguments, no text of an error and no traceback."""

    id: str
    task: str
    status: str
    return_value: Any
    error_class: str
    attempts: int
    progress: Any
    enqueued_at_ms: int
    finished_at_ms: int


@rpc(
    OWN_SERVICE + "CallTask",
    "call",
    names=("task",),
    example={"task": "shop.tasks.add", "args": [2], "kwargs": {"b": 3}, "wait_time_ms": 500},
)
def call_task(request: CallTaskRequest, context: Context) -> TaskResult:
    """Enqueue a task, and return its result so far.

    The task's own options apply, such as its queue and its retries. If it is `unique` and an equal
    call is unfinished, the result is that call's. A task with `debounce` takes no `delay_ms`. With
    `wait_time_ms`, the server answers when the task has finished or the time is up.
    """
    if context.call is None:
        # Not in the writer's transaction: the first call imports the project's task modules.
        if context.shares_writer:
            raise Postponed(partial(_prepare, request, context))
        _prepare(request, context)
    assert context.call is not None  # noqa: S101 - _prepare() has set it
    enqueue = partial(_enqueue, context, context.call)
    message = _once(request, context, enqueue) if request.idempotency_key else enqueue()
    return _result_of(task_facts(message))


def _prepare(request: CallTaskRequest, context: Context) -> None:
    """Check the call, and keep its enqueue function in the context."""
    _check_may_call(context.key)
    task = _task_named(request.task, context.key)
    optional_text(request.idempotency_key or None, "idempotency_key")
    check_not_negative(request, "delay_ms")
    options = {"run_after": duration(request, "delay_ms")} if request.delay_ms else {}
    try:
        context.call = task.prepare(request.args, request.kwargs, options)
    except TypeError as error:
        raise invalid_argument(str(error)) from error


def _check_may_call(key: Key) -> None:
    if not patterns_of(key.rights, "call"):
        raise denied(key, "call", "any task")


def _task_named(name: str, key: Key) -> KnownTask:
    if not name:
        raise invalid_argument("task is empty: send a dotted path such as 'shop.tasks.add'.")
    tasks = _known_tasks()
    name = current_path(checked_text(name, "task"), tasks)
    if name not in tasks:
        paths = (path for path, task in tasks.items() if task.content_type == TASK)
        allowed = [path for path in paths if key.allows("call", path)]
        raise Refusal(404, "not_found", f"There is no task {name!r}.{_advice(name, allowed)}")
    if tasks[name].content_type != TASK:
        raise invalid_argument(
            f"{name!r} is a Celery task, which cannot be called over HTTP. Call a function with "
            "@task that sends it."
        )
    return tasks[name]


def _advice(name: str, paths: list[str]) -> str:
    """Suggest the same function in another module, such as the one that defines it, or a typo."""
    for path in paths:
        if path.rpartition(".")[2] == name.rpartition(".")[2]:
            return f" Did you mean {path!r}?"
    general = " Send the dotted path of a task that a task module defines or imports."
    return suggestion_sentence(name, paths) or general


@cache
def _known_tasks() -> dict[str, KnownTask]:
    return get_known_tasks()


@receiver(setting_changed)
def _forget_tasks(**kwargs: Any) -> None:
    _known_tasks.cache_clear()


def _enqueue(context: Context, enqueue: Enqueue) -> Message:
    try:
        message = enqueue(context.using, {ORIGIN: FROM_OUTSIDE})
    except CallSkipped as skipped:
        raise Refusal(409, "already_exists", str(skipped)) from None
    if message.duplicate and _readable(message, context.key) is None:
        raise Refusal(
            409,
            "already_exists",
            "The task was not called, because another unfinished message has its unique key.",
        )
    return message


def _once(request: CallTaskRequest, context: Context, enqueue: Callable[[], Message]) -> Message:
    """Return the message of the first call of this task with this access and idempotency key."""
    task = _task_named(request.task, context.key)
    if list_function_of(task.function):  # the key is stored with the queue, before the call
        create_if_missing(context.using, task.queue)
    try:
        stored = enqueue_once(
            context.using,
            task.queue,
            enqueue,
            key=_digest(context.key.name, original_path(task.path), request.idempotency_key),
            data_sha256=_digest(request.args, request.kwargs, request.delay_ms),
        )
    except DuplicateConflict:
        raise Refusal(
            409,
            "already_exists",
            f"The idempotency_key {request.idempotency_key!r} was used with other arguments or "
            "another delay. Use a new one for each call.",
        ) from None
    message = context.messages.filter(pk=stored).first() if isinstance(stored, int) else stored
    if message is None:
        raise _result_gone()
    return message


def _digest(*values: object) -> str:
    return sha256(json.dumps(values, sort_keys=True).encode()).hexdigest()


def _result_gone() -> Refusal:
    """Return the answer for a call that was accepted, and whose message has been deleted."""
    return Refusal(
        410,
        "result_gone",
        "The task was called, but its result is no longer stored: it has expired or was deleted.",
    )


class GetTaskResultRequest(Request):
    """The id of a call."""

    id: str = ""
    wait_time_ms: Integer = 0


@rpc(
    OWN_SERVICE + "GetTaskResult",
    "call",
    names=(),
    threads="read",
    example={"id": "019b7a52-…"},
)
def get_task_result(request: GetTaskResultRequest, context: Context) -> TaskResult:
    """Return the result of a task that the key may call, whoever has enqueued it.

    The results of other tasks are not found. With `wait_time_ms`, the server answers when the task
    has finished or the time is up.
    """
    _check_may_call(context.key)
    result = _readable(message_of_task(context.using, checked_text(request.id, "id")), context.key)
    if result is None:
        raise Refusal(
            404,
            "not_found",
            f"There is no result {request.id!r} of a task that this key may call. It may have "
            "expired.",
        )
    return result


def is_unfinished(response: Response) -> TypeGuard[TaskResult]:
    """Return whether the response is the result of a task that has not finished."""
    return isinstance(response, TaskResult) and response.status in (Status.READY, Status.RUNNING)


def result_after_wait(message: Message | None, key: Key) -> TaskResult:
    """Return the result of a task that was waited for; raise Refusal if it has been deleted."""
    if (result := _readable(message, key)) is None:
        raise _result_gone()
    return result


def _readable(message: Message | None, key: Key) -> TaskResult | None:
    """Return the result; None unless the message is a task that the key may call."""
    if not (message and message.message_id):
        return None
    paths = all_paths(current_path(message.subject or "", _known_tasks()))
    if not any(key.allows("call", path) for path in paths):
        return None
    try:
        return _result_of(task_facts(message))
    except NotATask:
        return None


def _result_of(facts: TaskFacts) -> TaskResult:
    has_failed = facts.status == Status.FAILED
    return TaskResult(
        id=facts.id,
        task=facts.path,
        status=facts.status.value,
        return_value=facts.return_value,
        error_class=facts.errors[-1].exception_class_path if has_failed else "",
        attempts=facts.attempts,
        progress=facts.progress,
        enqueued_at_ms=milliseconds_of(facts.enqueued_at),
        finished_at_ms=milliseconds_of(facts.finished_at),
    )
