"""The operation that runs the SQL for the kind of database that is migrated."""

import re
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import partial
from typing import Any

from django.core.management.base import CommandError
from django.db import OperationalError
from django.db.migrations import RunSQL

from ..exceptions import UnsupportedDatabase
from ._lock_waits import (
    DEADLOCK,
    LOCK_NOT_AVAILABLE,
    LONG_WAIT,
    read_timeouts,
    sqlstate_of,
    waits_of_migration,
    with_brief_waits,
)

SQLByVendor = Mapping[str, Sequence[str]]

MAX_LOCK_WAIT = 600
"""Seconds after which a migration stops trying to get its locks."""

OWN_LOCK_LOOP = re.compile(r"LOOP\s+BEGIN\s+([^;]+);\s+EXIT;\s+EXCEPTION WHEN lock_not_available")
"""A loop in which a released migration repeats a statement without end, waiting 2 s each time."""

NEW_FUNCTION = re.compile(r"\A\s*CREATE FUNCTION")
"""The start of a statement that fails if its function has outlived the tables. That happens with
tools that drop only the tables before they migrate again, such as django-test-migrations."""

# Other roles' sessions show no start and no state, and a prepared transaction has no session.
LOCK_HOLDERS = """
    SELECT concat_ws(', ', coalesce('process ' || l.pid, 'a prepared transaction'),
                     nullif(a.application_name, ''), a.state,
                     'open for ' || date_trunc('second', clock_timestamp() - a.xact_start))
      FROM pg_locks AS l
      JOIN pg_class AS c ON c.oid = l.relation
      JOIN pg_database AS d ON d.oid = l.database
      LEFT JOIN pg_stat_activity AS a ON a.pid = l.pid
     WHERE l.granted AND l.pid IS DISTINCT FROM pg_backend_pid()
       AND d.datname = current_database() AND starts_with(c.relname, 'mqlite_')
     GROUP BY l.pid, a.application_name, a.state, a.xact_start
     ORDER BY a.xact_start
     LIMIT 3
"""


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
        connection = schema_editor.connection
        statements = _of_vendor(sqls, connection.vendor)
        if not statements:
            return
        if not schema_editor.collect_sql:
            statements = [NEW_FUNCTION.sub("CREATE OR REPLACE FUNCTION", sql) for sql in statements]
            run = partial(self._run_statements, schema_editor, with_locks_first(statements))
            change_schema(connection, run)
            return
        if connection.vendor == "postgresql":  # the output of sqlmigrate cannot try again
            schema_editor.execute(f"SET LOCAL lock_timeout = '{LONG_WAIT:g}s'")
        self._run_statements(schema_editor, statements)

    def _run_statements(self, schema_editor: Any, statements: Sequence[str]) -> None:
        for statement in statements:
            with altering_sqlite_table(schema_editor.connection, statement):
                super()._run_sql(schema_editor, [statement])  # type: ignore[misc]


def with_locks_first(statements: Sequence[str]) -> list[str]:
    """Precede each OWN_LOCK_LOOP with its statement, so that the loop finds its lock held."""
    return [text for sql in statements for text in (*OWN_LOCK_LOOP.findall(sql), sql)]


def change_schema(connection: Any, change: Callable[[], object]) -> None:
    """Call `change`; on PostgreSQL, repeat it until it gets its locks. Raises CommandError.

    A failed attempt releases only its own locks, so a migration must have just one such change.
    """
    if connection.vendor != "postgresql":
        change()
        return
    retried = (LOCK_NOT_AVAILABLE, DEADLOCK)
    waits = waits_of_migration(read_timeouts(connection))
    report = partial(_report_wait, connection)
    try:
        with_brief_waits(
            connection, change, waits=waits, limit=MAX_LOCK_WAIT, on_wait=report, retried=retried
        )
    except OperationalError as error:
        if sqlstate_of(error) not in retried:
            raise
        raise CommandError(
            f"A migration of django-mqlite could not lock its tables within {MAX_LOCK_WAIT} s, and "
            "has changed nothing. End the transactions that use them, and run `migrate` again."
        ) from error


def _report_wait(connection: Any) -> None:
    with connection.cursor() as cursor:
        cursor.execute("SELECT pg_stat_clear_snapshot()")  # a transaction caches the sessions
        cursor.execute(LOCK_HOLDERS)
        holders = "".join(f"    {holder}\n" for (holder,) in cursor.fetchall())
    sys.stderr.write(
        f"\n  Waiting up to {MAX_LOCK_WAIT} s for transactions that use the queue's tables:\n"
        + holders
    )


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
