"""The rows of RETURNING are read early, but callers get them as they do from Django's engine."""

from contextlib import closing

import pytest
from django.db import IntegrityError, ProgrammingError
from django.db.backends.sqlite3 import base

from django_mqlite.sqlite3.driver import Database
from tests.support.engines import SETTINGS, execute

INSERT = """
    INSERT INTO t VALUES ('2030-01-01'), ('2030-01-02'), ('2030-01-03')
    RETURNING rowid AS id, a AS "day [date]"
"""


def with_row_factory(cursor):
    cursor.cursor.row_factory = lambda cursor, row: {cursor.description[0][0]: row[0]}
    return cursor.fetchone(), list(cursor)


def with_arraysize(cursor):
    cursor.cursor.arraysize = 2
    return cursor.fetchmany(), cursor.fetchmany(), cursor.fetchmany()


def with_method_bound_earlier(cursor):
    cursor.execute("SELECT 1")
    fetch = cursor.fetchall
    cursor.execute(INSERT)
    return fetch()


def after_close(cursor):
    cursor.close()
    with pytest.raises(ProgrammingError, match="closed cursor"):
        cursor.fetchone()


USES = {
    "fetchone": lambda cursor: [cursor.fetchone() for _ in range(5)],
    "fetchmany": lambda cursor: [cursor.fetchmany(1), cursor.fetchmany(size=5), cursor.fetchall()],
    "fetchall": lambda cursor: [cursor.fetchall(), cursor.fetchall()],
    "loop": lambda cursor: [cursor.fetchone(), list(cursor), list(cursor)],
    "next": lambda cursor: [next(cursor.cursor, "end") for _ in range(5)],
    "attributes": lambda cursor: [cursor.description, cursor.lastrowid],
    "next query": lambda cursor: cursor.execute("SELECT count(*) FROM t").fetchall(),
    "next write": lambda cursor: cursor.execute("DELETE FROM t").fetchall(),
    "executemany": lambda cursor: cursor.executemany("DELETE FROM t", [[]]).fetchall(),
    "row_factory": with_row_factory,
    "arraysize": with_arraysize,
    "bound method": with_method_bound_earlier,
    "closed": after_close,
}


@pytest.mark.parametrize("use", USES.values(), ids=USES)
def test_cursor_behaves_like_that_of_djangos_engine(engine, tmp_path, use):
    djangos = base.DatabaseWrapper({**SETTINGS, "NAME": tmp_path / "django", "OPTIONS": {}})

    with closing(djangos), djangos.cursor() as expected, engine.cursor() as cursor:
        expected.execute("CREATE TABLE t (a)")
        expected.execute(INSERT)
        cursor.execute(INSERT)

        assert use(cursor) == use(expected)


@pytest.mark.parametrize("begin", ["", "BEGIN IMMEDIATE"])
@pytest.mark.parametrize(
    ("write", "count"),
    [
        ("UPDATE t SET a = 1 WHERE rowid < 3 RETURNING a", 2),
        ("DELETE FROM t WHERE rowid = 1 RETURNING a", 1),
        ("DELETE FROM t WHERE rowid = 0 RETURNING a", 0),
        ("INSERT INTO t VALUES (1) RETURNING a", 1),
        ("INSERT INTO t VALUES (1)", 1),
        ("SELECT a FROM t", -1),
    ],
)
def test_rowcount_is_not_that_of_the_previous_statement(engine, begin, write, count):
    with engine.cursor() as cursor:
        for statement in (begin, INSERT, write):
            cursor.execute(statement)
        before = cursor.rowcount
        cursor.fetchall()

        assert (before, cursor.rowcount) == (count, count)


def test_row_factory_of_the_connection_applies_once(engine):
    engine.connection.row_factory = Database.Row

    assert [row["id"] for row in engine.connection.execute(INSERT)] == [1, 2, 3]


def test_loop_does_not_compare_the_rows_of_a_row_factory(engine):
    class Row:
        __hash__ = None

        def __eq__(self, other):
            pytest.fail("it was compared")

    engine.connection.row_factory = lambda cursor, row: Row()

    assert len(list(engine.connection.execute("VALUES (1), (2)"))) == 2


def test_execute_raises_the_error_of_a_deferred_foreign_key(engine):
    execute(engine, "CREATE TABLE u (id PRIMARY KEY, u REFERENCES u DEFERRABLE INITIALLY DEFERRED)")

    with engine.cursor() as cursor, pytest.raises(IntegrityError, match="FOREIGN KEY"):
        cursor.execute("INSERT INTO u VALUES (1, 9), (2, 9) RETURNING id")

    assert execute(engine, "SELECT id FROM u") == []


def test_leaving_a_loop_over_a_query_ends_its_snapshot(engine):
    execute(engine, INSERT)

    with (
        engine.cursor() as cursor,
        closing(Database.connect(engine.settings_dict["NAME"])) as other,
    ):
        cursor.execute("SELECT a FROM t")
        for _ in cursor:
            break
        with other:
            other.execute("DELETE FROM t")

        assert execute(engine, "SELECT count(*) FROM t") == [(0,)]
