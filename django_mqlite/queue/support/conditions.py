"""Conditions on query sets of messages, and the choice of the index that serves them."""

from collections.abc import Iterable
from contextlib import suppress
from typing import Any

from django.db.models import F, Lookup, Model, Q, QuerySet

from ... import timing
from ...store import for_connection
from ...timing import Duration, milliseconds, moment

NO_INDEX = Q(pk__lt=F("pk"))
"""A condition that is never true. No index can serve another one that is joined to it by OR."""


def without_index[M: Model](matching: QuerySet[M]) -> QuerySet[M]:
    """Return the same messages, unordered, so that only a later filter can choose the index."""
    nothing: QuerySet[M] = QuerySet(matching.model).filter(NO_INDEX)
    if matching.query.distinct:  # Django combines only query sets that agree on this
        nothing = nothing.distinct(*matching.query.distinct_fields)
    with suppress(TypeError):  # nor does it combine a query set of values() with one of models
        matching |= nothing
    return matching.order_by()


class HasId(Lookup):
    """The same as `pk__in`, with one parameter: Django takes 3 ms to compile 1,000 of them.

    Django would compare a Func with True, which hides the primary key from SQLite.
    """

    prepare_rhs = False

    def __init__(self, ids: Iterable[int]) -> None:
        super().__init__(F("pk"), tuple(ids))

    def as_sql(self, compiler: Any, connection: Any) -> Any:
        lookup: Any = for_connection(connection).lookup
        sql, _ = compiler.compile(self.lhs)
        words = lookup.WORDS["in_ids"].replace("%(ids)s", "%s")
        return f"{sql} {words}", (lookup.array(self.rhs),)


def among[M: Model](matching: QuerySet[M], ids: Iterable[int]) -> QuerySet[M]:
    """Return those of the messages that have these ids, looked up by their primary key."""
    return without_index(matching).filter(HasId(ids))


def older_than(age: Duration, time: str = "finished_at") -> Q:
    """Return the condition that a time of the message was at least this long ago."""
    return Q((f"{time}__lte", moment(max(1, timing.now_ms() - milliseconds(age, "older_than")))))
