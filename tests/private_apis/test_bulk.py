"""The parts of a query that `operations/bulk.py` and `operations/erasure.py` read."""

import pytest
from django.db.models import Q, Window
from django.db.models.expressions import Col
from django.db.models.functions import RowNumber
from django.db.models.lookups import Exact, In
from django.db.models.sql import Query
from django.db.models.sql.where import WhereNode

from django_mqlite.models import Message

pytestmark = pytest.mark.sample


def test_filters_are_the_children_of_the_where_node():
    where = Message.objects.filter(queue="jobs").filter(pk__in=[1, 2]).query.where
    queue, ids = where.children

    assert (where.connector, type(queue), isinstance(ids, In)) == ("AND", Exact, True)
    assert isinstance(queue.lhs, Col)
    assert (queue.lhs.alias, queue.lhs.target.name) == ("mqlite_messages", "queue")
    assert (queue.rhs, queue.rhs_is_direct_value()) == ("jobs", True)


def test_exclusion_is_a_negated_node_and_an_alternative_has_its_connector():
    (excluded,) = Message.objects.exclude(queue="jobs").query.where.children
    (either,) = Message.objects.filter(Q(pk=1) | Q(queue="jobs")).query.where.children

    assert (excluded.negated, len(excluded.children), either.connector) == (True, 1, "OR")


def test_subquery_and_window_are_source_expressions():
    (subquery,) = Message.objects.filter(pk__in=Message.objects.values("pk")).query.where.children
    where = Message.objects.alias(n=Window(RowNumber())).filter(n=1).query.where

    assert isinstance(subquery.get_source_expressions()[1], Query)
    assert where.contains_over_clause
    assert isinstance(where.children[0].get_source_expressions()[0], Window)


def test_query_shows_its_filters_slice_and_columns():
    every, sliced = Message.objects.using("default"), Message.objects.filter(pk=1)[:1]

    assert (bool(every.query.has_filters()), every.query.is_sliced) == (False, False)
    assert (bool(sliced.query.has_filters()), sliced.query.is_sliced) == (True, True)
    assert (every._fields, every.values("pk")._fields) == (None, ("pk",))
    assert every.distinct("queue").query.distinct_fields == ("queue",)


def test_copy_of_a_query_can_lose_its_conditions_slice_and_lock():
    query = Message.objects.select_for_update().filter(pk=1)[:1].all().query

    query.clear_limits()
    query.where, query.select_for_update = WhereNode([]), False

    assert str(query) == str(Message.objects.all().query)
