"""The database wrapper: Django's for SQLite, on connections to a server."""

import math
from collections.abc import Mapping
from contextlib import suppress
from functools import cache
from typing import Any, NoReturn

from django.core.exceptions import ImproperlyConfigured
from django.core.management import CommandError
from django.db import NotSupportedError
from django.db.backends.base.client import BaseDatabaseClient
from django.db.backends.sqlite3 import base, features, operations
from django.utils.asyncio import async_unsafe

from ..utils.engines import Engine
from ..utils.introspection import DatabaseIntrospection
from .connection import Connection
from .creation import DatabaseCreation
from .cursor import DjangoCursor
from .server import TOKEN, LibsqlServer, http_address
from .values import lacks_function

TIMEOUT = 30.0
"""The default for the seconds that a request waits for the server, and for its write lock."""

NAMESAKES = frozenset({
    "LPAD", "RPAD", "REPEAT", "REVERSE", "MD5", "SHA1", "SHA256", "SHA384", "SHA512",
    "STDDEV_POP", "STDDEV_SAMP", "VAR_POP", "VAR_SAMP",
})  # fmt: skip
"""The server has functions of these names that are not Django's. Its MD5() returns bytes."""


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
