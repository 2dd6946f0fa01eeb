"""Cursors over results that have arrived whole."""

from collections.abc import Callable, Iterable, Iterator, Mapping
from itertools import islice
from typing import Any, Self

from .values import Json, Parameters, decode_rows

Row = tuple[Any, ...]


class Cursor:
    """A cursor of the DB-API with SQLite's placeholders."""

    arraysize = 1

    def __init__(self, run: Callable[[str, Parameters], Json]) -> None:
        self.description: list[Row] | None = None
        self.rowcount = -1
        self.lastrowid: int | None = None
        self._run = run
        self._rows: Iterator[Row] = iter(())

    def execute(self, sql: str, parameters: Parameters = ()) -> Self:
        self.close()
        result = self._run(sql, parameters)
        self.description = [(column["name"], *[None] * 6) for column in result["cols"]] or None
        self.rowcount = result["affected_row_count"]
        if (rowid := result.get("last_insert_rowid")) is not None:
            self.lastrowid = int(rowid)
        self._rows = iter(decode_rows(result))
        return self

    def executemany(self, sql: str, rows: Iterable[Parameters]) -> Self:
        self.rowcount = sum(self.execute(sql, row).rowcount for row in rows)
        return self

    def __iter__(self) -> Iterator[Row]:
        return self._rows

    def fetchone(self) -> Row | None:
        return next(self._rows, None)

    def fetchmany(self, size: int | None = None) -> list[Row]:
        return list(islice(self._rows, self.arraysize if size is None else size))

    def fetchall(self) -> list[Row]:
        return list(self._rows)

    def close(self) -> None:
        self._rows = iter(())


class DjangoCursor(Cursor):
    """A cursor with Django's placeholders, `%s` and `%(name)s`."""

    def execute(self, sql: str, parameters: Parameters | None = None) -> Self:
        if isinstance(parameters, Mapping):
            sql %= {name: f":{name}" for name in parameters}
        elif parameters is not None:
            sql = "%".join(part.replace("%s", "?") for part in sql.split("%%"))
        return super().execute(sql, parameters or ())
