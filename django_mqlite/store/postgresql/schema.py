"""The schema of the tables as facts: columns with their types, valid indexes, enabled triggers.

PostgreSQL changes the text of a definition when it stores it, and each release in its own way, so
definitions are not compared.
"""

import re
from collections.abc import Iterator
from types import ModuleType

from ..base.postgresql import PostgreSQL
from ..base.rows import Fact
from ..common import schema as common

OBJECTS = r"""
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
                WHERE attrelid = to_regclass('mqlite_messages') AND attname = 'debounce_until')
"""


class Schema(PostgreSQL, common.Schema):
    def is_outdated(self) -> bool:
        return bool(self.connection.connection.execute(IS_OUTDATED).fetchall()[0][0])

    def shape(self) -> frozenset[Fact]:
        return frozenset(map(Fact._make, self.connection.connection.execute(OBJECTS).fetchall()))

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
