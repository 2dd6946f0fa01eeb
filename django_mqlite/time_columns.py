"""The SQL for times, which are stored as epoch milliseconds, with 0 for an unset one.

An expression gets what the column of a DateTimeField would hold, so any SQL for that field is right
for a time. Lookups, orderings and loaded rows use the stored number, for its indexes and its speed.
"""

import datetime as dt
from functools import lru_cache, partial
from typing import Any

from django.conf import settings
from django.core.exceptions import FieldError
from django.db import models
from django.db.models import Avg, F, Func, Max, Min, OrderBy, Sum, lookups
from django.db.models.expressions import Col, CombinedExpression, ExpressionList, RawSQL
from django.db.models.functions import Cast, Coalesce, Greatest, Least
from django.db.models.sql import Query
from django.db.models.sql.where import AND, WhereNode
from django.utils import timezone

from .timing import EPOCH, FIRST, LAST, MILLISECOND, epoch_ms, moment

DATETIME: Any = models.DateTimeField()
"""The type of a time in an expression. Django would not combine a subclass with a project's."""

NUMBER: Any = models.BigIntegerField()

FIRST_MS, LAST_MS = epoch_ms(FIRST), epoch_ms(LAST)
QUARTER_HOUR_MS = 900_000


class TimeColumn(Col):
    """A time as a datetime of the database, or NULL if it is unset."""

    @property
    def stored(self) -> Col:
        return Col(self.alias, self.target, NUMBER)

    def as_sql(self, compiler: Any, connection: Any) -> Any:
        sql, params = self.as_number(compiler, connection)
        return _datetime_sql(sql, connection), params

    def as_number(self, compiler: Any, connection: Any) -> Any:
        if not hasattr(compiler, "has_checked_times"):  # once for all columns of the statement
            compiler.has_checked_times = True
            _refuse_numbers(compiler.query)
        sql, params = super().as_sql(compiler, connection)
        return f"NULLIF({sql}, 0)", params

    def select_format(self, compiler: Any, sql: str, params: Any) -> Any:
        """Select the number if only Python reads the column, and no other SQL."""
        query = compiler.query
        if isinstance(query, IndexedQuery):
            is_loaded = getattr(compiler, "is_outermost", False)
        else:  # a related object
            is_loaded = query.default_cols and all(
                self is not a for a in query.annotations.values()
            )
        if is_loaded and not (query.subquery or query.distinct_fields):
            return self.as_number(compiler, compiler.connection)
        return sql, params

    def get_db_converters(self, connection: Any) -> Any:
        if settings.USE_TZ:
            return _OnlyConverters([_read])
        return _OnlyConverters([partial(_read_local, timezone.get_default_timezone())])

    def get_group_by_cols(self) -> Any:
        """Group by the number, from which PostgreSQL can derive the datetime too."""
        return [_Milliseconds(self)]

    def get_lookup(self, lookup: str) -> Any:
        return self.target.get_lookup(lookup)


class _OnlyConverters(list[Any]):
    """Converters that replace the backend's, because SQLite's fails on a number."""

    def __radd__(self, of_backend: list[Any]) -> list[Any]:
        return self


def _read(value: Any, expression: Any, connection: Any) -> dt.datetime | None:
    if value is None:
        return None
    if type(value) is int:
        return moment(value)
    at = dt.datetime.fromisoformat(value) if isinstance(value, str) else value
    zone = connection.timezone or timezone.get_default_timezone()
    return (at if at.tzinfo else at.replace(tzinfo=zone)).astimezone(dt.UTC)


