"""Compare the database's tables with those that this release expects."""

from collections.abc import Iterable, Iterator
from importlib import import_module
from itertools import chain
from pkgutil import iter_modules
from typing import Any
from weakref import WeakSet

from django.apps import apps
from django.core.exceptions import ImproperlyConfigured
from django.db import connections, transaction
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.migrations import Migration
from django.db.migrations.recorder import MigrationRecorder

from ..exceptions import MigrationRequired, SchemaVersionMismatch
from ..extensions import optional_apps
from ..migrations._vendor_sql import (
    RunVendorSQL,
    altering_sqlite_table,
    change_schema,
    with_locks_first,
)
from ..store import VENDORS, for_connection
from ..store.base.rows import Fact
from ..store.base.rules import SCHEMA
from ..utils.extras import describe_extra
from .migrate_runs import migrate_phase, require_tables

readable: set[tuple[str, object]] = set()
"""The alias and the NAME of each database whose tables have passed check_schema()."""

writable: dict[tuple[str, object], Any] = {}
"""The same databases, once they are prepared for writes, with the module that begins them."""

migrating: WeakSet[BaseDatabaseWrapper] = WeakSet()
"""The connections on which `migrate` is running."""

UNUSED = frozenset({"function mqlite_lines_in_use", "function mqlite_next_turns"})
"""Objects that only the previous release requires, so that the next one may drop them."""


def uses_psycopg2(connection: Any) -> bool:
    """Return whether the connection has the PostgreSQL driver that the queue does not support."""
    return bool(
        connection.vendor == "postgresql" and connection.Database.__version__.startswith("2.")
    )


def psycopg2_advice() -> str:
    return (
        f"Install {describe_extra('postgres')}, which moves your whole project to psycopg 3, so "
        "check your own SQL first. To keep psycopg2, give the queue a second database in SQLite, "
        "with django_mqlite.routers.MqliteOnlyRouter and MQLITE['DATABASE']."
    )


def check_driver(connection: BaseDatabaseWrapper) -> None:
    """Raise ImproperlyConfigured for psycopg2, in processes that run no system checks."""
    if uses_psycopg2(connection):
        raise ImproperlyConfigured(
            f"Database {connection.alias!r} uses psycopg2, but the queue requires psycopg 3 "
            f"(mqlite.E014). {psycopg2_advice()}"
        )


def check_schema(connection: BaseDatabaseWrapper) -> None:
    """Raise MigrationRequired if the tables are too old, SchemaVersionMismatch if too new.

    Tables that pass are not checked again. Additions of a later release are accepted.
    """
    database = _alias_and_name(connection)
    if database in readable:
        return
    store = for_connection(connection)
    if migrate_phase():
        require_tables(connection)
    upgrade_if_migrating()
    check_migrated(connection)
    file_schema = store.schema.schema_token()
    if file_schema is not None and int(file_schema) > int(SCHEMA):
        raise SchemaVersionMismatch(file_schema, SCHEMA)
    if connection not in migrating:  # the tables may still change
        readable.add(database)


def _alias_and_name(connection: BaseDatabaseWrapper) -> tuple[str, object]:
    return connection.alias, connection.settings_dict["NAME"]


def start_migrating(connection: BaseDatabaseWrapper) -> None:
    """Add the connection to `migrating`, and forget that its tables have passed the check."""
    if connection.vendor in VENDORS and not uses_psycopg2(connection):
        migrating.add(connection)
        readable.discard(_alias_and_name(connection))
        writable.pop(_alias_and_name(connection), None)


def upgrade_if_migrating() -> None:
    """Let a project's migration use the queue even if it runs before the queue's migrations."""
    for connection in connections.all(initialized_only=True) if migrating else ():
        if connection in migrating:
            _upgrade_early(connection)


def _upgrade_early(connection: BaseDatabaseWrapper) -> None:
    """Add what this code needs to tables of format 2 or later. Migrations can repeat it."""
    # Only `migrate` gets here, and importing the migrations would slow down django.setup().
    from ..migrations import (  # noqa: PLC0415
        _0003_postgresql,
        _0005_postgresql,
        _0007_postgresql,
        _0007_sqlite,
        _0013_postgresql,
        _0013_sqlite,
        _0015_logs,
    )
    from ..migrations._0002_format_1 import is_format_1  # noqa: PLC0415

    if not needs_migration(connection) or is_format_1(connection):
        return
    turns = [*_0007_sqlite.QUEUES, *_0007_sqlite.MESSAGES]
    quotas = [*_0013_sqlite.QUEUES, *_0013_sqlite.MESSAGES]
    if connection.vendor == "postgresql":
        turns = [*_0003_postgresql.FUNCTIONS, *_0005_postgresql.FUNCTIONS]
        turns += [*_0007_postgresql.QUEUES, *_0007_postgresql.MESSAGES]
        quotas = [*_0013_postgresql.QUEUES, *_0013_postgresql.MESSAGES]
    lacks = for_connection(connection).schema.is_outdated
    statements = [
        *(turns if lacks("debounce_until") else ()),
        *(quotas if lacks("cost") else ()),
        *_0015_logs.ADD[connection.vendor],
    ]

    def upgrade() -> None:
        with connection.cursor() as cursor:
            for statement in with_locks_first(statements):
                with altering_sqlite_table(connection, statement):
                    cursor.execute(statement)

    with transaction.atomic(connection.alias):
        change_schema(connection, upgrade)


