"""The SQL for the columns of times and documents, which differ from what Django expects.

An unset time is stored as 0, and a document as the text that was written. Expressions get NULL and
a value that JSON operators accept. Comparisons and orderings get the stored time, for its indexes.
"""

import json
from collections.abc import Callable, Iterable
from functools import cache
from typing import Any

from django.core.exceptions import FieldError
from django.db import models
from django.db.models import F, Func, Max, Min, OrderBy, Value, Window
from django.db.models.expressions import Col
from django.db.models.fields.json import KeyTransform
from django.db.models.lookups import Exact, In, IsNull
from django.db.models.sql import Query
from django.db.models.sql.where import AND, WhereNode

COMPARISONS = ("exact", "in", "lt", "lte", "gt", "gte", "range")
DATE_FIELDS = (models.DateField, models.TimeField, models.DurationField)


@cache
def built_by(build: Callable[[Any, Any, Any], Any], lookup: Any) -> Any:
    """Return a lookup that calls `build(lookup, lhs, rhs)`. mypy and django-filter need a class."""
    methods = {"__new__": lambda _, lhs, rhs: build(lookup, lhs, rhs)}
    return type(lookup.__name__, (lookup,), methods)


def _is_time(field: Any) -> bool:
    return getattr(field, "has_epoch_ms", False)


def stored(column: Any) -> Any:
    """Return a column as it is stored, and any other expression unchanged."""
    return Col(column.alias, column.target) if isinstance(column, Col) else column


class Stored(F):
    """A reference to a column as it is stored, for SQL that must accept a damaged document."""

    def resolve_expression(self, *args: Any, **options: Any) -> Any:
        return stored(super().resolve_expression(*args, **options))


class TimeColumn(Col):
    """A time in epoch milliseconds, or NULL if it is unset."""

    def as_sql(self, compiler: Any, connection: Any) -> Any:
        if not hasattr(compiler, "has_checked_times"):  # once for all columns of the statement
            compiler.has_checked_times = True
            for expression in (compiler.query.where, *compiler.query.annotations.values()):
                _check_units(expression)
        sql, params = super().as_sql(compiler, connection)
        return f"NULLIF({sql}, 0)", params

    def get_lookup(self, lookup: str) -> Any:
        lookup_class: Any = super().get_lookup(lookup)
        return built_by(_compare, lookup_class) if lookup in COMPARISONS else lookup_class


def _compare(lookup: Any, column: TimeColumn, value: Any) -> Any:
    """Return a comparison that is false for an unset time, so that exclude() keeps its row."""
    if value is None or (lookup is Exact and value == 0):  # Django makes it isnull, or raises
        return lookup(column, None)
    comparison = lookup(stored(column), value)
    if lookup in (Exact, In) and comparison.rhs_is_direct_value():
        return comparison
    are_set: list[Any] = [
        IsNull(side, False) for side in (column, value) if isinstance(side, TimeColumn)
    ]
    return Exact(WhereNode([comparison, *are_set]), True)


def _check_units(expression: Any) -> bool:
    """Return whether the value is in milliseconds. Raises FieldError if that meets a date.

    SQLite would compare the number with a text, or take it for microseconds.
    """
    if isinstance(expression, Window):  # its order and partitions do not meet its value
        return _check_units(expression.get_source_expressions()[0])
    if not hasattr(expression, "get_source_expressions"):
        return False
    sources, field = expression.get_source_expressions(), _output_field(expression)
    has_milliseconds = True in [_check_units(source) for source in sources]
    fields = (field, *map(_output_field, sources))
    if has_milliseconds and any(isinstance(other, DATE_FIELDS) for other in fields):
        raise FieldError(
            "In SQL, the times of django-mqlite are milliseconds, not dates or durations. Compare "
            "them with a datetime such as timezone.now(), add milliseconds instead of a timedelta, "
            "and give a difference output_field=BigIntegerField()."
        )
    return has_milliseconds if field is None else _is_time(field)


def _output_field(expression: Any) -> Any:
    try:
        return expression.output_field
    except AttributeError, FieldError:
        return None


