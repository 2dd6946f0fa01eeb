"""The test database: a second database on a server, because a client cannot create one."""

from collections.abc import Iterator
from contextlib import closing, contextmanager
from typing import Any

from django.core.exceptions import ImproperlyConfigured
from django.db.backends.base.creation import BaseDatabaseCreation

from .server import http_address

MARKER = "django_test_database"
"""A table that shows that the tests own the database. Two addresses may name the same one."""


class DatabaseCreation(BaseDatabaseCreation):
    def _get_test_db_name(self) -> str:
        name = self.connection.settings_dict["TEST"]["NAME"]
        if http_address(name) is None:
            raise ImproperlyConfigured(
                f"Tests cannot create a libSQL database for {self.connection.alias!r}. Use the "
                "ENGINE 'django_mqlite.sqlite3' in tests, or set TEST['NAME'] to the address of "
                "an empty database."
            )
        return str(name)

    def _create_test_db(self, verbosity: int, autoclobber: bool, keepdb: bool = False) -> str:
        with self._test_database() as (cursor, tables):
            if tables and MARKER not in tables:
                raise ImproperlyConfigured(
                    f"The database at {self._get_test_db_name()} has tables that no test run has "
                    "created. Set TEST['NAME'] to the address of an empty database."
                )
            if not keepdb:
                self._drop(cursor, tables)
            cursor.execute(f"CREATE TABLE IF NOT EXISTS {MARKER} (id INTEGER)")
        return self._get_test_db_name()

    def _destroy_test_db(self, test_database_name: str, verbosity: int) -> None:
        with self._test_database() as (cursor, tables):
            self._drop(cursor, tables)

    @contextmanager
    def _test_database(self) -> Iterator[tuple[Any, dict[str, str]]]:
        connection = self.connection.copy()
        connection.settings_dict["NAME"] = self._get_test_db_name()
        with closing(connection), connection.cursor() as cursor:
            tables = connection.introspection.get_table_list(cursor)
            yield cursor, {table.name: "VIEW" if table.type == "v" else "TABLE" for table in tables}

    def _drop(self, cursor: Any, tables: dict[str, str]) -> None:
        cursor.execute("PRAGMA foreign_keys = OFF")
        for name in sorted(tables, key=MARKER.__eq__):
            cursor.execute(f"DROP {tables[name]} IF EXISTS {self.connection.ops.quote_name(name)}")
