"""Compare the database's tables with those that this release expects."""

from collections.abc import Iterator
from functools import cache
from importlib import import_module
from pkgutil import iter_modules

from django.db.backends.base.base import BaseDatabaseWrapper

from . import migrations
from .exceptions import MigrationRequired, SchemaVersionMismatch
from .store import for_connection
from .store.rows import Fact
from .store.rules import SCHEMA

_known: set[tuple[str, str]] = set()

migrating: set[str] = set()
"""The aliases of the databases that `migrate` is changing in this process."""


def check_schema(connection: BaseDatabaseWrapper) -> None:
    """Raise MigrationRequired if the tables are too old, SchemaVersionMismatch if too new.

    Tables that pass are not checked again. Additions of a later release are accepted.
    """
    file = (connection.alias, str(connection.settings_dict["NAME"]))
    if file in _known:
        return
    store = for_connection(connection)
    if connection.alias in migrating:
        _create_functions_early(connection)
    check_migrated(connection)
    file_schema = store.schema.schema_token()
    if file_schema is not None and int(file_schema) > int(SCHEMA):
        raise SchemaVersionMismatch(file_schema, SCHEMA)
    _known.add(file)


def _create_functions_early(connection: BaseDatabaseWrapper) -> None:
    """Let a project's migration use the queue even if it runs before the queue's migrations."""
    if connection.vendor == "postgresql" and needs_migration(connection):
        from .migrations import _0003_postgresql, _0005_postgresql  # noqa: PLC0415

        with connection.cursor() as cursor:
            for function in (*_0003_postgresql.FUNCTIONS, *_0005_postgresql.FUNCTIONS):
                cursor.execute(function)


def needs_migration(connection: BaseDatabaseWrapper) -> bool:
    """Return whether this code can use the tables only after `migrate` has upgraded them."""
    from .migrations._0002_format_1 import is_format_1  # noqa: PLC0415

    if connection.vendor != "postgresql":
        return is_format_1(connection)
    from .store.postgresql.schema import lacks_functions  # noqa: PLC0415

    connection.ensure_connection()
    with connection.wrap_database_errors:
        return lacks_functions(connection)


def check_migrated(connection: BaseDatabaseWrapper) -> None:
    """Raise MigrationRequired if `migrate` has to upgrade the tables first."""
    if needs_migration(connection):
        raise MigrationRequired(connection.alias)


def schema_differences(connection: BaseDatabaseWrapper) -> list[str]:
    """Return descriptions of the schema parts that its migrations create but the database lacks.

    Additions of a newer release are ignored. A database without these tables has no differences,
    because `migrate` has not run yet. One without recorded migrations is compared with all.
    """
    from django.db.migrations.recorder import MigrationRecorder  # noqa: PLC0415

    connection.ensure_connection()
    store = for_connection(connection)
    with connection.wrap_database_errors:
        shape = store.schema.shape()
    if not shape:
        return []
    recorded = MigrationRecorder(connection).applied_migrations()
    applied = tuple(name for name in _migration_names() if ("django_mqlite", name) in recorded)
    statements = _statements(connection.vendor, applied or tuple(_migration_names()))
    expected = store.schema.expected_shape(connection.Database, statements)  # type: ignore[attr-defined]
    objects = {fact.object for fact in shape}
    differences = (_difference(fact, objects) for fact in sorted(expected - shape))
    return list(dict.fromkeys(differences))


def _difference(fact: Fact, objects: set[str]) -> str:
    if fact.object not in objects:
        return f"{fact.object} is missing"
    if fact.object.startswith("table "):
        return f"{fact.object} lacks {fact.text}"
    return f"{fact.object} differs from its original definition"


def _migration_names() -> Iterator[str]:
    names = (module.name for module in iter_modules(migrations.__path__))
    return (name for name in names if not name.startswith("_"))


@cache
def _statements(vendor: str, names: tuple[str, ...]) -> tuple[str, ...]:
    """Return the statements with which these migrations create the schema."""
    from .migrations._vendor_sql import RunVendorSQL  # noqa: PLC0415

    loaded = (import_module(f"{migrations.__name__}.{name}").Migration for name in names)
    return tuple(
        statement
        for migration in loaded
        for operation in migration.operations
        if isinstance(operation, RunVendorSQL)
        for statement in operation.statements(vendor)
    )
