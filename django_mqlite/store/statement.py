"""SQL statements and their cursors."""

from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass
from typing import Any, Protocol


class Connection(Protocol):
    """The part of Django's database wrappers that the store uses."""

    def cursor(self) -> AbstractContextManager[Any]: ...


class NotUtf8(str):
    """Text from another program that is not UTF-8, decoded with replacement characters."""

    __slots__ = ()


def decode_text(raw: bytes) -> str:
    """Return the text, with replacement characters where it is not UTF-8."""
    try:
        return raw.decode()
    except UnicodeDecodeError:
        return NotUtf8(raw.decode(errors="replace"))


def is_not_utf8(error: BaseException) -> bool:
    """Return whether the error means that the driver could not decode text."""
    return str(error).startswith("Could not decode to UTF-8")


@contextmanager
def reading_any_text(connection: Any) -> Iterator[None]:
    """Decode with decode_text() inside the block; slower, so use it only if the driver failed."""
    driver = connection.connection
    factory = driver.text_factory
    driver.text_factory = decode_text
    try:
        yield
    finally:
        driver.text_factory = factory


def is_reading_any_text(connection: Any) -> bool:
    """Return whether reading_any_text() is in effect; never on PostgreSQL, which checks text."""
    return getattr(connection.connection, "text_factory", None) is decode_text


@dataclass(frozen=True, slots=True)
class Statement:
    """A whole SQL statement; values are bound as `%(name)s`.

    Its methods own every cursor. An undrained `RETURNING` is a held write lock, so rows are fetched
    completely before the first is returned. On the package's own engine, they bypass Django's
    cursor while nothing observes it.

    Statements that find rows by id use CROSS JOIN and NOT INDEXED: with outdated statistics, the
    planner would otherwise walk a partial index for each id.
    """

    sql: str

    def all(self, connection: Connection, **params: Any) -> list[tuple[Any, ...]]:
        """Execute the statement and return every row.

        Text that is not UTF-8 is read again by decode_text(). A statement that writes raises the
        error instead, and its verb is repeated.
        """
        return self._rows(connection, params)

    def _rows(self, connection: Connection, params: dict[str, Any]) -> list[tuple[Any, ...]]:
        try:
            return self._all(connection, params)
        except Exception as error:
            if "RETURNING" in self.sql or not is_not_utf8(error):
                raise
        with reading_any_text(connection):
            return self._all(connection, params)

    def _all(self, connection: Any, params: dict[str, Any]) -> list[tuple[Any, ...]]:
        rows: list[tuple[Any, ...]]
        if getattr(connection, "is_unobserved", False):
            rows, _ = connection.execute_directly(self.sql, params)
            return rows
        with connection.cursor() as cursor:
            cursor.execute(self.sql, params)
            rows = cursor.fetchall()
        return rows

    def one(self, connection: Connection, **params: Any) -> tuple[Any, ...] | None:
        """Execute the statement and return its first row, or None if there is none."""
        rows = self._rows(connection, params)
        return rows[0] if rows else None

    def value(self, connection: Connection, **params: Any) -> Any:
        """Execute the statement and return the first column of its first row, or None."""
        row = self.one(connection, **params)
        return row[0] if row else None

    def run(self, connection: Any, **params: Any) -> int:
        """Execute the statement and return the number of rows it changed."""
        count: int
        if getattr(connection, "is_unobserved", False):
            _, count = connection.execute_directly(self.sql, params)
            return count
        with connection.cursor() as cursor:
            cursor.execute(self.sql, params)
            count = cursor.rowcount
        return count
