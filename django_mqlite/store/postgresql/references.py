"""Rows of other tables that refer to messages by foreign keys."""

from collections.abc import Collection

from ..base.postgresql import PostgreSQL
from ..base.statement import Statement
from ..common import references as common


class References(PostgreSQL, common.References):
    # Foreign keys with ON DELETE CASCADE, SET NULL or SET DEFAULT do not prevent a deletion. The
    # keys are read from the schema, because not every table has a model.
    REFERRING_COLUMNS = Statement("""
        SELECT c.relname, a.attname
          FROM pg_constraint AS f
          JOIN pg_class AS c ON c.oid = f.conrelid
          JOIN pg_attribute AS a ON a.attrelid = f.conrelid AND a.attnum = f.conkey[1]
         WHERE f.contype = 'f' AND f.confrelid = to_regclass('mqlite_messages')
           AND f.confdeltype IN ('a', 'r')
         ORDER BY c.relname, a.attname
    """)

    def referenced_by(self, table: str, column: str, ids: Collection[int]) -> set[int]:
        with self.connection.cursor() as cursor:
            cursor.execute(
                "SELECT id FROM unnest(%s::bigint[]) AS listed (id)"
                f" WHERE id IN (SELECT {column} FROM {table})",
                [list(ids)],
            )
            return {id for (id,) in cursor.fetchall()}
