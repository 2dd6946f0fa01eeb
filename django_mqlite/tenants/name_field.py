"""The field of groups and limit keys, whose queries see the names without a tenant's suffix.

`Stored("group_id")` refers to the name with its suffix.
"""

from collections.abc import Iterator
from typing import Any

from django.db.models import F, Model, QuerySet
from django.db.models.expressions import Col
from django.db.models.lookups import Exact, In, IsNull, Range
from django.db.models.sql.where import AND, OR, WhereNode

from ..columns import Stored, built_by, is_null, stored
from ..fields import NullableTextField
from .conditions import TenantLookup, has_properties
from .names import DIGITS, MARK, NAME_COLUMNS, SUFFIX, Tenant, separates_names, suffix_of
from .schemas import SCHEMA, has_schemas

MAX_RANGES = 100
"""The most names that are searched in the index. SQLite limits the depth of an expression."""


class NameColumn(Col):
    def as_postgresql(self, compiler: Any, connection: Any) -> Any:
        sql, params = self.as_sql(compiler, connection)
        return f"regexp_replace({sql}, '{SUFFIX}$', '')", params

    def as_sqlite(self, compiler: Any, connection: Any) -> Any:
        sql, params = self.as_sql(compiler, connection)
        length = f"length({sql}) - {DIGITS + 1} * ({sql} GLOB '*{MARK}{'[0-9a-f]' * DIGITS}')"
        return f"substr({sql}, 1, {length})", params


class NameField(NullableTextField):
    """A text that belongs to a tenant. Without tenants, its SQL is that of a TextField."""

    def get_col(self, alias: str, output_field: Any = None) -> Any:
        if separates_names():
            return NameColumn(alias, self, output_field)
        return super().get_col(alias, output_field)

    def value_to_string(self, obj: Model) -> str:
        """Return the stored name, or `dumpdata` and `loaddata` would merge the tenants' names."""
        name = super().value_to_string(obj)
        if not separates_names():
            return name
        rows = self.model._base_manager.using(obj._state.db).filter(pk=obj.pk)  # noqa: SLF001
        return name + suffix_of(rows.values_list(Stored(self.name), flat=True).first())

    def deconstruct(self) -> Any:
        """Describe a plain text, because only the queries differ."""
        name, _path, args, options = super().deconstruct()
        return name, "django.db.models.TextField", args, options


def as_stored[M: Model](messages: QuerySet[M]) -> Iterator[M]:
    """Yield the messages with the suffixes of their names, for code that stores them again."""
    names = {f"stored_{column}": column for column in NAME_COLUMNS} if separates_names() else {}
    for message in messages.annotate(**{alias: Stored(names[alias]) for alias in names}):
        vars(message).update({names[alias]: getattr(message, alias) for alias in names})
        yield message


def own_tenant() -> dict[str, str]:
    """Return the properties of the project's own middleware; the managers add the schema."""
    own = tenant.properties if (tenant := Tenant.current()) else {}
    return {name: own[name] for name in own if not (name == SCHEMA and has_schemas())}


class ByName(TenantLookup):
    """The base of the lookups that take plain names or stored ones, and use the column's index.

    Inside a tenant, a plain name means its own group or key. Elsewhere it means every tenant's.
    """

    def active(self) -> dict[str, str]:
        return own_tenant()

    def as_sql(self, compiler: Any, connection: Any) -> Any:
        having = getattr(compiler, "having", None)  # it can read only what is grouped by
        if not isinstance(self.lhs, NameColumn) or (having and self in having.leaves()):
            return super().as_sql(compiler, connection)
        properties: Any = self.lhs.target.model._meta.get_field("properties")
        own = has_properties(properties.get_col(self.lhs.alias), self.tenant)
        lookup = In if isinstance(self, In) else Exact
        conditions = [lookup(self.lhs, self.rhs), *own]
        is_list = lookup is In and not hasattr(self.rhs, "as_sql")
        names = [name for name in (self.rhs if is_list else [self.rhs]) if name is not None]
        if not all(isinstance(name, str) for name in names):
            return compiler.compile(_joined(AND, *conditions))
        if len(names) <= MAX_RANGES:
            conditions.insert(0, _in_index(stored(self.lhs), names))
        exact = In(stored(self.lhs), [name for name in names if suffix_of(name)])
        return compiler.compile(_joined(OR, exact, _joined(AND, *conditions)))


def _in_index(column: Col, names: list[str]) -> WhereNode:
    ranges = (Range(column, (name + MARK + "0", name + MARK + "g")) for name in names)
    return _joined(OR, In(column, names), *ranges)


def _joined(connector: str, *conditions: Any) -> WhereNode:
    return WhereNode([*conditions], connector)


@NameField.register_lookup
class HasName(ByName, Exact):
    pass


@NameField.register_lookup
class HasAnyName(ByName, In):
    pass


NameField.register_lookup(built_by(is_null, IsNull))


class _ForOperator(HasName):
    def active(self) -> dict[str, str]:
        return {}


def in_any_tenant(column: str, name: str) -> HasName:
    """Return the condition for an operator, who may be a tenant of the project's own middleware."""
    return _ForOperator(F(column), name)
