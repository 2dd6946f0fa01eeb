"""The operation that runs the SQL for the kind of database that is migrated."""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Any

from django.db import OperationalError
from django.db.migrations import RunSQL

from ..exceptions import UnsupportedDatabase

SQLByVendor = Mapping[str, Sequence[str]]


class RunVendorSQL(RunSQL):
    """RunSQL with a list of statements for each vendor of a connection."""

    sql: Any
    reverse_sql: Any

    def __init__(
        self, *, sql: SQLByVendor, reverse_sql: SQLByVendor, state_operations: Any = None
    ) -> None:
        super().__init__(sql, reverse_sql, state_operations)  # type: ignore[arg-type]

    def statements(self, vendor: str) -> Sequence[str]:
        """Return the statements that create the objects; raise UnsupportedDatabase."""
        return _of_vendor(self.sql, vendor)

    def _run_sql(self, schema_editor: Any, sqls: Any) -> None:
        for statement in _of_vendor(sqls, schema_editor.connection.vendor):
            with altering_sqlite_table(schema_editor.connection, statement):
                super()._run_sql(schema_editor, [statement])  # type: ignore[misc]


@contextmanager
def altering_sqlite_table(connection: Any, statement: str) -> Iterator[None]:
    """Let ALTER TABLE on SQLite be repeated, and accept rows that another program has damaged.

    SQLite has no IF NOT EXISTS for columns. Reading the columns first is no alternative, because a
    DEFERRED transaction waits for the write lock only if it has not read yet.
    """
    if connection.vendor != "sqlite" or not statement.startswith("ALTER TABLE"):
        yield
        return
    with connection.cursor() as cursor:
        cursor.execute("PRAGMA ignore_check_constraints = ON")  # ADD COLUMN checks every row
        try:
            yield
        except OperationalError as error:
            if not str(error).startswith(("duplicate column name", "no such column")):
                raise
        finally:
            cursor.execute("PRAGMA ignore_check_constraints = OFF")


def _of_vendor(sql: SQLByVendor, vendor: str) -> Sequence[str]:
    if vendor not in sql:
        raise UnsupportedDatabase(vendor)
    return sql[vendor]


class RunBesideQueue(RunVendorSQL):
    """Run in the database of the queue, even if the project's routers know only the core."""

    def database_forwards(self, app_label: str, *args: Any, **options: Any) -> None:
        super().database_forwards("django_mqlite", *args, **options)

    def database_backwards(self, app_label: str, *args: Any, **options: Any) -> None:
        super().database_backwards("django_mqlite", *args, **options)
