"""Show a call on one line, such as `approve(expense_id=7)`, and a mail as `ann@example.com +2`."""

import json
import re
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from inspect import Parameter
from typing import TYPE_CHECKING, Any
from uuid import UUID

from django.db import connections
from django.db.models.functions import Length
from django.db.models.lookups import LessThanOrEqual

from ...message import CELERY, TASK
from ...message.mail import MAIL, address_of
from ...message.opaque import is_opaque
from ...message.typed_json import plain_value
from ...queue.support.base import get_model
from ...queue.support.conditions import HasId
from ...queue.support.task_names import import_task_of, parameters_of
from ..store.find import find_store

if TYPE_CHECKING:
    from ...models import Message

MAX_LISTED_BYTES = 4_096
"""Lists omit the arguments of a larger call, because reading and masking them takes time."""

PYTHON_SYNTAX = re.compile(r"[=(),'\\]|True|False|None")
"""The parts of a shown call that its stored JSON may lack."""


def is_call(message: Message) -> bool:
    """Return whether the message is a call of a Django task or a Celery task."""
    return message.content_type in (TASK, CELERY) and bool(message.subject)


def load_small_calls(using: str, messages: Iterable[Message]) -> None:
    """Read the deferred bodies of the small calls among these messages, with one query."""
    calls = {m.pk: m for m in messages if is_call(m) and "body" not in vars(m)}
    is_small = LessThanOrEqual(Length("body"), MAX_LISTED_BYTES)
    rows = get_model("Message").unscoped.using(using).filter(is_small, pk__in=calls).order_by()
    for id, body in rows.values_list("pk", "body"):
        calls[id].body = body


def calls_showing(using: str, ids: Sequence[int], text: str) -> list[int]:
    """Return those of the calls that a list shows with a text such as `order_id=17` or `'Ann'`."""
    if not PYTHON_SYNTAX.search(text):
        return []
    rows = get_model("Message").unscoped.using(using).filter(HasId(ids)).order_by()
    calls = list(filter(is_call, rows.only("content_type", "subject", "properties")))
    load_small_calls(using, calls)
    for call in calls:
        import_task_of(call)
    return [c.pk for c in calls if has_small_body(c) and text in format_call(c, bytes(c.body))]


def has_small_body(message: Message) -> bool:
    """Return whether the body has been read, and is small enough for a list."""
    return "body" in vars(message) and len(message.body) <= MAX_LISTED_BYTES


def format_call(message: Message, shown_body: str | bytes | None) -> str:
    """Return the call with the arguments of `shown_body`; "…" replaces them if it is no call."""
    task = message.subject or ""
    try:
        hook = _untagged if message.content_type == CELERY else None
        call = plain_value(json.loads(shown_body or "", object_hook=hook))
        if message.content_type == CELERY and is_opaque(call):
            arguments = opaque_arguments(call)
        else:
            arguments = _json_arguments(call, task, message.content_type)
    except AttributeError, LookupError, RecursionError, TypeError, ValueError:
        arguments = "…"
    return f"{task.rpartition('.')[2]}({arguments})"


def _untagged(value: dict[str, Any]) -> Any:
    """Return the text of a UUID, a date or a decimal, which Kombu stores with a tag."""
    match value:
        case {"__type__": "uuid", "__value__": {"hex": str(digits)}} if len(value) == 2:
            with suppress(ValueError):
                return str(UUID(digits))
        case {"__type__": str(kind), "__value__": str(text)} if len(value) == 2:
            return text if kind in ("date", "datetime", "decimal", "time") else value
    return value


def opaque_arguments(envelope: dict[str, Any]) -> str:
    """Return the arguments from Celery's `argsrepr` and `kwargsrepr`, which can be any text."""
    match envelope.get("headers"):
        case {"argsrepr": str(args), "kwargsrepr": str(kwargs)}:
            if args[:1] + args[-1:] in ("()", "[]"):
                args = args[1:-1].removesuffix(",")
            if kwargs.startswith("{"):
                kwargs = "" if kwargs == "{}" else f"**{kwargs}"
            return ", ".join(filter(None, (args, kwargs)))
    return "…"


def _json_arguments(call: Any, task: str, content_type: str | None) -> str:
    count = len(call["args"])
    names = _prefixes(parameters_of(task, content_type, count)[0], count)
    arguments = [f"{name}{value!r}" for name, value in zip(names, call["args"], strict=True)]
    arguments += [f"{name}={value!r}" for name, value in call["kwargs"].items()]
    return ", ".join(arguments)


def _prefixes(parameters: list[Parameter], count: int) -> list[str]:
    """Return `name=` for each positional argument, if all of them have a name."""
    names = [f"{p.name}=" for p in parameters[:count] if p.kind <= p.POSITIONAL_OR_KEYWORD]
    return names if len(names) == count else [""] * count


def load_envelopes(using: str, messages: Iterable[Message]) -> None:
    """Set the body of each mail among these messages to its envelope, with at most one query."""
    if mails := {message.pk: message for message in messages if message.content_type == MAIL}:
        envelopes = find_store(connections[using]).envelopes(list(mails))
        for id, message in mails.items():
            message.body = envelopes.get(id, b"")  # it may have been sent and deleted since


def format_recipients(
    recipients: Sequence[str], shortened: Callable[[str], str | None]
) -> str | None:
    """Return the first address and the number of further ones, or None without recipients."""
    if not recipients:
        return None
    first, more = shortened(address_of(recipients[0])), len(recipients) - 1
    return f"{first} +{more}" if more else first
