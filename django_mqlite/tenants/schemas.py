"""The active schema of django-tenants, which is an attribute of a connection."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.db import DEFAULT_DB_ALIAS, connections

from ..conf import TENANT_MIDDLEWARE, get_settings

SCHEMA = "schema"
"""The property in which a message has the schema of its tenant."""


def has_schemas() -> bool:
    """Return whether the project uses django-tenants. Other checks report invalid settings."""
    try:
        return TENANT_MIDDLEWARE in get_settings().middleware
    except ImproperlyConfigured:
        return False


def tenants_connection() -> Any:
    return connections[getattr(settings, "TENANT_DB_ALIAS", DEFAULT_DB_ALIAS)]


def public_schema() -> str:
    return getattr(settings, "PUBLIC_SCHEMA_NAME", "public")


def current_schema() -> str | None:
    """Return the active tenant's schema; None in the public one, and without django-tenants."""
    if not has_schemas():
        return None
    schema = getattr(tenants_connection(), "schema_name", None)
    return None if schema == public_schema() else schema


def is_visible(properties: object) -> bool:
    """Return whether the active tenant may see a message with these properties."""
    schema = current_schema()
    return schema is None or (isinstance(properties, dict) and properties.get(SCHEMA) == schema)


def is_of_other_tenant(properties: object) -> bool:
    """Return whether a message is neither visible nor the public schema's."""
    schema = properties.get(SCHEMA) if isinstance(properties, dict) else None
    return schema not in (None, public_schema()) and not is_visible(properties)


@contextmanager
def as_tenant(tenant: Any) -> Iterator[None]:
    """Select a tenant object for the block, or the public schema for None."""
    is_active = (
        current_schema() is None if tenant is None else tenants_connection().tenant is tenant
    )
    if is_active:
        yield
        return
    connection = tenants_connection()
    before = connection.tenant, connection.include_public_schema
    if tenant is None:
        connection.set_schema_to_public()
    else:
        connection.set_tenant(tenant)
    try:
        yield
    finally:
        connection.set_tenant(*before)
