"""The operation that runs the SQL for the kind of database that is migrated."""

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any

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
        statements = _of_vendor(sqls, schema_editor.connection.vendor)
        if not schema_editor.collect_sql:
            statements = list(without_added_columns(schema_editor.connection, statements))
        super()._run_sql(schema_editor, statements)  # type: ignore[misc]


ADD_COLUMN = re.compile(r"ALTER TABLE (\w+) ADD COLUMN (\w+)")


def without_added_columns(connection: Any, statements: Iterable[str]) -> Iterator[str]:
    """Yield the statements except those that add an existing column on SQLite.

    A project's migration may have needed the column earlier, and SQLite has no IF NOT EXISTS.
    """
    for statement in statements:
        added = connection.vendor == "sqlite" and ADD_COLUMN.match(statement)
        if not (added and added[2] in sqlite_columns(connection, added[1])):
            yield statement


def sqlite_columns(connection: Any, table: str) -> set[str]:
    """Return the names of the table's columns; none if there is no such table."""
    connection.ensure_connection()
    with connection.wrap_database_errors:  # not Django's cursor: users count their queries
        return {row[1] for row in connection.connection.execute(f"PRAGMA table_info({table})")}


def _of_vendor(sql: SQLByVendor, vendor: str) -> Sequence[str]:
    if vendor not in sql:
        raise UnsupportedDatabase(vendor)
    return sql[vendor]
