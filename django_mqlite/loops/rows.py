"""The source of a loop over a query set. It reads pages by primary key, and keeps no cursor open.

Django has no public way to inspect a query set; tests/private_apis names what this module reads.
"""

from collections.abc import Callable, Iterator, Sequence
from datetime import date
from decimal import Decimal
from itertools import batched, count
from operator import attrgetter
from types import SimpleNamespace
from typing import Any
from uuid import UUID

from django.db.models import F, QuerySet
from django.db.models.lookups import Exact, In
from django.db.models.query import (
    FlatValuesListIterable,
    NamedValuesListIterable,
    ValuesIterable,
    ValuesListIterable,
)
from django.db.models.sql import Query
from django.db.models.sql.where import WhereNode
from django.db.models.utils import create_namedtuple_class

from ..tenants.schemas import current_schema
from .positions import Identity, Page, Position, digest

PAGE_ROWS = 1_000


class Rows:
    """A query set in the order of its primary key. The key of a composite one is a tuple."""

    keeps_last_key = False

    def __init__(self, rows: QuerySet[Any, Any], *, size: int | None, is_atomic: bool) -> None:
        _check_query(rows)
        is_descending, meta = _is_descending(rows), rows.model._meta
        self._rows = rows.order_by("-pk" if is_descending == rows.query.standard_ordering else "pk")
        self._after = "pk__lt" if is_descending else "pk__gt"
        self._fields: Sequence[Any] = meta.pk_fields
        self._size, self._is_atomic = size, is_atomic
        label = meta.concrete_model._meta.label
        self.identity = Identity(f"-{label}" if is_descending else label, None, _equalities(rows))

    def continues(self, position: Position) -> bool:
        return True

    def count(self, position: Position) -> int:
        """Count only once for each call, because that can take long."""
        return self._rows.count() if position.total is None else position.total

    def pages(self, position: Position, keep_alive: Callable[[], None]) -> Iterator[Page]:
        """Yield pages until one is empty. Those of an atomic loop have only keys, for load()."""
        if position.has_ended:
            return
        finished, stored_key = position.resumed_at
        rest = self._following(self._decoded(stored_key)) if finished else self._rows
        read = self._read_keys if self._is_atomic else self._read
        limit = self._size or PAGE_ROWS
        # One more row, which shows whether the page ends between two rows with the same key.
        while page := read(rest, limit + 1):
            keys, items = [*page][:limit], [*page.values()][:limit]
            if self._size is None:
                yield zip(zip(count(finished + 1), keys, strict=False), items, strict=True)
            else:
                yield [((finished + len(keys), keys[-1]), items)]
            finished, rest = finished + len(keys), self._following(keys[-1])
            del page, items  # or two pages would be in memory

    def load(self, item: Any) -> list[Any]:
        if self._size is None:
            return [*self._read(self._rows.filter(pk=item), None).values()]
        # In parts, because PostgreSQL cannot plan a long list of composite keys.
        parts = (self._rows.filter(pk__in=keys) for keys in batched(item, PAGE_ROWS, strict=False))
        rows = [row for part in parts for row in self._read(part, None).values()]
        return [rows] if rows else []

    def _following(self, key: Any) -> QuerySet[Any, Any]:
        return self._rows.filter(**{self._after: key})

    def _read_keys(self, rows: QuerySet[Any, Any], limit: int) -> dict[Any, Any]:
        keys = rows.prefetch_related(None).values_list("pk", flat=True)
        keys.query.select_for_update = False  # it applies in load()
        return {key: key for key in keys[:limit]}

    def _read(self, rows: QuerySet[Any, Any], limit: int | None) -> dict[Any, Any]:
        """Return the items by their keys. An instance that a join repeats is returned once."""
        if is_of_instances := _selected_names(rows) is None:
            items = list(rows[:limit])
            keys = list(map(attrgetter(*(field.attname for field in self._fields)), items))
        else:
            keys, items = self._read_values(rows, limit)
        page = dict(zip(keys, items, strict=True))
        if len(page) < len(items) and (rows.query.annotation_select or not is_of_instances):
            raise _refusal("has several rows for one primary key", "remove the join, or aggregate")
        return page

    def _read_values(self, rows: Any, limit: int | None) -> tuple[list[Any], list[Any]]:
        """Add the key to the columns of values() or values_list(), and take it off each row."""
        names = {f"mqlite_key_{field.attname}": F(field.attname) for field in self._fields}
        keyed, kind, end = rows.annotate(**names), rows._iterable_class, -len(names)  # noqa: SLF001
        if kind is FlatValuesListIterable:
            keyed._iterable_class = ValuesListIterable  # noqa: SLF001
        items = list(keyed[:limit])
        if issubclass(kind, ValuesIterable):
            keys = [tuple(map(item.pop, names)) for item in items]
        else:
            keys = [item[end:] for item in items]
            if kind is NamedValuesListIterable and items:
                named = create_namedtuple_class(*items[0]._fields[: len(items[0]) + end])
                items = [named(*item[:end]) for item in items]
            else:
                items = [i[0] if kind is FlatValuesListIterable else i[:end] for i in items]
        return keys if len(names) > 1 else [key for (key,) in keys], items

    def encode_key(self, key: Any) -> list[str]:
        """Return the key as Django's serializers store it."""
        pairs = zip(self._fields, key if len(self._fields) > 1 else [key], strict=True)
        return [f.value_to_string(SimpleNamespace(**{f.attname: value})) for f, value in pairs]

    def _decoded(self, texts: list[str]) -> Any:
        key = tuple(field.to_python(text) for field, text in zip(self._fields, texts, strict=True))
        return key if len(key) > 1 else key[0]


