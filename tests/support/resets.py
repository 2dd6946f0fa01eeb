"""A pytest plugin that makes the reset of the database after each test cheap.

On PostgreSQL, Django's TRUNCATE creates a new file for every table and index, which is slow.
So the reset deletes the rows, and truncates only when the tables have grown or been analyzed.
That also applies after a rollback, whose dead rows would slow down every later test.
"""

from unittest.mock import patch

import pytest
from django.core.management.commands import flush
from django.core.management.sql import emit_post_migrate_signal
from django.db import connection
from django.db.backends.base.introspection import BaseDatabaseIntrospection
from django.db.models.signals import post_migrate
from django.test import TestCase, TransactionTestCase

from tests.support.engines import execute

KEPT_TABLES = ("auth_permission", "django_content_type")

# For a table without statistics, the planner assumes ten pages anyway.
GROWN_OR_ANALYZED = """
    SELECT relname FROM pg_class
     WHERE relname LIKE 'mqlite%' AND relkind = 'r'
       AND (pg_relation_size(oid) > 10 * 8192 OR reltuples >= 0)
"""


def keep_permissions(monkeypatch):
    """Keep content types and permissions in a flush: creating them again took most of its time."""
    from django.contrib.contenttypes.management import create_contenttypes  # noqa: PLC0415

    every_table = BaseDatabaseIntrospection.django_table_names

    def flushed_tables(*arguments, **options):
        return [table for table in every_table(*arguments, **options) if table not in KEPT_TABLES]

    def disconnect():
        post_migrate.disconnect(create_contenttypes)
        post_migrate.disconnect(dispatch_uid="django.contrib.auth.management.create_permissions")

    def after_flush(*arguments, **options):
        disconnect()  # a change of INSTALLED_APPS connects the receivers again
        emit_post_migrate_signal(*arguments, **options)

    disconnect()
    monkeypatch.setattr(BaseDatabaseIntrospection, "django_table_names", flushed_tables)
    monkeypatch.setattr(flush, "emit_post_migrate_signal", after_flush)


def truncate_rarely(monkeypatch):
    """Change only the teardowns: a test that runs `flush` itself gets Django's statements."""
    flush_tables, roll_back = TransactionTestCase._fixture_teardown, TestCase._fixture_teardown

    def delete_or_truncate(case):
        if tables_to_truncate():
            flush_tables(case)
        else:
            with patch.object(connection.ops, "sql_flush", deletions):
                flush_tables(case)

    def roll_back_and_truncate(case):
        roll_back(case)
        if any(map(is_empty, tables_to_truncate())):  # the migrations' rows have to stay
            truncate_empty_tables()

    monkeypatch.setattr(TransactionTestCase, "_fixture_teardown", delete_or_truncate)
    monkeypatch.setattr(TestCase, "_fixture_teardown", roll_back_and_truncate)


def tables_to_truncate():
    return [name for (name,) in execute(connection, GROWN_OR_ANALYZED)]


def is_empty(table):
    return not execute(connection, f"SELECT 1 FROM {table} LIMIT 1")


def deletions(style, tables, **options):
    """Return SQL that, like TRUNCATE, waits for open transactions and fires no trigger."""
    start = f"LOCK {', '.join(tables)}; SET LOCAL session_replication_role = replica;"
    return [start + "".join(f"DELETE FROM {table};" for table in tables)]


def truncate_empty_tables():
    tables = connection.introspection.django_table_names(only_existing=True)
    execute(connection, f"TRUNCATE {', '.join(filter(is_empty, tables))}")


@pytest.fixture(scope="session")
def django_db_setup(django_db_setup):
    with pytest.MonkeyPatch.context() as monkeypatch:
        keep_permissions(monkeypatch)
        if connection.vendor == "postgresql":
            truncate_rarely(monkeypatch)
        yield


@pytest.fixture
def new_tables(db):
    """Remove the dead rows of earlier tests, for a test that counts what PostgreSQL reads."""
    if connection.vendor == "postgresql":
        truncate_empty_tables()
