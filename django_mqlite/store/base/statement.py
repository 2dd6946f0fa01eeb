"""SQL statements and their cursors."""

import re
from collections.abc import Callable
from contextlib import AbstractContextManager
from dataclasses import dataclass
from functools import lru_cache
from typing import Any, ClassVar, Protocol

from ...utils.foreign_code import is_own_wrapper
from .connection_state import state_of


class Connection(Protocol):
    """The part of Django's database wrappers that the store uses."""

    vendor: str
    connection: Any
    """The connection of the driver."""
    execute_wrappers: list[Any]

    def cursor(self) -> AbstractContextManager[Any]: ...


class NotUtf8(str):
    """Text from another program that is not UTF-8, decoded with replacement characters."""

    __slots__ = ()

    was_read: ClassVar[bool] = False
    """True once this process has read such text. Until then, no row needs to be searched for it."""


def decode_text(raw: bytes) -> str:
    """Return the text, with replacement characters where it is not UTF-8."""
    try:
        return raw.decode()
    except UnicodeDecodeError:
        NotUtf8.was_read = True
        return NotUtf8(raw.decode(errors="replace"))


def with_any_text[R](connection: Connection, read: Callable[..., R], *arguments: object) -> R:
    """Call `read` while SQLite's open connection uses decode_text(), and return its result.

    The project's own queries keep their speed and their errors, and its own text_factory is not
    replaced. PostgreSQL stores only valid text.
    """
    driver = connection.connection
    if getattr(driver, "text_factory", None) is not str:
        return read(*arguments)
    driver.text_factory = decode_text
    try:
        return read(*arguments)
    finally:
        driver.text_factory = str


@dataclass(frozen=True, slots=True)
class Statement:
    """A whole SQL statement; values are bound as `%(name)s`.

    Its methods own every cursor. An undrained `RETURNING` is a held write lock, so rows are fetched
    completely before the first is returned. They bypass Django's cursor if the engine or the
    connection's state offers `direct_execute`, which they do only while nothing observes it.
    The benchmark `cursor_bypass` shows what that saves on SQLite.
    """

    sql: str

    def all(self, connection: Connection, **params: object) -> list[tuple[Any, ...]]:
        """Execute the statement and return every row."""
        return self.rows(connection, params)

    def one(self, connection: Connection, **params: object) -> tuple[Any, ...] | None:
        """Execute the statement and return its first row, or None if there is none."""
        rows = self.rows(connection, params)
        return rows[0] if rows else None

    def value(self, connection: Connection, **params: object) -> Any:
        """Execute the statement and return the first column of its first row, or None."""
        rows = self.rows(connection, params)
        return rows[0][0] if rows else None

    def text(self, connection: Connection, **params: object) -> str | None:
        """Return value() of a statement whose first column is text."""
        text: str | None = self.value(connection, **params)
        return text

    def integer(self, connection: Connection, **params: object) -> int | None:
        """Return value() of a statement whose first column is an integer."""
        number: int | None = self.value(connection, **params)
        return number

    def run(self, connection: Connection, **params: object) -> int:
        """Execute the statement and return the number of rows it changed."""
        execute = getattr(connection, "direct_execute", None) or state_of(connection).direct_execute
        if execute:
            return int(execute(self.sql, params)[1])
        with connection.cursor() as cursor:
            cursor.execute(*self._arguments(connection, cursor, params))
            return int(cursor.rowcount)

    def submit(self, connection: Connection, **params: object) -> None:
        """Execute a write whose result is not needed. On libSQL, many of them share a request."""
        if execute := getattr(connection, "execute_later", None):
            execute(self.sql, params)
        else:
            self.run(connection, **params)

    def rows(self, connection: Connection, params: dict[str, object]) -> list[tuple[Any, ...]]:
        """Return the same as all(), for a caller that has the parameters as a dict."""
        rows: list[tuple[Any, ...]]
        execute = getattr(connection, "direct_execute", None) or state_of(connection).direct_execute
        if execute:
            rows, _ = with_any_text(connection, execute, self.sql, params)
            return rows
        with connection.cursor() as cursor:
            return with_any_text(
                connection, _fetch, cursor, *self._arguments(connection, cursor, params)
            )

    def _arguments(
        self, connection: Connection, cursor: object, params: dict[str, object]
    ) -> tuple[str, Any]:
        """Return the SQL and its parameters: positional ones if the project has an execute wrapper.

        The ORM passes only those, so wrappers such as that of django-pgtrigger expect no others.
        With server-side binding, the names stay: PostgreSQL infers one type for all uses of a name.
        """
        if all(map(is_own_wrapper, connection.execute_wrappers)):
            return self.sql, params
        if connection.vendor == "postgresql" and not hasattr(cursor, "mogrify"):
            return self.sql, params  # only psycopg's cursors for client-side binding have mogrify()
        sql, names = _positional(self.sql)
        return sql, tuple(params[name] for name in names)


@lru_cache(maxsize=512)
def _positional(sql: str) -> tuple[str, list[str]]:
    """Return the SQL with `%s` for each `%(name)s`, and the names in their order."""
    parts = re.split(r"%\((\w+)\)s", sql)
    return "%s".join(parts[::2]), parts[1::2]


def _fetch(cursor: Any, sql: str, params: Any) -> list[tuple[Any, ...]]:
    cursor.execute(sql, params)
    rows: list[tuple[Any, ...]] = cursor.fetchall()
    return rows


class Template(Statement):
    """A shared statement with words such as `$least`, which each database spells in its own way.

    `Dialect` replaces it with a Statement in each database's class, once, at import.
    """

    __slots__ = ()
