"""The suffix with which a tenant's groups, limit keys and schedules are stored.

Any middleware that separates unique keys defines tenants. Users write and read the plain names.
"""

import json
import re
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from hashlib import sha256
from typing import NamedTuple, Self

from django.core.exceptions import ImproperlyConfigured

from ..handlers.middleware import current_tenant, scope_of, separators
from ..store.duplicates import properties_in
from ..types import NewMessage
from ..utils.validation import MAX_TEXT, checked_text
from .schemas import SCHEMA, has_schemas, public_schema

NAME_COLUMNS = ("group_id", "limit_key")

MARK, DIGITS = "~", 16
SUFFIX = f"{MARK}[0-9a-f]{{{DIGITS}}}"
"""The pattern of the suffix in those columns."""

_names_are_stored = ContextVar("mqlite_stored_names", default=False)


class Tenant(NamedTuple):
    """The properties that identify a tenant, and the digest that its names end with."""

    properties: dict[str, str]
    digest: str

    @classmethod
    def of(cls, message: NewMessage) -> Self | None:
        """Return the message's tenant. Without middleware, as over HTTP, it may name a schema."""
        scope, properties = message.scope, json.loads(message.tenant)
        if not scope and has_schemas() and SCHEMA in (given := properties_in(message.properties)):
            scope = scope_of(properties := {SCHEMA: str(given[SCHEMA])})
        if not scope or (has_schemas() and properties == {SCHEMA: public_schema()}):
            return None
        return cls(properties, digest_of(scope))

    @classmethod
    def current(cls) -> Self | None:
        """Return the tenant of the code that names a group, a limit key or a schedule."""
        return cls.of(current_tenant("default", "", None)) if separates_names() else None


def digest_of(scope: str) -> str:
    """Return digits of a fixed length for a scope, which has a part for each middleware."""
    return sha256(scope.encode()).hexdigest()[:DIGITS]


def separates_names() -> bool:
    """Return whether the project has tenants. A broken setting must not prevent inspection."""
    with suppress(ImproperlyConfigured):
        return bool(separators())
    return False


def with_suffix(message: NewMessage, suffix: str) -> NewMessage:
    """Return the message with the stored form of its group and its limit key."""
    group, key = message.group_id, message.limit_key
    return message._replace(
        group_id=group and group.removesuffix(suffix) + suffix,
        limit_key=key and key.removesuffix(suffix) + suffix,
    )


def current_suffix() -> str:
    """Return the suffix of the current tenant, or ""."""
    tenant = None if _names_are_stored.get() else Tenant.current()
    return MARK + tenant.digest if tenant else ""


@contextmanager
def naming_all_tenants() -> Iterator[None]:
    """Name pauses and own limits as outside a tenant. A middleware may make an operator one."""
    token = _names_are_stored.set(True)
    try:
        yield
    finally:
        _names_are_stored.reset(token)


def stored_name(name: object, what: str) -> str:
    """Validate a group or a limit key that the caller names, and return its stored form.

    Outside a tenant, the stored form itself names that of a tenant.
    """
    text = checked_text(name, what, max_length=MAX_TEXT + len(MARK) + DIGITS)
    return text.removesuffix(suffix := current_suffix()) + suffix


def suffix_of(name: str | None) -> str:
    """Return the tenant's suffix of a stored group or limit key, or ""."""
    end = (name or "")[-DIGITS - 1 :]
    return end if re.fullmatch(SUFFIX, end) else ""


def plain_name(name: str | None) -> str | None:
    """Return a stored group or limit key as its sender has written it."""
    has_suffix = name and MARK in name and separates_names()
    return str(name).removesuffix(suffix_of(name)) if has_suffix else name