def _refusal(problem: str, advice: str) -> ValueError:
    return ValueError(f"iterate() cannot resume a query set that {problem}: {advice}.")


def _selected_names(rows: Any) -> tuple[str, ...] | None:
    """Return the arguments of values() or values_list(); None for a query set of instances."""
    names: tuple[str, ...] | None = rows._fields
    return names


def _check_query(rows: QuerySet[Any, Any]) -> None:
    """Raise ValueError if reading the rows in pages would change them."""
    query = rows.query
    if _has_slice(query):
        raise _refusal("is sliced", "filter up to a fixed key, or pass the ids as an argument")
    advice = "select the rows with a filter"
    if query.combinator:
        raise _refusal(f"uses {query.combinator}()", advice)
    if any(expression.contains_over_clause for expression in query.annotations.values()):
        raise _refusal("has a window function", advice)
    is_merged = query.distinct and _selected_names(rows) and not _has_key(rows, query.select)
    is_grouped = isinstance(query.group_by, tuple) and not _has_key(rows, query.group_by)
    if query.distinct_fields or is_merged or is_grouped:
        raise _refusal("merges rows", "select the primary key too, or pass a sorted list")


def _has_slice(part: Any) -> bool:
    """Return whether a slice selects rows: once the body has changed those, it selects others.

    A slice that excludes rows, as in "all but the newest 100", does not count.
    """
    if isinstance(part, Query):
        return part.is_sliced or _has_slice(part.where)
    if isinstance(part, WhereNode):
        return not part.negated and any(map(_has_slice, part.children))
    return isinstance(part, In) and _has_slice(part.rhs)


def _has_key(rows: QuerySet[Any, Any], columns: Any) -> bool:
    fields = {getattr(getattr(column, "source", column), "target", None) for column in columns}
    return fields.issuperset(rows.model._meta.pk_fields)


def _is_descending(rows: QuerySet[Any, Any]) -> bool:
    """Return the direction of the order; Meta.ordering is ignored. Raises ValueError."""
    query, key = rows.query, rows.model._meta.pk
    first = (query.extra_order_by or query.order_by or ["pk"])[0]
    names = ["pk", key.attname]
    if key.is_relation and key.remote_field.parent_link:
        names.append(key.target_field.attname)
    if not isinstance(first, str) or first.removeprefix("-") not in names:
        raise _refusal(f"is ordered by {first!r}", 'remove order_by(), or use "pk" or "-pk"')
    return first.startswith("-") == query.standard_ordering


def _equalities(rows: QuerySet[Any, Any]) -> dict[str, str]:
    """Return the digests of the constants that the filter requires its columns to have."""
    schema = current_schema()
    return ({"schema": digest(schema)} if schema else {}) | {
        digest(condition.lhs): digest(str(condition.rhs))
        for condition in _conditions(rows)
        if isinstance(condition, Exact)
        and isinstance(condition.rhs, str | int | UUID | date | Decimal)
    }


def _conditions(rows: QuerySet[Any, Any]) -> Sequence[Any]:
    """Return the conditions that each row has to meet."""
    where = rows.query.where
    return where.children if where.connector == "AND" and not where.negated else []
