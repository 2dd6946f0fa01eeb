"""The differences between the tables in a PostgreSQL database and those of the migrations."""

import pytest
from django.db import connection

from django_mqlite.transactions.schema_check import schema_differences
from tests.support.engines import execute

pytestmark = [
    pytest.mark.postgresql_only("looks into the catalogs of PostgreSQL"),
    pytest.mark.django_db,
]

OBJECTS = [
    ("index mqlite_messages_head", "DROP INDEX mqlite_messages_head"),
    ("trigger mqlite_line_join", "DROP TRIGGER mqlite_line_join ON mqlite_messages"),
    ("function mqlite_line_join", "DROP FUNCTION mqlite_line_join CASCADE"),
    ("table mqlite_dedup", "DROP TABLE mqlite_dedup CASCADE"),
]


@pytest.mark.parametrize(("name", "statement"), OBJECTS)
def test_missing_object_is_named(name, statement):
    execute(connection, statement)

    assert f"{name} is missing" in schema_differences(connection)


@pytest.mark.parametrize(
    ("statement", "difference"),
    [
        (
            "ALTER TABLE mqlite_dedup DROP COLUMN data_sha256",
            "table mqlite_dedup lacks column data_sha256 TEXT",
        ),
        (
            "ALTER TABLE mqlite_meta ALTER COLUMN value TYPE BYTEA USING value::bytea",
            "table mqlite_meta lacks column value TEXT",
        ),
        (
            "ALTER TABLE mqlite_messages DISABLE TRIGGER mqlite_line_join",
            "trigger mqlite_line_join differs from its original definition",
        ),
    ],
    ids=["column", "type", "disabled trigger"],
)
def test_change_is_named(statement, difference):
    execute(connection, statement)

    assert schema_differences(connection) == [difference]


def test_additions_of_a_newer_release_are_no_differences():
    for statement in (
        "ALTER TABLE mqlite_messages ADD COLUMN later TEXT NOT NULL DEFAULT 'x'",
        "CREATE INDEX mqlite_messages_later ON mqlite_messages (later)",
        "CREATE TABLE mqlite_later (id INTEGER PRIMARY KEY)",
    ):
        execute(connection, statement)

    assert schema_differences(connection) == []


def test_database_before_its_first_migrate_has_no_differences():
    tables = [name for name in connection.introspection.table_names() if "mqlite_" in name]
    execute(connection, f"DROP TABLE {', '.join(tables)} CASCADE")
    for (name,) in execute(
        connection, "SELECT oid::regprocedure::text FROM pg_proc WHERE proname LIKE 'mqlite\\_%%'"
    ):
        execute(connection, f"DROP FUNCTION {name}")

    assert schema_differences(connection) == []
