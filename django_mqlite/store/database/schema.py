"""The schema number, and the schema of the tables as facts that can be compared."""

import re
from abc import abstractmethod
from collections.abc import Iterator
from contextlib import closing
from functools import cache
from types import ModuleType
from typing import Any, Protocol

from ...exceptions import MoveUnfinished
from ..base.postgresql import PostgreSQL
from ..base.rows import Fact
from ..base.rules import SCHEMA
from ..base.sqlite import SQLite
from ..base.statement import Statement
from ..base.subject import Subject


class Schema(Subject, Protocol):
    SCHEMA_TOKEN: Statement = Statement(
        "SELECT key, value FROM mqlite_meta WHERE key IN ('schema', 'move')"
    )

    def schema_token(self) -> str | None:
        """Return the stored schema number, or None if there is none. Raises MoveUnfinished."""
        values: dict[str, str] = dict(self.SCHEMA_TOKEN.all(self.connection))
        if "move" in values:
            raise MoveUnfinished
        return values.get("schema")

    WRITE_SCHEMA_TOKEN: Statement = Statement("""
        INSERT INTO mqlite_meta (key, value, updated_at) VALUES ('schema', %(schema)s, %(now)s)
        ON CONFLICT (key) DO NOTHING
    """)

    def write_schema_token(self, *, now: int) -> None:
        """Store the schema number in the database, unless it has one."""
        self.WRITE_SCHEMA_TOKEN.run(self.connection, schema=SCHEMA, now=now)

    @abstractmethod
    def is_outdated(self, column: str = "log") -> bool:
        """Return whether the messages exist but lack a column, by default the newest one.

        This uses the open connection of the driver, because users count their queries.
        """

    @abstractmethod
    def shape(self) -> frozenset[Fact]:
        """Return the facts of the queue's tables, indexes, triggers and functions.

        Unexpected facts are additions; a missing fact was changed or lost. The connection must be
        open, and errors are those of the driver.
        """

    @abstractmethod
    def expected_shape(self, driver: ModuleType, statements: tuple[str, ...]) -> frozenset[Fact]:
        """Return the facts that these statements create."""


SQLITE_OBJECTS = """
    SELECT type, name, tbl_name, sql FROM sqlite_master
     WHERE tbl_name LIKE 'mqlite\\_%' ESCAPE '\\' AND sql IS NOT NULL
"""

COLUMNS = """SELECT name, type, "notnull", dflt_value, pk FROM pragma_table_xinfo(?)"""

REFERENCES = """SELECT "from", "table", "to", on_delete FROM pragma_foreign_key_list(?)"""

UNIQUE = """
    SELECT group_concat(c.name, ', ')
      FROM pragma_index_list(?) AS i, pragma_index_info(i.name) AS c
     WHERE i.origin = 'u'
     GROUP BY i.name
"""

TOKEN = re.compile(
    r"--[^\n]*|/\*.*?\*/|'(?:[^']|'')*'|\"[^\"]*\"|`[^`]*`|\[[^\]]*\]|\w+|\S", re.DOTALL
)


class SQLiteSchema(SQLite, Schema):
    """The facts do not depend on the formatting of the tables' SQL."""

    def is_outdated(self, column: str = "log") -> bool:
        columns = self.connection.connection.execute(COLUMNS, ("mqlite_messages",)).fetchall()
        return bool(columns) and all(name != column for name, *_ in columns)

    def shape(self) -> frozenset[Fact]:
        return _shape_of(self.connection.connection)

    def expected_shape(self, driver: ModuleType, statements: tuple[str, ...]) -> frozenset[Fact]:
        return _shape_in_memory(driver, statements)


@cache
def _shape_in_memory(module: ModuleType, statements: tuple[str, ...]) -> frozenset[Fact]:
    with closing(module.connect(":memory:")) as driver:
        for statement in statements:
            driver.execute(statement)
        return _shape_of(driver)


def _shape_of(driver: Any) -> frozenset[Fact]:
    return frozenset(
        fact
        for kind, name, _table, sql in driver.execute(SQLITE_OBJECTS).fetchall()
        for fact in _facts(driver, kind, name, sql)
    )


def _facts(driver: Any, kind: str, name: str, sql: str) -> Iterator[Fact]:
    label = f"{kind} {name}"
    if kind != "table":
        yield Fact(label, " ".join(_tokens(sql)))
        return
    yield Fact(label, "exists")
    for column, type_, not_null, default, key in driver.execute(COLUMNS, (name,)).fetchall():
        words = [f"column {column} {type_.upper()}"]
        words += ["NOT NULL"] if not_null else []
        words += [f"DEFAULT {default}"] if default is not None else []
        words += [f"PRIMARY KEY part {key}"] if key else []
        yield Fact(label, " ".join(words))
    for column, table, target, on_delete in driver.execute(REFERENCES, (name,)).fetchall():
        yield Fact(label, f"{column} REFERENCES {table} ({target}) ON DELETE {on_delete}")
    for (columns,) in driver.execute(UNIQUE, (name,)).fetchall():
        yield Fact(label, f"UNIQUE ({columns})")
    yield from (Fact(label, text) for text in _facts_in_sql(sql))


