"""The undocumented parts of Django's ORM that columns, lookups of states and loops use."""

import pytest
from django.contrib.auth.models import User
from django.db import connection
from django.db.models import Count, F, Lookup, Q
from django.db.models.expressions import Col, ExpressionList
from django.db.models.lookups import Exact
from django.db.models.query import FlatValuesListIterable
from django.db.models.sql import Query, UpdateQuery
from django.db.models.sql.where import WhereNode
from django.db.models.utils import create_namedtuple_class

from django_mqlite.models import Message
from django_mqlite.time_columns import IndexedQuery, TimeColumn
from tests.support.engines import execute

pytestmark = pytest.mark.sample


def test_get_col_makes_the_expression_of_a_field():
    assert type(Query(Message).resolve_ref("finished_at")) is TimeColumn
    assert type(Query(Message).resolve_ref("queue")) is Col


def test_query_keeps_its_class_and_marks_a_subquery():
    query = Message.objects.filter(queue="jobs").order_by("pk").query

    assert type(query) is IndexedQuery
    assert (query.subquery, query.resolve_expression(Query(Message)).subquery) == (False, True)


def test_compiler_adds_the_converters_of_a_column_to_those_of_the_backend():
    column = Query(Message).resolve_ref("finished_at")

    converters = Query(Message).get_compiler(connection=connection).get_converters([column])

    assert converters[0][0] == column.get_db_converters(connection)


@pytest.mark.django_db
def test_only_the_parts_of_a_union_get_a_connection(monkeypatch):
    connections, get_compiler = [], Query.get_compiler

    def record(query, using, connection, *args, **options):
        connections.append(connection is not None)
        return get_compiler(query, using, connection, *args, **options)

    monkeypatch.setattr(Query, "get_compiler", record)
    list(Message.objects.union(Message.objects.all()))

    assert connections == [False, True, True]


def test_lookup_holds_several_expressions_in_a_list():
    (lookup,) = Query(Message).build_where(Q(turn__range=(1, F("priority")))).children

    assert isinstance(lookup.rhs, ExpressionList)


def test_update_has_its_resolved_expressions_in_values():
    query = UpdateQuery(Message)

    query.add_update_values({"visible_at": F("finished_at")})

    assert [type(value) for _field, _model, value in query.values] == [TimeColumn]


@pytest.mark.django_db
@pytest.mark.sqlite_only("PostgreSQL converts times itself")
@pytest.mark.not_on_libsql("the server lacks Django's functions")
def test_django_datetime_trunc_converts_between_time_zones():
    sql = (
        "SELECT django_datetime_trunc('second', '2026-01-01 00:00:00.5', 'Etc/GMT-10+00:00', 'UTC')"
    )

    assert execute(connection, sql) == [("2026-01-01 10:00:00",)]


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


def test_subquery_is_a_query_in_the_tree_of_conditions():
    (node,) = User.objects.exclude(pk__in=User.objects.all()[:1]).query.where.children
    (condition,) = node.children

    assert (type(node), node.negated) == (WhereNode, True)
    assert (type(condition.rhs), condition.rhs.is_sliced) == (Query, True)


def test_query_set_shows_what_a_loop_has_to_know():
    users = User.objects.filter(is_staff=True)
    names = users.order_by("-id").reverse().values_list("username", flat=True).distinct()
    (condition,) = users.query.where.children

    assert (users._fields, names._fields) == (None, ("username",))
    assert names._iterable_class is FlatValuesListIterable
    assert (names.query.order_by, names.query.standard_ordering) == (("-id",), False)
    assert [column.target.name for column in names.query.select] == ["username"]
    assert isinstance(users.values("email").annotate(n=Count("pk")).query.group_by, tuple)
    assert (repr(condition.lhs), condition.rhs) == ("Col(auth_user, auth.User.is_staff)", True)
    assert users.iterator().__qualname__.startswith("QuerySet.")
    assert create_namedtuple_class("a", "b")(1, 2).b == 2
