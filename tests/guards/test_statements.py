"""Statements are whole literals, each is used, and each names its columns."""

import ast
import re
from collections.abc import Iterable
from functools import cache
from pathlib import Path
from typing import get_args

import pytest

from django_mqlite.store import VENDORS, common, postgresql, sqlite
from tests.support.source import PACKAGE, python_files, tree_of
from tests.support.statements import statements

STORES = (PACKAGE / "store", PACKAGE / "workflows" / "store", PACKAGE / "celery" / "store.py")

each_store = pytest.mark.parametrize("store", [sqlite, postgresql], ids=["sqlite", "postgresql"])


@cache
def names_read(path: Path) -> set[str]:
    """Return the variables and attributes that the code of this file reads."""
    return {
        node.id if isinstance(node, ast.Name) else node.attr
        for node in ast.walk(tree_of(path))
        if isinstance(node, ast.Name | ast.Attribute) and isinstance(node.ctx, ast.Load)
    }


@each_store
def test_statements_were_found(store):
    assert len(statements(store)) > 100


@each_store
def test_statement_is_used(store):
    def is_used(subject: str, name: str) -> bool:
        paths = [Path(*package.__path__, f"{subject}.py") for package in (common, store)]
        paths.append(Path(*common.__path__, "meta.py"))
        return any(name in names_read(path) for path in paths if path.exists())

    assert [name for name in statements(store) if not is_used(*name.split("."))] == []


def chains_read(paths: Iterable[Path]) -> set[str]:
    """Return the last two parts of each chain of attributes in these files: `claim.CLAIM`."""
    return {
        f"{getattr(node.value, 'attr', getattr(node.value, 'id', ''))}.{node.attr}"
        for path in paths
        for node in ast.walk(tree_of(path))
        if isinstance(node, ast.Attribute)
    }


def test_operation_of_the_store_is_used():
    used = chains_read(python_files(PACKAGE))
    used_in_subject = {
        f"{path.stem}.{chain.removeprefix('self.')}"
        for path in python_files(PACKAGE / "store")
        for chain in chains_read([path])
    }
    operations = {
        f"{path.stem}.{node.name}"
        for path in python_files(PACKAGE / "store" / "common")
        if path.stem in common.Store.__annotations__
        for subject in tree_of(path).body
        if isinstance(subject, ast.ClassDef)
        for node in subject.body
        if isinstance(node, ast.FunctionDef)
    }

    assert len(operations) > 120
    assert operations - used - used_in_subject == set()


@pytest.mark.parametrize("vendor", VENDORS)
def test_public_method_of_a_database_overrides_a_declared_one(vendor):
    """mypy accepts a misspelled override, and the shared method would run without its lock."""
    subjects = vars(VENDORS[vendor](None))

    assert [
        f"{name}.{method}"
        for name, declared in common.Store.__annotations__.items()
        if name != "connection" and subjects[name] is not None
        for method in vars(type(subjects[name]))
        if method.islower() and not method.startswith("_")
        if not hasattr((get_args(declared) or [declared])[0], method)  # a subject may be optional
    ] == []


def test_no_statement_is_used_outside_the_store():
    outside = [path for path in python_files(PACKAGE) if not set(STORES) & {path, *path.parents}]
    attributes = chains_read(outside)

    assert "claim.claim" in attributes
    assert attributes & {*statements(sqlite), *statements(postgresql)} == set()
    assert [path for path in outside if "Statement" in names_read(path)] == []


@each_store
def test_statement_names_its_columns(store):
    """SELECT * and RETURNING * would change their shape with the next ALTER TABLE."""
    star = re.compile(r"(SELECT|RETURNING)\s+\*|\w\.\*")

    assert [name for name, value in statements(store).items() if star.search(value.sql)] == []


def is_literal(node: ast.expr) -> bool:
    """Return whether `node` is a string, a constant of the module, or an f-string of these."""
    match node:
        case ast.Constant():
            return True
        case ast.JoinedStr(values=parts):
            return all(map(is_literal, parts))
        case ast.Name(id=name) | ast.FormattedValue(value=ast.Name(id=name)):
            return name.isupper()
        case ast.Attribute(value=ast.Name(id="common" | "sql"), attr=name):
            return name.isupper()
        case ast.FormattedValue(value=ast.Attribute() as constant):
            return is_literal(constant)
    return False


def test_statements_are_not_formatted_at_run_time():
    """Statements are put together from literals at import: values can only be bound parameters."""
    formatted = [
        f"{path.name}:{node.lineno}"
        for store in STORES
        for path in ([store] if store.is_file() else python_files(store))
        for node in ast.walk(tree_of(path))
        if isinstance(node, ast.Call)
        and isinstance(node.func, ast.Name)
        and node.func.id == "Statement"
        and not all(is_literal(argument) for argument in node.args)
    ]

    assert formatted == []
