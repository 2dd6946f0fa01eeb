"""The rights that a request needs."""

from collections.abc import Iterable
from typing import Any

from django.db.models import QuerySet

from ..types import Right
from .authentication import Key
from .errors import Refusal

RESERVED = "application/vnd.django-mqlite."
"""The prefix of the content types that a worker runs as code, such as that of a task."""


def check_right(key: Key, right: Right, name: str | None = None) -> None:
    """Raise Refusal unless the key has the right on the queue or topic, or on every queue."""
    if not key.allows(right, name):
        where = "every queue" if name is None else repr(name)
        if right == "call" and "." not in where:
            where += ", which is not a dotted path such as 'shop.tasks.add'"
        raise denied(key, right, where)


def denied(key: Key, right: Right, where: str) -> Refusal:
    """Return the refusal of a key without this right."""
    return Refusal(
        403,
        "permission_denied",
        f"Access key {key.name!r} does not have the right {right!r} on {where}.",
    )


def is_listed(key: Key, name: str) -> bool:
    """Return whether the key may see the queue in a list."""
    return key.allows("manage", name) or key.allows("monitor", name)


def is_reserved(content_type: str) -> bool:
    """Return whether the content type is reserved, however it is spelled."""
    return RESERVED in content_type.lower()


def check_tasks(key: Key, name: str, messages: Iterable[Any]) -> None:
    """Raise Refusal if one of the messages is a task or a mail, and the key lacks that right."""
    if any(is_reserved(message.content_type or "") for message in messages):
        check_right(key, "tasks", name)


def has_hidden_tasks(key: Key, name: str, messages: QuerySet[Any]) -> bool:
    """Return whether the query set contains a task or a mail, and the key lacks that right."""
    tasks = messages.filter(content_type__icontains=RESERVED)
    return not key.allows("tasks", name) and tasks.exists()


def check_stored_tasks(key: Key, name: str, messages: QuerySet[Any]) -> None:
    """Raise Refusal if has_hidden_tasks() is true."""
    if has_hidden_tasks(key, name, messages):
        raise denied(key, "tasks", repr(name))
