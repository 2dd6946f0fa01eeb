"""Check the edited arguments of a failed call, and derive its keys and its cost again."""

from copy import copy
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from ..handlers.middleware import separated_like
from ..message.task_properties import REPLY_TO
from ..message.typed_json import plain_value
from ..task_facts import call_facts
from ..types import NewMessage
from ..utils.error_text import text_of
from .backend import InvalidCall
from .compat import AnyTask, InvalidTask, UnknownTask
from .from_messages import named_task, shared_backend, with_stored_options
from .options import options_of
from .values import decoded

if TYPE_CHECKING:
    from ..models import Message


def edited_call(letter: Message, message: NewMessage, data: Any) -> NewMessage | None:
    """Return the message with the body, keys and cost that enqueue() gives to these arguments.

    A value that the task does not derive is kept, such as the key that a child has from its run.
    Returns None if only workers have the task, and none can depend on the arguments.
    """
    args, kwargs = _arguments(data)
    try:
        task = _task_of(letter)
        new: NewMessage = shared_backend(task.backend).drafter(task).draft(args, kwargs)
    except (InvalidTask, UnknownTask) as error:
        has_key = letter.unique_key or letter.group_id or letter.limit_key
        if isinstance(error, UnknownTask) and not has_key and letter.cost == 1:
            return None
        raise InvalidCall(f"#{letter.pk} cannot be edited: {error}") from error
    if new.unique_key and not (letter.reply_to or "").startswith(REPLY_TO):
        key = separated_like(new.unique_key, letter.unique_key)
        message = message._replace(
            unique_key=key,
            equal_keys=new.equal_keys,
            debounce_max_ms=new.debounce_max_ms if key else 0,
        )
    return message._replace(
        body=new.body,
        group_id=new.group_id or letter.group_id,
        limit_key=new.limit_key or letter.limit_key,
        cost=letter.cost if options_of(task).cost is None else new.cost,
        correlation_id=new.correlation_id or letter.correlation_id,
    )


def _arguments(data: Any) -> tuple[list[Any], dict[str, Any]]:
    """Return the arguments, with the types that the notes of a stored body give them."""
    match plain_value(data):
        case {"args": list() | tuple(), "kwargs": dict(), **others} if not others:
            try:
                call = decoded(data)
            except Exception as error:  # a note may fit no longer, and a `decode` raise anything
                raise ValueError(f"An argument does not fit its type: {text_of(error)}") from error
            return call["args"], call["kwargs"]
    raise TypeError('The data of a task must be {"args": [...], "kwargs": {...}}.')


def _task_of(letter: Message) -> AnyTask:
    """Return the task with the options of the call, even if the old body is damaged."""
    letter = copy(letter)
    letter.body = b'{"args": [], "kwargs": {}}'
    call = call_facts(letter)
    # A stored format string would count as literal if the task declares another one by now.
    formats = {
        n for n in ("group_id", "correlation_id") if call.options.get(n) != getattr(letter, n)
    }
    options = {name: value for name, value in call.options.items() if name not in formats}
    return with_stored_options(named_task(letter), letter, replace(call, options=options))
