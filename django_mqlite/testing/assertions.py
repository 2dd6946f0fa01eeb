"""Assertions about the messages in a queue, for tests."""

import json
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import wraps
from inspect import Parameter
from itertools import takewhile
from typing import Any

from ..conf import get_settings
from ..extensions.tasks import extension_for, get_known_tasks, type_and_name_of
from ..handlers.vocabulary import worded
from ..message import TASK, encode_json
from ..message.task_properties import WORKFLOW_ROLE
from ..models import Message, Queue
from ..monitoring.inspection.shown_calls import format_call, is_call
from ..queue.support.task_names import check_names, parameters_of
from ..types import State
from ..utils.foreign_code import safe_repr
from ..utils.formatting import listed_state_label
from ..utils.signatures import VARIADIC

MAX_LISTED = 10

ANYTHING: Any = sentinel("ANYTHING")
"""The default of an argument that is not compared."""

Key = str | int
"""The name of an argument, or its position if it cannot be passed by name."""


def _takes_task_first[**P](assertion: Callable[P, list[Message]]) -> Callable[P, list[Message]]:
    """Pass a task in the first position as `task`, so that `queue` can still be given by name."""

    @wraps(assertion)
    def call(*args: Any, **options: Any) -> list[Message]:
        if args and (callable(args[0]) or type_and_name_of(args[0])):
            # A signature of Celery is a Mapping, whose arguments would be ignored.
            if len(args) > 1 or "task" in options or isinstance(args[0], Mapping):
                raise TypeError(
                    "assert_enqueued() takes one task, and its arguments as args=[…] or kwargs={…}"
                )
            options["task"], args = args[0], ()
        return assertion(*args, **options)

    return call


