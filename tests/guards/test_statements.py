"""Statements are whole literals, each is used, and each names its columns."""

import ast
import inspect
import re
from collections.abc import Iterable
from functools import cache
from pathlib import Path
from typing import get_args

import pytest

from django_mqlite.store import VENDORS
from django_mqlite.store.base.statement import Template
from django_mqlite.store.stores import Store
from tests.support.source import PACKAGE, python_files, store_files, tree_of
from tests.support.statements import FEATURE_STORES, owners, statements, subjects

each_store = pytest.mark.parametrize("store", VENDORS)


SUBJECTS = {
    name: (get_args(declared) or [declared])[0]  # a subject may be optional
    for name, declared in Store.__annotations__.items()
    if name != "connection"
} | {name: get_args(store.__orig_class__)[0] for name, store in FEATURE_STORES.items()}


def names_read(tree: ast.AST) -> set[str]:
    """Return the variables and attributes that this code reads."""
    return {
        node.id if isinstance(node, ast.Name) else node.attr
        for node in ast.walk(tree)
        if isinstance(node, ast.Name | ast.Attribute) and isinstance(node.ctx, ast.Load)
    }


@each_store
def test_statements_were_found(store):
    assert len(statements(store)) > 100


@each_store
def test_statement_is_used(store):
    @cache
    def read_by(name: str) -> set[str]:
        owner = owners(store)[name]
        if inspect.ismodule(owner):
            return names_read(tree_of(Path(owner.__file__)))
        return {
            read
            for base in type(owner).__mro__
            if base.__module__.startswith("django_mqlite.")
            for node in tree_of(Path(inspect.getfile(base))).body
            if isinstance(node, ast.ClassDef) and node.name == base.__name__
            for read in names_read(node)
        }

    names = [name.split(".") for name in statements(store)]

    assert [(owner, name) for owner, name in names if name not in read_by(owner)] == []


@each_store
def test_templates_are_filled_in(store):
    assert [name for name, value in statements(store).items() if isinstance(value, Template)] == []


def chains_read(paths: Iterable[Path]) -> set[str]:
    """Return the last two parts of each chain of attributes in these files: `claim.CLAIM`.

    `health_store(connection)`, and a variable `store` in a file that calls it, count as `health`.
    """
    chains = set()
    for path in paths:
        called = names_read(tree_of(path))
        features = [name for name in FEATURE_STORES if f"{name}_store" in called]
        for node in ast.walk(tree_of(path)):
            if isinstance(node, ast.Attribute):
                value = getattr(node.value, "func", node.value)
                owner = getattr(value, "attr", getattr(value, "id", ""))
                names = features if owner in ("store", "_store") else [owner.removesuffix("_store")]
                chains.update(f"{name}.{node.attr}" for name in names)
    return chains


def subject_of(path: Path) -> str:
    return path.parent.name if path.parent.name in SUBJECTS else path.stem


def test_operation_of_the_store_is_used():
    used = chains_read(python_files(PACKAGE))
    used_in_subject = {
        f"{subject_of(path)}.{chain.removeprefix('self.')}"
        for path in store_files()
        for chain in chains_read([path])
    }
    operations = {
        f"{name}.{node.name}"
        for name, declared in SUBJECTS.items()
        for base in declared.__mro__
        if base is declared or base.__module__.startswith(f"django_mqlite.monitoring.store.{name}")
        for subject in tree_of(Path(inspect.getfile(base))).body
        if isinstance(subject, ast.ClassDef) and subject.name == base.__name__
        for node in subject.body
        if isinstance(node, ast.FunctionDef) and node.name != "__init__"
    }

    assert len(operations) > 120
    assert operations - used - used_in_subject == set()


@pytest.mark.parametrize("vendor", VENDORS)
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


def test_no_statement_is_used_outside_the_store():
    outside = sorted({*python_files(PACKAGE)} - {*store_files()})
    attributes = chains_read(outside)
    classes = {"Statement", "Template"}

    assert "claim.claim" in attributes
    assert attributes & {*statements("sqlite"), *statements("postgresql")} == set()
    assert [path for path in outside if classes & names_read(tree_of(path))] == []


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
        case ast.Attribute(
            value=ast.Name(id="common" | "postgresql" | "sql" | "sqlite"), attr=name
        ):
            return name.isupper()
        case ast.FormattedValue(value=ast.Attribute() as constant):
            return is_literal(constant)
    return False


def test_statements_are_not_formatted_at_run_time():
    """Statements are put together from literals at import: values can only be bound parameters."""
    formatted = [
        f"{path.name}: {ast.unparse(node)}"
        for path in store_files()
        for node in ast.walk(tree_of(path))
        if isinstance(node, ast.Call)
        and isinstance(node.func, ast.Name)
        and node.func.id in ("Statement", "Template")
        and not all(is_literal(argument) for argument in node.args)
    ]

    # The exceptions fill in constants: those of a database, and those of the installed apps.
    assert formatted == [
        "subject.py: Statement(string.Template(template.sql).substitute(cls.WORDS))",
        "sweeps.py: Statement(self.NEXT_EVENT_AND_WORK.replace('$probes', conditions))",
    ]
