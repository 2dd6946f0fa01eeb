"""Assertions about the messages in a queue, for tests."""

import json
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from ..conf import get_settings
from ..extensions.tasks import extension_for, get_known_tasks, type_and_name_of
from ..message import TASK, encode_json
from ..message.task_properties import WORKFLOW_ROLE
from ..models import Message, Queue
from ..types import State
from ..utils.foreign_code import safe_repr

ANYTHING: Any = object()
"""The default of an argument that is not compared."""

MAX_LISTED = 10


def assert_enqueued(
    queue: str | None = None,
    *,
    data: Any = ANYTHING,
    task: Any = None,
    args: Sequence[Any] = ANYTHING,
    kwargs: Mapping[str, Any] = ANYTHING,
    count: int | None = None,
    using: str | None = None,
) -> list[Message]:
    """Fail unless matching messages are waiting in the queue; return them, oldest first.

    A message matches if its data equals `data`, and if it is a call of `task` with these `args` and
    `kwargs`; arguments that are not passed are not compared. Without `task`, `args` and `kwargs`
    match a call of any task. The queue defaults to the task's. `count` is the exact number of
    matching messages and may be 0; by default at least one must match. Active and scheduled
    messages wait, and so do suspended workflows and the callbacks of batches; locked, deferred and
    finished messages do not. Raises QueueNotFound, and TypeError for an argument that no message
    could match.
    """
    if queue is None and task is None:
        raise TypeError("assert_enqueued() needs a queue or a task")
    _check_call(task, args, kwargs)
    if queue is None:
        queue = str(
            task.queue_name if hasattr(task, "module_path") else get_known_tasks()[task.name].queue
        )
    # count=0 would always hold for a misspelled name.
    Queue.objects.db_manager(using).named(queue)
    waiting = _waiting(queue, using)
    matching = waiting
    if data is not ANYTHING:
        matching = [message for message in matching if _equals(message.data, data)]
    if task is not None or args is not ANYTHING or kwargs is not ANYTHING:
        matching = [message for message in matching if _is_call(message, task, args, kwargs)]
    if len(matching) == count if count is not None else matching:
        return matching
    expected = "at least 1" if count is None else f"{count}"
    raise AssertionError(
        f"Queue {queue!r} has {len(matching)} matching messages, expected {expected}. "
        f"{_listing(waiting)}"
    )


def _check_call(task: Any, args: object, kwargs: object) -> None:
    if task is not None:
        if (named := type_and_name_of(task)) is None:
            raise TypeError(f"task must be a function with @task, not {safe_repr(task)}")
        if named[0] != TASK and named[1] not in get_known_tasks():
            raise TypeError(f"{named[1]!r} is not a task of a Celery app with the broker mqlite://")
    is_list = isinstance(args, Iterable) and not isinstance(args, str | bytes | Mapping)
    if not (args is ANYTHING or is_list):
        raise TypeError(f"args must be a list, not {safe_repr(args)}")
    if not (kwargs is ANYTHING or isinstance(kwargs, Mapping)):
        raise TypeError(f"kwargs must be a dict, not {safe_repr(kwargs)}")


def _waiting(queue: str, using: str | None) -> list[Message]:
    messages = Message.objects.using(using or Message.objects.database)
    states = [State.ACTIVE, State.SCHEDULED, State.DEFERRED]
    return [
        message
        for message in messages.filter(queue=queue, state__in=states).order_by("pk")
        if message.state != State.DEFERRED or WORKFLOW_ROLE in (message.properties or {})
    ]


def _is_call(
    message: Message, task: Any, args: Sequence[object], kwargs: Mapping[str, object]
) -> bool:
    if task is not None and (message.content_type, message.subject) != type_and_name_of(task):
        return False
    extension = extension_for(message.content_type)
    if extension is None or (call := extension.call_of(message)) is None:
        return False
    return (args is ANYTHING or _equals(call["args"], list(args))) and (
        kwargs is ANYTHING or _equals(call["kwargs"], dict(kwargs))
    )


def _equals(stored: object, expected: object) -> bool:
    """Compare with the value, and with its stored form, in which a tuple is a list."""
    if stored == expected:
        return True
    try:
        return bool(stored == json.loads(encode_json(expected, "data", get_settings().encoder)))
    except (TypeError, ValueError):
        return False


def _listing(waiting: Sequence[Message]) -> str:
    lines = [
        f"#{message.pk} {message.state} {message.subject or ''} {str(message.data)[:200]}"
        for message in waiting[:MAX_LISTED]
    ]
    return "\n".join(["Waiting messages:", *lines]) if lines else "No messages are waiting."