def _facts_in_sql(sql: str) -> Iterator[str]:
    """Yield the facts that no pragma reports: CHECK constraints and the kind of the table."""
    tokens = _tokens(sql)
    for index, word in enumerate(tokens):
        if word == "check":
            yield f"CHECK {' '.join(_parenthesis(tokens[index + 1 :]))}"
        elif word in ("autoincrement", "strict", "without"):
            yield word.upper()


def _parenthesis(tokens: list[str]) -> Iterator[str]:
    """Yield the tokens up to the parenthesis that closes the first one."""
    depth = 0
    for token in tokens:
        yield token
        depth += {"(": 1, ")": -1}.get(token, 0)
        if depth == 0:
            return


def _tokens(sql: str) -> list[str]:
    """Return the tokens of a statement, without comments and without quotes around names."""
    return [
        token if token[0] == "'" else token.strip('"`[]').lower()
        for token in TOKEN.findall(sql)
        if token[:2] not in ("--", "/*")
    ]


POSTGRESQL_OBJECTS = r"""
    SELECT 'table ' || c.relname, 'exists'
      FROM pg_class AS c
     WHERE c.relkind = 'r' AND c.relname LIKE 'mqlite\_%' AND pg_table_is_visible(c.oid)
     UNION ALL
    SELECT 'table ' || c.relname,
           'column ' || a.attname || ' ' || upper(format_type(a.atttypid, a.atttypmod))
      FROM pg_class AS c
      JOIN pg_attribute AS a ON a.attrelid = c.oid
     WHERE c.relkind = 'r' AND c.relname LIKE 'mqlite\_%' AND pg_table_is_visible(c.oid)
       AND a.attnum > 0 AND NOT a.attisdropped
     UNION ALL
    SELECT 'index ' || c.relname,
           CASE WHEN i.indisvalid AND i.indisready THEN 'exists' ELSE 'is not valid' END
      FROM pg_index AS i
      JOIN pg_class AS c ON c.oid = i.indexrelid
     WHERE c.relname LIKE 'mqlite\_%' AND pg_table_is_visible(i.indrelid)
     UNION ALL
    SELECT 'trigger ' || t.tgname,
           CASE WHEN t.tgenabled IN ('O', 'A')
                  OR (t.tgname, t.tgenabled) = ('mqlite_follow_id', 'R')
                THEN 'exists' ELSE 'is disabled' END
      FROM pg_trigger AS t
     WHERE NOT t.tgisinternal AND t.tgname LIKE 'mqlite\_%' AND pg_table_is_visible(t.tgrelid)
     UNION ALL
    SELECT 'function ' || p.proname, 'exists'
      FROM pg_proc AS p
     WHERE p.proname LIKE 'mqlite\_%' AND pg_function_is_visible(p.oid)
"""

CREATED = re.compile(
    r"CREATE\s+(?:OR\s+REPLACE\s+)?(?:UNIQUE\s+)?(TABLE|INDEX|TRIGGER|FUNCTION)\s+"
    r"(?:IF NOT EXISTS )?(mqlite_\w+)"
)
COLUMN = re.compile(r"^ {4}([a-z]\w*)\s+([A-Z]+)", re.MULTILINE)
ADDED_COLUMN = re.compile(
    r"ALTER\s+TABLE\s+(mqlite_\w+)\s+ADD\s+COLUMN\s+(?:IF NOT EXISTS )?(\w+)\s+([A-Z]+)"
)


# A function would not tell, because it may be left over from tables that were dropped.
IS_OUTDATED = """
    SELECT to_regclass('mqlite_messages') IS NOT NULL AND NOT EXISTS (
               SELECT FROM pg_attribute
                WHERE attrelid = to_regclass('mqlite_messages') AND attname = %s)
"""


class PostgreSQLSchema(PostgreSQL, Schema):
    """The facts are columns with their types, valid indexes and enabled triggers.

    PostgreSQL changes the text of a definition when it stores it, and each release in its own way,
    so definitions are not compared.
    """

    def is_outdated(self, column: str = "log") -> bool:
        return bool(self.connection.connection.execute(IS_OUTDATED, (column,)).fetchall()[0][0])

    def shape(self) -> frozenset[Fact]:
        return frozenset(
            map(Fact._make, self.connection.connection.execute(POSTGRESQL_OBJECTS).fetchall())
        )

    def expected_shape(self, driver: ModuleType, statements: tuple[str, ...]) -> frozenset[Fact]:
        return frozenset(fact for statement in statements for fact in _created(statement))


def _created(statement: str) -> Iterator[Fact]:
    for kind, name in CREATED.findall(statement):
        yield Fact(f"{kind.lower()} {name}", "exists")
        if kind == "TABLE":
            for column, type_ in COLUMN.findall(statement):
                yield Fact(f"table {name}", f"column {column} {type_}")
    for table, column, type_ in ADDED_COLUMN.findall(statement):
        yield Fact(f"table {table}", f"column {column} {type_}")
