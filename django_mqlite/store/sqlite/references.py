"""Rows of other tables that refer to messages by foreign keys."""

import json
from collections.abc import Collection

from ..base.sqlite import SQLite
from ..base.statement import Statement
from ..common import references as common


class References(SQLite, common.References):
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
                f"SELECT value FROM json_each(%s) WHERE value IN (SELECT {column} FROM {table})",
                [json.dumps(list(ids))],
            )
            return {id for (id,) in cursor.fetchall()}
