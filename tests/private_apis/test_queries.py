"""The undocumented parts of Django's ORM that `columns.py` and the lookups of states use."""

import pytest
from django.db import connection
from django.db.models import Lookup, Q
from django.db.models.expressions import Col
from django.db.models.lookups import Exact
from django.db.models.sql import Query
from django.db.models.sql.where import WhereNode

from django_mqlite.columns import IndexedQuery, TimeColumn
from django_mqlite.models import Message

pytestmark = pytest.mark.sample


def test_get_col_makes_the_expression_of_a_field():
    assert type(Query(Message).resolve_ref("finished_at")) is TimeColumn
    assert type(Query(Message).resolve_ref("queue")) is Col


def test_query_keeps_its_class_and_marks_a_subquery():
    query = Message.objects.filter(queue="jobs").order_by("pk").query

    assert type(query) is IndexedQuery
    assert Query(Message).is_nullable(Message._meta.get_field("turn"))
    assert (query.subquery, query.resolve_expression(Query(Message)).subquery) == (False, True)


def test_build_where_makes_a_condition_that_a_lookup_can_hold():
    query = Query(Message)
    where = query.build_where(Q(queue="jobs")).relabeled_clone({query.base_table: "other"})

    sql, _params = query.get_compiler(connection=connection).compile(Exact(where, True))

    assert isinstance(where, WhereNode)
    assert '"other"."queue" = %s' in sql


@pytest.mark.parametrize("path", ["state__in", "result__has_key", "errors__isnull"])
def test_get_lookup_returns_a_class_as_mypy_and_django_filter_expect(path):
    field, name = path.split("__")

    lookup = Message._meta.get_field(field).get_lookup(name)

    assert issubclass(lookup, Lookup)
    assert lookup.lookup_name == name
