"""The database wrapper: Django's for SQLite, on connections to a server."""

import math
from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager, suppress
from functools import cache
from typing import Any, NoReturn

from django.core.exceptions import ImproperlyConfigured
from django.core.management import CommandError
from django.db import NotSupportedError
from django.db.backends.base.client import BaseDatabaseClient
from django.db.backends.base.creation import BaseDatabaseCreation
from django.db.backends.sqlite3 import base, features, operations
from django.utils.asyncio import async_unsafe

from ..utils.engines import Engine
from ..utils.introspection import DatabaseIntrospection
from .connection import Connection, DjangoCursor
from .server import TOKEN, LibsqlServer, http_address
from .values import lacks_function

MARKER = "django_test_database"
"""A table that shows that the tests own the database. Two addresses may name the same one."""

TIMEOUT = 30.0
"""The default for the seconds that a request waits for the server, and for its write lock."""

NAMESAKES = frozenset({
    "LPAD", "RPAD", "REPEAT", "REVERSE", "MD5", "SHA1", "SHA256", "SHA384", "SHA512",
    "STDDEV_POP", "STDDEV_SAMP", "VAR_POP", "VAR_SAMP",
})  # fmt: skip
"""The server has functions of these names that are not Django's. Its MD5() returns bytes."""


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


@cache
def _shared_server(address: str, alias: str) -> LibsqlServer:
    """Return one server for each alias, because aliases may have different tokens."""
    return LibsqlServer(address)


class DatabaseFeatures(features.DatabaseFeatures):
    can_clone_databases = False
    supports_json_field = True  # Django's test would take the write lock
    test_db_allows_multiple_connections = True


class DatabaseOperations(operations.DatabaseOperations):
    def check_expression_support(self, expression: Any) -> None:
        if (name := getattr(expression, "function", None)) in NAMESAKES:
            raise NotSupportedError(lacks_function(name))
        super().check_expression_support(expression)

    def last_executed_query(self, cursor: Any, sql: Any, params: Any) -> str:
        """Describe the query without the request in which SQLite would quote its parameters."""
        quote = self.connection.schema_editor().quote_value
        with suppress(LookupError, TypeError, ValueError):  # the query itself reports these
            if isinstance(params, Mapping):
                sql %= {name: quote(value) for name, value in params.items()}
            elif params:
                sql %= tuple(map(quote, params))
        return str(sql)


class DatabaseClient(BaseDatabaseClient):
    def runshell(self, parameters: object) -> NoReturn:
        raise CommandError("dbshell needs a file. For a libSQL server, use `turso db shell URL`.")


class DatabaseWrapper(base.DatabaseWrapper):
    """A database on a Turso or libSQL server. Connecting sends no request."""

    display_name = "libSQL"
    mqlite_engine = Engine(
        "libsql",
        uses_http=True,
        has_short_transactions=True,  # five seconds
        query_cost=10,
        # The server refuses rows above 5,000,000 bytes, and leases and errors need room too.
        max_message_bytes=4_000_000,
        # Far below the server's limit for a value, because properties grow when they are escaped.
        max_statement_bytes=1024 * 1024,
    )
    transaction_mode = "IMMEDIATE"
    max_timeout = math.inf

    client_class = DatabaseClient  # type: ignore[assignment]
    creation_class = DatabaseCreation  # type: ignore[assignment]
    features_class = DatabaseFeatures
    introspection_class = DatabaseIntrospection
    ops_class = DatabaseOperations

    def get_connection_params(self) -> dict[str, Any]:
        # Error pages show local variables, so none holds the token or an unchecked NAME.
        if (address := http_address(self.settings_dict["NAME"])) is None:
            self._refuse(
                "NAME",
                "must be a libsql://, https:// or http:// address without a user or a query; "
                "the token belongs in PASSWORD",
            )
        if unknown := sorted(self.settings_dict["OPTIONS"].keys() - {"timeout"}):
            self._refuse("OPTIONS", f"has {unknown[0]!r}, but libSQL's only option is 'timeout'")
        timeout = self.settings_dict["OPTIONS"].get("timeout", TIMEOUT)
        if type(timeout) not in (int, float) or not 0 < timeout <= 86_400:
            self._refuse("OPTIONS", "needs a 'timeout' above 0 and of at most 86,400 seconds")
        server = _shared_server(address, self.alias)
        self._update_token(server)
        return {"server": server, "timeout": min(timeout, self.max_timeout)}

    def _update_token(self, server: LibsqlServer) -> None:
        """Follow PASSWORD, because every request needs a token that has not expired."""
        if server.token != self._token:
            if not TOKEN.fullmatch(self._token):
                self._refuse("PASSWORD", "must be a token of ASCII characters without spaces")
            server.token = self._token

    @property
    def _token(self) -> str:
        return str(self.settings_dict["PASSWORD"] or "").strip()

    def _refuse(self, key: str, problem: str) -> NoReturn:
        raise ImproperlyConfigured(f"settings.DATABASES[{self.alias!r}][{key!r}] {problem}.")

    def limit_timeout(self, seconds: float) -> None:
        """Cap the timeout of this connection and of those that replace it."""
        self.max_timeout = seconds
        if self.connection is not None:
            self.connection.timeout = self.get_connection_params()["timeout"]

    @async_unsafe
    def get_new_connection(self, conn_params: dict[str, Any]) -> Any:
        return Connection(**conn_params)

    def create_cursor(self, name: str | None = None) -> Any:
        self._update_token(self.connection.server)
        return DjangoCursor(self.connection.run)

    def execute_later(self, sql: str, params: dict[str, object]) -> None:
        """Run a write of the store without a request of its own, if a transaction is open."""
        self.ensure_connection()
        self.validate_no_broken_transaction()
        with self.wrap_database_errors:
            DjangoCursor(self.connection.postpone).execute(sql, params)

    def is_in_memory_db(self) -> bool:
        return False
