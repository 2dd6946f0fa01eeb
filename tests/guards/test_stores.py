"""The stores of both databases are complete, in ways that mypy cannot check."""

import re
from typing import get_args

import pytest

from django_mqlite.store import VENDORS
from django_mqlite.store.base.statement import Template
from django_mqlite.store.stores import Store
from django_mqlite.store.worker_subjects import WorkerSubjects
from tests.support.statements import FEATURE_STORES, statements, subjects

pytestmark = pytest.mark.parametrize("vendor", VENDORS)

SUBJECTS = {
    name: (get_args(declared) or [declared])[0]  # a subject may be optional
    for name, declared in (Store.__annotations__ | WorkerSubjects.__annotations__).items()
    if name != "connection"
} | {name: get_args(store.__orig_class__)[0] for name, store in FEATURE_STORES.items()}


def test_statements_were_found(vendor):
    assert len(statements(vendor)) > 100


def test_templates_are_filled_in(vendor):
    assert [name for name, value in statements(vendor).items() if isinstance(value, Template)] == []


def test_public_method_of_a_database_overrides_a_declared_one(vendor):
    """mypy accepts a misspelled override, and the shared method would run without its lock."""
    stores = subjects(vendor)

    assert [
        f"{name}.{method}"
        for name, declared in SUBJECTS.items()
        if stores[name] is not None
        for method in vars(type(stores[name]))
        if method.islower() and not method.startswith("_")
        if not hasattr(declared, method)
    ] == []


def test_statement_names_its_columns(vendor):
    """SELECT * and RETURNING * would change their shape with the next ALTER TABLE."""
    star = re.compile(r"(SELECT|RETURNING)\s+\*|\w\.\*")

    assert [name for name, value in statements(vendor).items() if star.search(value.sql)] == []
