"""SQL statements and their cursors."""

from collections.abc import Callable
from contextlib import AbstractContextManager
from dataclasses import dataclass
from typing import Any, ClassVar, Protocol, TypeVar

from .connection_state import state_of

R = TypeVar("R")


class Connection(Protocol):
    """The part of Django's database wrappers that the store uses."""

    vendor: str
    connection: Any
    """The connection of the driver."""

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


def with_any_text(connection: Connection, read: Callable[..., R], *arguments: object) -> R:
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
            cursor.execute(self.sql, params)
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
            return with_any_text(connection, self._fetch, cursor, params)

    def _fetch(self, cursor: Any, params: dict[str, object]) -> list[tuple[Any, ...]]:
        cursor.execute(self.sql, params)
        rows: list[tuple[Any, ...]] = cursor.fetchall()
        return rows


class Template(Statement):
    """A shared statement with words such as `$least`, which each database spells in its own way.

    `Dialect` replaces it with a Statement in each database's class, once, at import.
    """

    __slots__ = ()