class IndexedQuery(Query):
    """A query that sorts stored times, because no index has them with NULL for 0."""

    def is_nullable(self, field: Any) -> bool:
        return _is_time(field) or super().is_nullable(field)

    def get_compiler(self, *args: Any, **options: Any) -> Any:
        query: Query = self
        is_distinct = self.distinct and (self.distinct_fields or self.subquery)
        if is_distinct or self.combinator or self.group_by is not None:
            pass  # these can be ordered only by what they select
        elif self.order_by:
            query = self.clone()
            query.order_by = tuple(_indexed_order(query, order) for order in self.order_by)
        elif column := _only_extreme(self):
            query = self.clone()
            query.where.add(IsNull(column, False), AND)
            for name, extreme in self.annotations.items():
                query.annotations[name] = extreme.replace_expressions({column: stored(column)})
        return Query.get_compiler(query, *args, **options)


def _only_extreme(query: Query) -> TimeColumn | None:
    """Return the time if the query computes nothing but its minimum or maximum."""
    terms: list[Any] = list(query.annotations.values())
    if terms and all(type(term) in (Min, Max) and term.filter is None for term in terms):
        column, *others = {term.source_expressions[0] for term in terms}
        if isinstance(column, TimeColumn) and not others:
            return column
    return None


def _indexed_order(query: Any, order: Any) -> Any:
    term = order
    if isinstance(order, str):
        term = OrderBy(F(order.removeprefix("-")), descending=order.startswith("-"))
    elif isinstance(order, F):
        term = order.asc()
    if isinstance(term, OrderBy) and not (term.nulls_first or term.nulls_last):
        for field in query.get_meta().concrete_fields:
            if _is_time(field) and term.expression == F(field.name):
                return OrderBy(stored(query.resolve_ref(field.name)), descending=term.descending)
    return order


class DocumentColumn(Col):
    r"""A document for JSON operators, with U+FFFD for the characters that they cannot decode.

    One such character would make a query fail on PostgreSQL, and end its string on SQLite. An
    escaped backslash is first spelled `\u005c`, so that every backslash begins an escape.
    """

    UNDECODABLE = r"\\u0000|\\ud[89ab]..(?!\\ud[c-f])|(?<!\\ud[89ab]..)\\ud[c-f].."

    def as_postgresql(self, compiler: Any, connection: Any) -> Any:
        sql, params = self.as_sql(compiler, connection)
        if self.target.is_jsonb:  # type: ignore[attr-defined]
            return sql, params
        return (
            f"regexp_replace(replace({sql}::text, %s, %s), %s, %s, 'gi')::jsonb",
            [r"\\", r"\u005c", self.UNDECODABLE, r"\\ufffd"],
        )

    def as_sqlite(self, compiler: Any, connection: Any) -> Any:
        sql, params = self.as_sql(compiler, connection)
        text = rf"replace(replace({sql}, '\\', '\u005c'), '\u0000', char(65533))"
        return rf"json(replace({text}, '\u005c', '\\'))", params

    def select_format(self, compiler: Any, sql: str, params: Any) -> Any:
        """Read the stored text: psycopg would parse a JSON column, and Django parses it again."""
        if compiler.query.subquery:
            return sql, params
        sql, params = self.as_sql(compiler, compiler.connection)
        return f"{sql}::text" if compiler.connection.vendor == "postgresql" else sql, params


def is_null(lookup: Any, document: Any, value: Any) -> Any:
    """Return the lookup `isnull`, which need not read the document."""
    return lookup(stored(document), value)


def key_of(key: str, document: Any) -> KeyTransform:
    return KeyTransform(key, _with_escaped_keys(document, [key]))


def has_keys(lookup: Any, document: Any, keys: Any) -> Any:
    names = keys if isinstance(keys, list | tuple | set) else [keys]
    return lookup(_with_escaped_keys(document, names), keys)


def _with_escaped_keys(document: Any, keys: Iterable[Any]) -> Any:
    """Spell the keys as Django's paths do, because SQLite before 3.45 compares their spellings."""
    if isinstance(document, KeyTransform):
        return KeyTransform(document.key_name, _with_escaped_keys(document.lhs, keys))
    for key in keys:
        if isinstance(key, str) and not key.isascii():
            spellings = Value(json.dumps(key, ensure_ascii=False)), Value(json.dumps(key))
            document = _Respelled(document, *spellings, output_field=document.output_field)
    return document


class _Respelled(Func):
    function = "replace"

    def as_postgresql(self, compiler: Any, connection: Any) -> Any:
        return compiler.compile(self.get_source_expressions()[0])
