"""The *owner* of a task, a group or a chord: its schema of django-tenants, which may be the public.

Without django-tenants, every owner is None. The triggers find a task's rows by the correlation id
of its message, so an id that may repeat in another schema is stored with a suffix in both.
"""

import re

from ..models import Message
from ..tenants.schemas import SCHEMA, current_schema, has_schemas, public_schema
from .callers import from_anywhere

RANDOM_UUID = r"[0-9a-f]{8}-?[0-9a-f]{4}-?[47][0-9a-f]{3}-?[89ab][0-9a-f]{3}-?[0-9a-f]{12}"

RESULT_SCHEMA = "result_schema"
"""The property with the owner of a task that runs in another schema."""

SCHEMA_HEADER = "_schema_name"
"""The header by which tenant-schemas-celery selects a task's schema."""


def active_owner() -> str | None:
    """Return the active schema. In a coroutine, it is that of the thread that would send a task."""
    if not has_schemas():
        return None
    return current_schema() or from_anywhere(current_schema)() or public_schema()


def owner_in(properties: object) -> str:
    """Return the owner of a message with these properties."""
    stored = properties if isinstance(properties, dict) else {}
    return str(stored.get(RESULT_SCHEMA) or stored.get(SCHEMA) or public_schema())


def owner_of_message(message: Message) -> str | None:
    return owner_in(message.properties) if has_schemas() else None


def is_random(id: str) -> bool:
    """Return whether the id is a random UUID, such as those that Celery generates."""
    return re.fullmatch(RANDOM_UUID, id) is not None


def with_suffix(id: str, owner: str) -> str:
    return f"{id}@{owner}"


def stored_id(id: str, owner: str | None) -> str:
    """Return the id as messages and rows have it."""
    return id if owner in (None, public_schema()) or is_random(id) else with_suffix(id, str(owner))