def needs_migration(connection: BaseDatabaseWrapper) -> bool:
    """Return whether this code can use the tables only after `migrate` has upgraded them."""
    check_driver(connection)
    connection.ensure_connection()
    with connection.wrap_database_errors:
        return for_connection(connection).schema.is_outdated()


def has_current_tables(connection: BaseDatabaseWrapper) -> bool:
    """Return whether the database has the queue's tables, and they need no upgrade."""
    tables = connection.introspection.table_names() if connection.vendor in VENDORS else ()
    return "mqlite_queues" in tables and not needs_migration(connection)


def check_migrated(connection: BaseDatabaseWrapper) -> None:
    """Raise MigrationRequired if `migrate` has to upgrade the tables first."""
    if needs_migration(connection):
        raise MigrationRequired(connection.alias)


def missing_app_table(connection: BaseDatabaseWrapper) -> str | None:
    """Return a table of an optional app that is missing beside the queue's own tables, or None."""
    tables = connection.introspection.table_names() if optional_apps() else []
    missing = (
        name for app in optional_apps().values() for name in app.tables if name not in tables
    )
    return next(missing, None) if "mqlite_queues" in tables else None


def missing_app_routine(connection: BaseDatabaseWrapper) -> str | None:
    """Return a function or a trigger that an optional app's migrations have yet to create."""
    if not optional_apps():
        return None
    labels = ("django_mqlite", *optional_apps())
    statements = _statements(connection.vendor, chain(*map(package_migrations, labels)))
    schema = for_connection(connection).schema
    expected = schema.expected_shape(connection.Database, statements)  # type: ignore[attr-defined]
    with connection.wrap_database_errors:
        missing = {fact.object for fact in expected} - {fact.object for fact in schema.shape()}
    missing -= UNUSED
    return min((name for name in missing if name.startswith(("function", "trigger"))), default=None)


def schema_differences(connection: BaseDatabaseWrapper) -> list[str]:
    """Return descriptions of the schema parts that its migrations create but the database lacks.

    Additions of a newer release are ignored. A database without these tables has no differences,
    because `migrate` has not run yet; the same goes for the tables of an optional app. A database
    without recorded migrations is compared with all.
    """
    connection.ensure_connection()
    store = for_connection(connection)
    with connection.wrap_database_errors:
        shape = store.schema.shape()
    if not shape:
        return []
    labels = ("django_mqlite", *optional_apps())
    recorded = _recorded_migrations(connection, labels)
    objects = {fact.object for fact in shape}
    statements: tuple[str, ...] = ()
    for label in labels:
        known = list(package_migrations(label))
        applied = [migration for migration in known if (label, migration.name) in recorded]
        tables = optional_apps()[label].tables if label in optional_apps() else ()
        if applied or all(f"table {table}" in objects for table in tables):
            statements += _statements(connection.vendor, applied or known)
    expected = store.schema.expected_shape(connection.Database, statements)  # type: ignore[attr-defined]
    missing = sorted(fact for fact in expected - shape if fact.object not in UNUSED)
    return list(dict.fromkeys(_difference(fact, objects) for fact in missing))


def _recorded_migrations(connection: BaseDatabaseWrapper, labels: Iterable[str]) -> set[object]:
    """Return each app and name. applied_migrations() would build the project's whole history."""
    recorder = MigrationRecorder(connection)
    rows = recorder.migration_qs.filter(app__in=labels).values_list("app", "name")
    return set(rows) if recorder.has_table() else set()


def _difference(fact: Fact, objects: set[str]) -> str:
    if fact.object not in objects:
        return f"{fact.object} is missing"
    if fact.object.startswith("table "):
        return f"{fact.object} lacks {fact.text}"
    return f"{fact.object} differs from its original definition"


def package_migrations(label: str) -> Iterator[Migration]:
    """Yield the migrations of one of the package's apps, regardless of MIGRATION_MODULES."""
    package = import_module(f"{apps.get_app_config(label).name}.migrations")
    for name in sorted(module.name for module in iter_modules(package.__path__)):
        if not name.startswith("_"):
            yield import_module(f"{package.__name__}.{name}").Migration(name, label)


def _statements(vendor: str, migrations: Iterable[Migration]) -> tuple[str, ...]:
    """Return the statements with which these migrations create the schema."""
    return tuple(
        statement
        for migration in migrations
        for operation in migration.operations
        if isinstance(operation, RunVendorSQL)
        for statement in operation.statements(vendor)
    )
