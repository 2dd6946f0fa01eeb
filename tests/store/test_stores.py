"""The store of a connection. mypy holds the stores of both databases to the same operations."""

import copy
from types import SimpleNamespace

import pytest
from django.db import connections

from django_mqlite.exceptions import UnsupportedDatabase
from django_mqlite.monitoring.store.health import health_store
from django_mqlite.store import VENDORS, for_connection


def test_each_connection_keeps_a_store_of_its_own():
    first, second = connections["default"], connections.create_connection("default")

    assert for_connection(first) is for_connection(first)
    assert for_connection(first).claim.connection is first
    assert for_connection(second).claim.connection is second


@pytest.mark.parametrize("store_of", [for_connection, health_store])
def test_other_databases_are_refused(store_of):
    with pytest.raises(UnsupportedDatabase, match="SQLite or PostgreSQL, not in mysql"):
        store_of(SimpleNamespace(vendor="mysql"))

    assert list(VENDORS) == ["sqlite", "postgresql"]


def test_copy_of_a_connection_does_not_use_the_store_of_the_original():
    original = connections["default"]
    for_connection(original)
    duplicate = copy.copy(original)

    assert for_connection(duplicate).enqueue.connection is duplicate
    assert for_connection(original).enqueue.connection is original
