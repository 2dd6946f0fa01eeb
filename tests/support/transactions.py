"""A second connection to the test's database, which sees its locks and commits."""

import sqlite3
from collections.abc import Iterator
from contextlib import closing, contextmanager
from typing import Any

import pytest
from django.db import connection

from django_mqlite.libsql import ServerUnavailable
from django_mqlite.libsql import connection as libsql
from django_mqlite.transactions import schema_check
from django_mqlite.utils.engines import engine_of
from tests.support.engines import execute


def connect_driver(wrapper: Any, *, timeout: float = 30) -> Any:
    """Open a connection of the driver in autocommit; `timeout` is the wait for a lock."""
    if wrapper.vendor == "postgresql":
        other = wrapper.Database.connect(**wrapper.get_connection_params(), autocommit=True)
        other.execute(f"SET lock_timeout = {max(1, round(timeout * 1000))}")
        return other
    if engine_of(wrapper).uses_http:  # the wait includes the request
        params = {**wrapper.get_connection_params(), "timeout": max(timeout, 1)}
        return wrapper.get_new_connection(params)
    name = wrapper.settings_dict["NAME"]
    return sqlite3.connect(name, timeout=timeout, isolation_level=None)


def lock_tables(other: Any) -> None:
    """Begin a transaction on a connection of the driver that keeps others from writing."""
    if isinstance(other, sqlite3.Connection):
        other.execute("BEGIN IMMEDIATE")
    elif isinstance(other, libsql.Connection):
        other.execute("BEGIN IMMEDIATE")
        other._error_after = lambda failure, **_: ServerUnavailable(failure.reason)  # no retry
        other.wait_for_begin()
    else:
        other.execute("BEGIN")
        other.execute("LOCK TABLE mqlite_queues, mqlite_messages IN EXCLUSIVE MODE")


@contextmanager
def another_connection() -> Iterator[Any]:
    """Open a connection of the driver in autocommit that does not wait for locks."""
    with closing(connect_driver(connection, timeout=0)) as other:
        yield other


def another_writer_gets_in(wrapper: Any = connection) -> bool:
    """Return True if no open transaction has written a queue or a message."""
    with closing(connect_driver(wrapper, timeout=0)) as other:
        try:
            lock_tables(other)
        except wrapper.Database.OperationalError, ServerUnavailable:
            return False
        other.execute("ROLLBACK")
        return True


def committed_messages() -> list[int]:
    """Return the ids that other connections see."""
    with another_connection() as other:
        return [id for (id,) in other.execute("SELECT id FROM mqlite_messages ORDER BY id")]


@contextmanager
def refusing(event: str, table: str, how: str = "ABORT") -> Iterator[None]:
    """Let a trigger refuse such writes. `how` is the kind of error on SQLite."""
    trigger = f"CREATE TRIGGER refuse BEFORE {event} ON {table}"
    if connection.vendor == "sqlite":
        create = [f"{trigger} BEGIN SELECT RAISE({how}, 'refused'); END"]
        drop = "DROP TRIGGER refuse"
    else:
        body = "BEGIN RAISE 'refused'; END"
        create = [
            f"CREATE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql AS $${body}$$",
            f"{trigger} EXECUTE FUNCTION refuse()",
        ]
        drop = "DROP FUNCTION refuse CASCADE"
    for statement in create:
        execute(connection, statement)
    try:
        yield
    finally:
        execute(connection, drop)


def forget_checked_databases(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make this process check each database again, as a new process would."""
    monkeypatch.setattr(schema_check, "readable", set())
    monkeypatch.setattr(schema_check, "writable", {})
