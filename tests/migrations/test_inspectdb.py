"""Django's introspection of the tables."""

import io

import pytest
from django.core.management import call_command
from django.db import connection
from django.db.utils import load_backend


def test_inspectdb_describes_every_table(db):
    tables = [name for name in connection.introspection.table_names() if "mqlite_" in name]

    call_command("inspectdb", *tables, stdout=(output := io.StringIO()))

    assert output.getvalue().count("db_table = 'mqlite_") == len(tables) >= 8


@pytest.mark.sqlite_only("the engines for SQLite")
@pytest.mark.parametrize("engine", ["django.db.backends.sqlite3", "django_mqlite.sqlite3"])
def test_both_engines_describe_our_tables_and_other_collations(db, engine):
    settings = {**connection.settings_dict, "NAME": ":memory:", "OPTIONS": {}}
    other = load_backend(engine).DatabaseWrapper(settings)
    with other.cursor() as cursor:
        cursor.execute("CREATE TABLE mqlite_meta (key TEXT) STRICT\n")
        cursor.execute('CREATE TABLE "people" ("name" text COLLATE NOCASE)')
        (key,) = other.introspection.get_table_description(cursor, "mqlite_meta")
        (name,) = other.introspection.get_table_description(cursor, "people")
    other.connection.close()

    assert (key.collation, name.collation) == (None, "NOCASE")