@_takes_task_first
def assert_enqueued(
    queue: Any = None,
    *,
    data: Any = ANYTHING,
    task: Any = None,
    args: Sequence[Any] = ANYTHING,
    kwargs: Mapping[str, Any] = ANYTHING,
    count: int | None = None,
    using: str | None = None,
) -> list[Message]:
    """Fail unless calls of a task, or messages of a queue, are waiting; return them, oldest first.

    Pass a task, a workflow or the name of a queue first. Without a queue, all are searched. `count`
    is the exact number of matches and may be 0; by default at least one must match.

    `args` and `kwargs` match values that the call has by position, by name or as defaults. Together
    they describe the whole call. `args` alone ignores the call's other keyword arguments, and
    `kwargs` alone ignores the parameters before those that it names. Without a task, they
    match a call of any task. With `count=0`, an argument that they omit matches any value. `data`
    is compared with the data of a message.

    Active and scheduled messages wait, and so do suspended workflows and the callbacks of batches;
    locked, deferred and finished messages do not. Raises QueueNotFound, and TypeError for an
    argument that nothing could match.
    """
    if queue is None and task is None:
        raise TypeError("assert_enqueued() needs a queue or a task")
    _check_call(task, args, kwargs)
    if queue is not None:  # count=0 would always hold for a misspelled name
        Queue.objects.db_manager(using).named(queue)
    waiting = _waiting(queue, using)
    matching = waiting
    if data is not ANYTHING:
        matching = [message for message in matching if equals(message.data, data)]
    if task is not None or args is not ANYTHING or kwargs is not ANYTHING:
        args = args if args is ANYTHING else list(args)
        kwargs = kwargs if kwargs is ANYTHING else dict(kwargs)
        matches = _includes_arguments if count == 0 else _has_arguments
        matching = [
            message
            for message in matching
            if (call := _call_of(message, task)) and matches(message, call, args, kwargs)
        ]
    if count == 0 and not matching and kwargs is not ANYTHING and (named := type_and_name_of(task)):
        check_names(*named, kwargs)
    if len(matching) == count if count is not None else matching:
        return matching
    expected = "at least 1" if count is None else f"{count}"
    is_plain = data is not ANYTHING or not all(map(is_call, waiting))
    noun = "calls" if task is not None else "messages" if is_plain else worded("calls", "messages")
    place = "The queues have" if queue is None else f"Queue {queue!r} has"
    raise AssertionError(
        f"{place} {len(matching)} matching {noun}, expected {expected}. {_listing(waiting, noun)}"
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


def _waiting(queue: str | None, using: str | None) -> list[Message]:
    messages = Message.objects.using(using or Message.objects.database)
    if queue is not None:
        messages = messages.filter(queue=queue)
    states = [State.ACTIVE, State.SCHEDULED, State.DEFERRED]
    return [
        message
        for message in messages.filter(state__in=states).order_by("pk")
        if message.state != State.DEFERRED or WORKFLOW_ROLE in (message.properties or {})
    ]


def _call_of(message: Message, task: Any) -> Mapping[str, Any] | None:
    """Return the arguments of a call of the task, or of any task if it is None."""
    if task is not None and (message.content_type, message.subject) != type_and_name_of(task):
        return None
    extension = extension_for(message.content_type)
    return None if extension is None else extension.call_of(message)


def _listing(waiting: Sequence[Message], noun: str) -> str:
    lines = [f"#{m.pk} {listed_state_label(m)} {_describe(m)}" for m in waiting[:MAX_LISTED]]
    if len(waiting) > MAX_LISTED:
        lines.append(f"and {len(waiting) - MAX_LISTED} more")
    return "\n".join([f"Waiting {noun}:", *lines]) if lines else f"No {noun} are waiting."


def _describe(message: Message) -> str:
    if is_call(message):
        module, dot, _name = str(message.subject).rpartition(".")
        return module + dot + format_call(message, bytes(message.body))[:200]
    return f"{message.subject or ''} {str(message.data)[:200]}"


def _has_arguments(
    message: Message, call: Mapping[str, Any], args: Sequence[Any], kwargs: Mapping[str, Any]
) -> bool:
    """Return whether the call has these arguments, by position, by name or as defaults."""
    if (args is ANYTHING or equals(call["args"], args)) and (
        kwargs is ANYTHING or equals(call["kwargs"], kwargs)
    ):
        return True
    parameters = _parameters(message, call)
    expected = _by_key(parameters, () if args is ANYTHING else args)
    by_position, by_name = _by_key(parameters, call["args"]), call["kwargs"]
    if kwargs is ANYTHING:
        ignored = by_name.keys() - expected.keys()
    elif expected.keys() & kwargs.keys():
        return False
    else:
        expected.update(kwargs.items())
        ordered = [*by_position, *(_keyed(parameters) if kwargs else ())]
        leading = takewhile(lambda key: key not in expected, ordered)
        ignored = set(leading) if args is ANYTHING else set()
    compared = {*by_position, *by_name, *expected} - ignored
    defaults = _defaults(parameters)
    actual, expected = defaults | by_position | by_name, defaults | expected
    return all(
        key in actual and key in expected and equals(actual[key], expected[key]) for key in compared
    )


def _includes_arguments(
    message: Message, call: Mapping[str, Any], args: Sequence[Any], kwargs: Mapping[str, Any]
) -> bool:
    """Return whether the call has these arguments, whatever its others are."""
    parameters = _parameters(message, call)
    actual = _defaults(parameters) | _by_key(parameters, call["args"]) | call["kwargs"]
    expected = [
        *_by_key(parameters, () if args is ANYTHING else args).items(),
        *(() if kwargs is ANYTHING else kwargs.items()),
    ]
    return all(key in actual and equals(actual[key], value) for key, value in expected)


def equals(stored: object, expected: object) -> bool:
    """Compare with the value, and with its stored form, in which a tuple is a list."""
    if stored == expected:
        return True
    try:
        return bool(stored == json.loads(encode_json(expected, "data", get_settings().encoder)))
    except TypeError, ValueError:
        return False


def _parameters(message: Message, call: Mapping[str, Any]) -> Sequence[Parameter]:
    """Return the parameters that the call fills. A decorator may fill the others."""
    lists = parameters_of(message.subject or "", message.content_type, len(call["args"]))
    for parameters in lists:
        required = {key for key, p in _keyed(parameters).items() if p.default is p.empty}
        if required <= {*_by_key(parameters, call["args"]), *call["kwargs"]}:
            return parameters
    return lists[0]


def _keyed(parameters: Sequence[Parameter]) -> dict[Key, Parameter]:
    return {
        index if p.kind == p.POSITIONAL_ONLY else p.name: p
        for index, p in enumerate(parameters)
        if p.kind not in VARIADIC
    }


def _defaults(parameters: Sequence[Parameter]) -> dict[Key, Any]:
    return {key: p.default for key, p in _keyed(parameters).items() if p.default is not p.empty}


def _by_key(parameters: Sequence[Parameter], args: Sequence[Any]) -> dict[Key, Any]:
    names = {
        index: p.name for index, p in enumerate(parameters) if p.kind == p.POSITIONAL_OR_KEYWORD
    }
    return {names.get(index, index): value for index, value in enumerate(args)}
