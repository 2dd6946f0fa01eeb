"""ConnectionState is the only attribute that the package adds to Django's connections."""

import ast
import copy
import inspect
import re
from collections.abc import Iterator
from functools import cache

import pytest
from django.db import connections, transaction
from django.db.backends.postgresql.base import DatabaseWrapper as PostgreSQL
from django.db.backends.signals import connection_created

from django_mqlite import enqueue
from django_mqlite.libsql.base import DatabaseWrapper as LibSQL
from django_mqlite.models import Message
from django_mqlite.sqlite3.base import DatabaseWrapper as SQLite
from django_mqlite.store.base.connection_state import state_of
from django_mqlite.transactions import group_commit, service_connection, short_lock_waits
from django_mqlite.transactions.outages import limited_waits
from django_mqlite.transactions.rollbacks import write_despite_rollback
from tests.support.source import PACKAGE, python_files, tree_of
from tests.support.steps import run_handler

WRAPPER = re.compile(r"(self\._)?(\w+_)?connection|connections\[.*\]|outer|.*\.db|self\.wrapper")
"""The expressions that the source uses for a database wrapper."""

OTHER_CONNECTIONS = (
    "sqlite3/connection.py", "sqlite3/cursor.py", "sqlite3/spares.py", "mail/sending.py",
    "celery/transport.py",
)  # fmt: skip
"""The files in which `connection` belongs to a driver, to smtplib or to kombu."""

FOREIGN = {"search_path_set_schemas", "set_tenant", "closeall", "engine", "is_open"}
"""Attributes of django-tenants, of django-db-geventpool, and of the wrapper classes of drain()."""


@cache
def declared_names() -> set[str]:
    """Return the methods and attributes that the classes of the engines declare."""
    classes = {base for engine in (PostgreSQL, SQLite, LibSQL) for base in engine.__mro__[:-1]}
    sources = "".join(map(inspect.getsource, classes))
    return {*re.findall(r"self\.(\w+)", sources), *(name for c in classes for name in vars(c))}


def accesses(tree: ast.AST) -> Iterator[tuple[ast.expr, str]]:
    """Yield each object and name of an attribute that is set, or that is read dynamically."""
    variables = {
        node.targets[0].id: node.value
        for node in ast.walk(tree)
        if isinstance(node, ast.Assign) and isinstance(node.targets[0], ast.Name)
    }
    for node in ast.walk(tree):
        match node:
            case ast.Attribute(value=owner, attr=name, ctx=ast.Store()):
                yield owner, name
            case ast.Call(
                func=ast.Name(id="getattr" | "hasattr" | "setattr"),
                args=[owner, ast.Constant(value=name), *_],
            ):
                yield owner, name
        for mapping, name in keys_used(node):
            match variables.get(getattr(mapping, "id", ""), mapping):
                case ast.Call(func=ast.Name(id="vars"), args=[owner]):
                    yield owner, name
                case ast.Attribute(value=owner, attr="__dict__"):
                    yield owner, name


def keys_used(node: ast.AST) -> Iterator[tuple[ast.expr, str]]:
    match node:
        case ast.Subscript(value=mapping, slice=ast.Constant(value=key)):
            yield mapping, key
        case ast.Compare(left=ast.Constant(value=key), comparators=[mapping]):
            yield mapping, key
        case ast.Call(func=ast.Attribute(value=mapping), args=[ast.Constant(value=key), *_]):
            yield mapping, key
        case ast.Call(func=ast.Attribute(value=mapping, attr="update"), keywords=keywords):
            yield from ((mapping, keyword.arg) for keyword in keywords)


def loose_attributes(tree: ast.AST) -> set[str]:
    functions = (node for node in ast.walk(tree) if isinstance(node, ast.FunctionDef))
    names = {
        name
        for function in functions
        for owner, name in accesses(function)
        if WRAPPER.fullmatch(ast.unparse(owner))
    }
    return names - declared_names() - FOREIGN


def test_source_uses_no_other_attribute_of_a_connection():
    files = {path.relative_to(PACKAGE).as_posix(): path for path in python_files(PACKAGE)}

    loose = {
        (file, name)
        for file, path in files.items()
        if file not in OTHER_CONNECTIONS
        for name in loose_attributes(tree_of(path))
    }

    assert loose == {("store/base/connection_state.py", "mqlite_state")}


@pytest.mark.parametrize(
    "statement",
    [
        "connection.flag = True",
        "self._connection.flag, other = 1, 2",
        "vars(connections[using])['flag'] = True",
        "attributes = vars(connection); attributes['flag'] = True",
        "vars(connection).update(commit=halt, flag=True)",
        "connection.__dict__.setdefault('flag', {})",
        "setattr(connection, 'flag', True)",
        "getattr(connection, 'flag', None)",
        "'flag' in vars(connection)",
    ],
)
def test_loose_attribute_is_detected(statement):
    assert loose_attributes(ast.parse(f"def function(): {statement}")) == {"flag"}


@pytest.mark.django_db(transaction=True)
def test_connections_get_no_other_attribute(queue):
    names, wrappers = set(), [connections["default"]]

    def record(*_):
        names.update(*(list(vars(wrapper)) for wrapper in wrappers))

    def add_wrapper(connection, **_):
        wrappers.append(connection)

    def work(message):
        with transaction.atomic():
            write_despite_rollback("default", Message.objects.count)
            record()

    with limited_waits("default"):
        record(enqueue("jobs", 1))
    with service_connection("default"), short_lock_waits("default"), group_commit("default"):
        record(enqueue("jobs", 2))
    connection_created.connect(add_wrapper)  # by a weak reference
    run_handler(work)

    assert len(wrappers) > 1
    assert names - declared_names() == {"mqlite_state"}


def test_copy_of_a_connection_has_its_own_state():
    original = connections["default"].copy()
    state_of(original).pid = 1
    duplicate = copy.copy(original)

    state_of(duplicate).is_aborted = True

    assert not state_of(original).is_aborted
    assert state_of(duplicate).pid == 1  # a shallow copy shares the driver's connection
    assert state_of(original.copy()).pid is None
