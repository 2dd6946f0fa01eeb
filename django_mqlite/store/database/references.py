"""Rows of other tables that refer to messages by foreign keys."""

import json
from abc import abstractmethod
from collections.abc import Collection
from typing import Protocol

from ..base.postgresql import PostgreSQL
from ..base.sqlite import SQLite
from ..base.statement import Statement
from ..base.subject import Subject


def _quoted(name: str) -> str:
    return '"' + name.replace('"', '""').replace("%", "%%") + '"'


class References(Subject, Protocol):
    REFERRING_COLUMNS: Statement

    def referring_columns(self) -> list[tuple[str, str]]:
        """Return the table and the column of each foreign key that can prevent a deletion.

        On PostgreSQL, the table is valid SQL, with its schema if the search path lacks that.
        """
        return [(table, column) for table, column in self.REFERRING_COLUMNS.all(self.connection)]

    @abstractmethod
    def referenced_by(self, table: str, column: str, ids: Collection[int]) -> set[int]:
        """Return the ids that are in a column of referring_columns()."""


class SQLiteReferences(SQLite, References):
    # Foreign keys with ON DELETE CASCADE, SET NULL or SET DEFAULT do not prevent a deletion. The
    # keys are read from the schema, because not every table has a model.
    REFERRING_COLUMNS = Statement("""
        SELECT t.name, f."from"
          FROM sqlite_master AS t, pragma_foreign_key_list(t.name) AS f
         WHERE t.type = 'table' AND lower(f."table") = 'mqlite_messages'
           AND f.on_delete IN ('NO ACTION', 'RESTRICT')
    """)

    def referenced_by(self, table: str, column: str, ids: Collection[int]) -> set[int]:
        with self.connection.cursor() as cursor:
            cursor.execute(
                "SELECT value FROM json_each(%s)"
                f" WHERE value IN (SELECT {_quoted(column)} FROM {_quoted(table)})",
                [json.dumps(list(ids))],
            )
            return {id for (id,) in cursor.fetchall()}


class PostgreSQLReferences(PostgreSQL, References):
    # Foreign keys with ON DELETE CASCADE, SET NULL or SET DEFAULT do not prevent a deletion. The
    # keys are read from the schema, because not every table has a model.
    REFERRING_COLUMNS = Statement("""
        SELECT f.conrelid::regclass::text, a.attname
          FROM pg_constraint AS f
          JOIN pg_attribute AS a ON a.attrelid = f.conrelid AND a.attnum = f.conkey[1]
         WHERE f.contype = 'f' AND f.confrelid = to_regclass('mqlite_messages')
           AND f.confdeltype IN ('a', 'r')
         ORDER BY 1, 2
    """)

    def referenced_by(self, table: str, column: str, ids: Collection[int]) -> set[int]:
        with self.connection.cursor() as cursor:
            cursor.execute(
                "SELECT id FROM unnest(%s::bigint[]) AS listed (id)"
                f" WHERE id IN (SELECT {_quoted(column)} FROM {table.replace('%', '%%')})",
                [list(ids)],
            )
            return {id for (id,) in cursor.fetchall()}
