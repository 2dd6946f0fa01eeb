"""The active schema of django-tenants, which is an attribute of a connection."""

from typing import Any

from django.conf import settings
from django.db import DEFAULT_DB_ALIAS, connections

from ..conf import get_settings

SCHEMA = "schema"
"""The property in which a message has the schema of its tenant."""


def tenants_connection() -> Any:
    return connections[getattr(settings, "TENANT_DB_ALIAS", DEFAULT_DB_ALIAS)]


def public_schema() -> str:
    return getattr(settings, "PUBLIC_SCHEMA_NAME", "public")


def current_schema() -> str | None:
    """Return the active tenant's schema; None in the public one, and without django-tenants."""
    if not get_settings().has_schemas:
        return None
    schema = getattr(tenants_connection(), "schema_name", None)
    return None if schema == public_schema() else schema


def is_visible(properties: object) -> bool:
    """Return whether the active tenant may see a message with these properties."""
    schema = current_schema()
    return schema is None or (isinstance(properties, dict) and properties.get(SCHEMA) == schema)
