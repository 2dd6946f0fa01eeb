"""The conditions that select a tenant's rows."""

import json
from collections.abc import Mapping
from typing import Any

from django.core.exceptions import FullResultSet
from django.db.models import F, Lookup, QuerySet, TextField, Value
from django.db.models.fields.json import KeyTextTransform
from django.db.models.functions import Cast, Coalesce
from django.db.models.lookups import Contains, Exact
from django.db.models.sql.where import WhereNode

from ..columns import Stored, stored
from .schemas import SCHEMA, current_schema, has_schemas


def has_properties(document: Any, values: Mapping[str, str]) -> list[Any]:
    """Return the conditions that a column of properties has these values; together never NULL.

    Searching the text first is several times as fast as parsing every row. Encoders differ in how
    they spell other characters than ASCII.
    """
    text = Cast(Stored(document) if isinstance(document, str) else stored(document), TextField())
    searches = [Contains(text, json.dumps(value)) for value in values.values() if value.isascii()]
    parsed = (Exact(KeyTextTransform(name, document), value) for name, value in values.items())
    return [*searches, *(Coalesce(condition, Value(False)) for condition in parsed)]


class TenantLookup(Lookup):
    """A lookup whose SQL depends on the tenant that runs the query.

    A view's class-level query set serves every tenant, and async code builds its query sets where
    no tenant is active. If none runs it, the builder applies: it may have passed it to a thread.
    """

    is_pinned = False

    def __init__(self, lhs: Any, rhs: Any) -> None:
        super().__init__(lhs, rhs)
        self.builder = self.active()

    def active(self) -> Any:
        """Return the active tenant, or a false value."""
        raise NotImplementedError

    @property
    def tenant(self) -> Any:
        return self.builder if self.is_pinned else self.active() or self.builder

    @property
    def identity(self) -> Any:
        return *super().identity, self.builder


class OfTenant(TenantLookup):
    """The condition that a message belongs to the tenant of django-tenants."""

    column = "properties"
    prepare_rhs = False

    @classmethod
    def restrict[Rows: QuerySet[Any]](cls, rows: Rows) -> Rows:
        """Add the condition to a manager's query set, if the project uses django-tenants."""
        return rows.filter(cls(F(cls.column), None)) if has_schemas() else rows

    def active(self) -> str | None:
        return current_schema()

    def as_sql(self, compiler: Any, connection: Any) -> Any:
        if (schema := self.tenant) is None:
            raise FullResultSet
        return compiler.compile(self.condition(schema))

    def condition(self, schema: str) -> Any:
        return WhereNode(has_properties(self.lhs, {SCHEMA: schema}))


def pin[Rows: QuerySet[Any]](rows: Rows) -> Rows:
    """Fix the tenant of a new copy of a query set, so that no middleware runs in a transaction."""
    _pin(rows.query.where)
    return rows


def _pin(where: Any) -> None:
    for index, child in enumerate(where.children):
        if isinstance(child, TenantLookup):
            where.children[index] = pinned = child.copy()  # the copies of a query set share it
            pinned.builder, pinned.is_pinned = child.tenant, True
        elif isinstance(child, WhereNode):
            _pin(child)


def schema_of(rows: QuerySet[Any]) -> str | None:
    """Return the schema to which the query set is restricted now, or None."""
    return next((c.tenant for c in rows.query.where.children if isinstance(c, OfTenant)), None)


def has_own_filters(rows: QuerySet[Any]) -> bool:
    """Return whether the query set has a condition other than that of the tenant."""
    return not all(isinstance(condition, OfTenant) for condition in rows.query.where.children)