def _read_local(zone: Any, value: Any, expression: Any, connection: Any) -> dt.datetime | None:
    """Return the time with its local offset: without USE_TZ, nothing converts it for display."""
    if value is None:
        return None
    if type(value) is int and 0 < value <= LAST_MS:  # quicker than converting it
        return _local_epoch(zone, value // QUARTER_HOUR_MS) + MILLISECOND * value
    at = _read(value, expression, connection)
    return at and at.astimezone(_local_epoch(zone, epoch_ms(at) // QUARTER_HOUR_MS).tzinfo)


@lru_cache(maxsize=1024)
def _local_epoch(zone: Any, quarter_hour: int) -> dt.datetime:
    """Return the epoch with the offset that the zone has in that quarter of an hour.

    With the zone itself, Python would subtract wall times, also across a change of the clocks.
    """
    local = (EPOCH + MILLISECOND * (quarter_hour * QUARTER_HOUR_MS)).astimezone(zone)
    return EPOCH.astimezone(dt.timezone(local.utcoffset() or dt.timedelta()))


def _has_local_texts(connection: Any) -> bool:
    """Return whether datetimes are texts in a zone other than UTC, where an hour can repeat."""
    return bool(connection.vendor == "sqlite" and connection.timezone_name != "UTC")


def _datetime_sql(number: str, connection: Any) -> str:
    """Return the SQL that converts stored milliseconds. Like moment(), it clamps them."""
    number = (
        f"CASE WHEN {number} > {LAST_MS} THEN {LAST_MS} WHEN {number} < {FIRST_MS} THEN {FIRST_MS} "
        f"ELSE {number} END"
    )
    if connection.vendor == "postgresql":  # in two parts, because a float would lose digits
        return f"(to_timestamp({number} / 1000) + mod({number}, 1000) * interval '1 millisecond')"
    text = f"strftime('%%Y-%%m-%%d %%H:%%M:%%f', {number} / 1000.0, 'unixepoch')"
    if _has_local_texts(connection):
        text = _in_zone(text, "UTC", connection.timezone_name)
    # SQLite compares texts, and Django writes six decimals or none.
    return f"replace({text} || '000', '.000000', '')"


def _in_zone(text: str, source: str, target: str) -> str:
    # Without an offset, Django would take the end of "Etc/GMT-10" for one.
    seconds = f"django_datetime_trunc('second', {text}, '{target}+00:00', '{source}')"
    return f"({seconds} || substr({text}, 20))"


def _without_microseconds(text: str) -> str:
    """Return the SQL that cuts a text after its milliseconds, if it has any, and appends a 2.

    New versions of SQLite round a fraction, and old ones truncate a float: 1.001 would be 1.000.
    """
    return f"rtrim(replace(substr({text} || '____', 1, 23) || '2', '_2', ''), '_')"


class _DateTime(Func):
    """Milliseconds as a datetime of the database."""

    output_field = DATETIME

    def as_sql(self, compiler: Any, connection: Any, *args: Any, **context: Any) -> Any:
        sql, params = compiler.compile(self.get_source_expressions()[0])
        return _datetime_sql(sql, connection), params


class _Milliseconds(Func):
    """A datetime in whole epoch milliseconds. An integer is taken to be in milliseconds already."""

    output_field = NUMBER

    def as_sql(self, compiler: Any, connection: Any, *args: Any, **context: Any) -> Any:
        (time,) = self.get_source_expressions()
        if isinstance(time, TimeColumn):
            return time.as_number(compiler, connection)
        sql, params = compiler.compile(time)
        if _is_number(time):
            return sql, params
        if connection.vendor == "postgresql":
            return f"floor(extract(epoch FROM ({sql})::timestamptz) * 1000)::bigint", params
        if _has_local_texts(connection):
            text = f"strftime('%%Y-%%m-%%d %%H:%%M:%%f', {_without_microseconds(sql)})"
            sql, params = _in_zone(text, connection.timezone_name, "UTC"), (*params, *params)
        days = f"julianday({_without_microseconds(sql)}) - 2440587.5"
        return f"CAST(round(({days}) * 86400000) AS INTEGER)", params


class SavedTime(Func):
    """An expression in the form in which a time is stored."""

    output_field = NUMBER

    def as_sql(self, compiler: Any, connection: Any, *args: Any, **context: Any) -> Any:
        # Without `for_save`, or a Value() of the field would be a number among datetimes.
        time = self.get_source_expressions()[0].resolve_expression(compiler.query)
        sql, params = compiler.compile(_Milliseconds(time))
        return f"COALESCE({sql}, 0)", params


class _Comparison(lookups.Lookup):
    """A lookup that compares stored times."""

    lookup_name: str

    def get_prep_lookup(self) -> Any:
        """Let the model's field prepare the value, because it also accepts milliseconds."""
        time = self.lhs
        if isinstance(time, TimeColumn):
            self.lhs = Col(time.alias, time.target)
        prepared = super().get_prep_lookup()
        self.lhs = time
        return prepared

    def as_sql(self, compiler: Any, connection: Any) -> Any:
        plain: Any = models.Field.get_class_lookups()[self.lookup_name]
        values = self.rhs
        if not self.rhs_is_direct_value():
            terms = values.source_expressions if isinstance(values, ExpressionList) else [values]
            if _has_local_texts(connection) and not all(map(_is_number, terms)):
                return compiler.compile(plain(self.lhs, values))
            values = self.rhs_in_milliseconds(compiler, connection)
        time = _Milliseconds(self.lhs)
        where = compiler.query.where
        if compiler.query.group_by is not None:  # without the conditions for HAVING
            where = getattr(compiler, "where", None)
        if not (isinstance(self.lhs, TimeColumn) and _selects_rows(self, where)):
            return compiler.compile(plain(time, values))
        # An index has 0 for an unset time. The result is then false instead of NULL.
        sql, params = compiler.compile(plain(self.lhs.stored, values))
        return f"({sql} AND {compiler.compile(time)[0]} IS NOT NULL)", params

    def rhs_in_milliseconds(self, compiler: Any, connection: Any) -> Any:
        if isinstance(self.rhs, ExpressionList):
            return list(map(_Milliseconds, self.rhs.get_source_expressions()))
        return _Milliseconds(self.rhs)


def _selects_rows(lookup: Any, where: Any) -> bool:
    """Return whether the lookup is in the WHERE clause, in a place where NULL is like false."""
    if not isinstance(where, WhereNode):
        return where is lookup
    return not where.negated and any(_selects_rows(lookup, child) for child in where.children)


class TimeExact(_Comparison, lookups.Exact):
    def get_prep_lookup(self) -> Any:
        return None if self.rhs == 0 else super().get_prep_lookup()  # Django makes None isnull


class TimeLessThan(_Comparison, lookups.LessThan):
    pass


class TimeLessThanOrEqual(_Comparison, lookups.LessThanOrEqual):
    pass


class TimeGreaterThan(_Comparison, lookups.GreaterThan):
    pass


class TimeGreaterThanOrEqual(_Comparison, lookups.GreaterThanOrEqual):
    pass


class TimeRange(_Comparison, lookups.Range):
    pass


class TimeIn(_Comparison, lookups.In):
    def rhs_in_milliseconds(self, compiler: Any, connection: Any) -> Any:
        if isinstance(self.rhs, ExpressionList):
            return super().rhs_in_milliseconds(compiler, connection)
        if _is_number(self.rhs):
            return self.rhs
        rows, params = self.process_rhs(compiler, connection)
        number, _ = compiler.compile(_Milliseconds(Func(template="at", output_field=DATETIME)))
        sql = f"WITH mqlite_times (at) AS {rows} SELECT {number} FROM mqlite_times"  # noqa: S608
        return RawSQL(sql, params, NUMBER)  # noqa: S611


class TimeIsNull(lookups.IsNull):
    def process_lhs(self, compiler: Any, connection: Any, lhs: Any = None) -> Any:
        if isinstance(self.lhs, TimeColumn):
            return self.lhs.as_number(compiler, connection)
        return super().process_lhs(compiler, connection, lhs)


LOOKUPS = (
    *(TimeExact, TimeLessThan, TimeLessThanOrEqual, TimeGreaterThan, TimeGreaterThanOrEqual),
    *(TimeRange, TimeIn, TimeIsNull),
)

NUMBERS = (models.IntegerField, models.FloatField, models.DecimalField)
NEED_TIMES = (
    *(lookups.Lookup, models.ExpressionWrapper, Cast, Coalesce, Greatest, Least, models.Case),
    *(Avg, Max, Min, Sum, models.StdDev, models.Variance),
)


def _refuse_numbers(query: Any) -> None:
    updates = [value for _field, _model, value in getattr(query, "values", ())]
    # Resolving an order would add its joins to the query.
    orders = [o.resolve_expression(query.clone()) for o in query.order_by if _has_arithmetic(o)]
    for expression in (query.where, *query.annotations.values(), *updates, *orders):
        _is_from_time(expression)


def _has_arithmetic(order: Any) -> bool:
    terms = order.flatten() if hasattr(order, "flatten") else ()
    return any(isinstance(term, CombinedExpression) for term in terms)


def _is_from_time(expression: Any) -> bool:
    """Return whether the value is a time, or a datetime or a duration that is computed from one.

    Raises FieldError if it is used as a number. SQLite would calculate with the year.
    """
    if isinstance(expression, TimeColumn):
        return True
    sources = _sources_of_value(expression)
    if True not in [_is_from_time(source) for source in sources]:
        return False
    field, operands = _output_field(expression), list(map(_output_field, sources))
    operator = getattr(expression, "connector", None)
    if operator == "/" and isinstance(operands[1], models.DurationField):
        return False
    if isinstance(expression, CombinedExpression):  # a duration can be multiplied or divided
        needs_times = operator in ("+", "-") or any(
            isinstance(o, models.DateField) for o in operands
        )
    else:
        needs_times = isinstance(expression, NEED_TIMES) and not isinstance(expression, _Comparison)
    if needs_times and any(isinstance(other, NUMBERS) for other in (field, *operands)):
        raise FieldError(
            "The times of django-mqlite are datetimes, and their differences are durations, not "
            "numbers. Add a timedelta instead of milliseconds, and remove a numeric output_field."
        )
    return field is None or isinstance(field, models.DateField | models.DurationField)


def _sources_of_value(expression: Any) -> list[Any]:
    if isinstance(expression, Query):
        return [*expression.select, *expression.annotation_select.values()]
    sources: list[Any] = getattr(expression, "get_source_expressions", list)()
    # The order and the partitions of a window do not meet its value.
    return sources[:1] if isinstance(expression, models.Window) else sources


def _is_number(expression: Any) -> bool:
    return isinstance(expression, TimeColumn) or isinstance(_output_field(expression), NUMBERS)


def _output_field(expression: Any) -> Any:
    try:
        return expression.output_field
    except AttributeError, FieldError:
        return None


class IndexedQuery(Query):
    """A query that sorts and loads stored times, because no index has them as datetimes."""

    is_part_of_outermost = False

    @property
    def output_field(self) -> Any:
        if len(self.select) == 1 and isinstance(self.select[0], TimeColumn):
            return DATETIME
        return super().output_field

    def get_compiler(
        self, using: Any = None, connection: Any = None, *args: Any, **options: Any
    ) -> Any:
        query: Query = self
        # A part of a union gets the union's connection.
        is_outermost = not self.subquery and (connection is None or self.is_part_of_outermost)
        is_distinct = self.distinct and (self.distinct_fields or self.subquery)
        if self.combinator:
            parts = self.combined_queries
            if is_outermost and all(_selects_like(parts[0], part) for part in parts):
                query = self.clone()
                for part in query.combined_queries:
                    part.is_part_of_outermost = True
        elif is_distinct or self.group_by is not None:
            pass  # these can be ordered only by what they select
        elif self.order_by:
            query = self.clone()
            query.order_by = tuple(_indexed_order(query, order) for order in self.order_by)
        elif column := _only_extreme(self):
            query = self.clone()
            query.where.add(TimeIsNull(column, False), AND)
            for name, extreme in self.annotations.items():
                query.annotations[name] = _DateTime(type(extreme)(column.stored))
        compiler: Any = Query.get_compiler(query, using, connection, *args, **options)
        compiler.is_outermost = is_outermost
        return compiler


def _selects_like(first: Any, part: Any) -> bool:
    """Return whether the part certainly loads its times in the same columns as the first."""
    names = ("model", "select", "selected", "deferred_loading", "select_related", "extra")
    is_plain = not (part.combinator or part.distinct_fields or part.where.contains_over_clause)
    return (
        isinstance(part, IndexedQuery)
        and is_plain
        and not part.annotation_select
        and all(getattr(part, name) == getattr(first, name) for name in names)
    )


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
            if getattr(field, "has_epoch_ms", False) and term.expression == F(field.name):
                return OrderBy(query.resolve_ref(field.name).stored, descending=term.descending)
    return order
