"""Keep the project's migrations from reading all messages.

Django ends each migration with a check of every foreign key in the file, under the write lock. The
queues of the messages can be checked in their indexes instead. The key of a workflow's step can
only break if the migration writes to steps or changes messages.
"""

import re
from collections.abc import Callable
from typing import Any, Self

from django.db.backends.sqlite3 import schema

MAY_BREAK_KEYS = r"""
    \b (?: INTO (?! \s+ mqlite_messages \b )
         | UPDATE (?: \s+ OR \s+ \w+ )? | DELETE \s+ FROM | TABLE (?: \s+ IF \s+ EXISTS )? )
    \W+ (?: main \W+ )? mqlite_(?: queues | messages | steps ) \b
"""

OTHER_BROKEN_TABLES = """
    SELECT name FROM sqlite_master AS t
     WHERE CASE WHEN type = 'table' AND name NOT IN ('mqlite_messages', 'mqlite_steps')
                THEN EXISTS (SELECT 1 FROM pragma_foreign_key_check(t.name)) END
"""

STATES = ("active", "locked", "deferred", "scheduled", "completed", "dead_lettered")

# One seek for each queue in the index of each state.
MISSING_QUEUES = " UNION ALL ".join(
    f"""SELECT name FROM (
            WITH RECURSIVE used (name) AS (
                SELECT min(queue) FROM mqlite_messages WHERE state = '{state}'
                UNION ALL
                SELECT (SELECT min(queue) FROM mqlite_messages
                         WHERE state = '{state}' AND queue > name) FROM used WHERE name IS NOT NULL)
            SELECT name FROM used WHERE name IS NOT NULL EXCEPT SELECT name FROM mqlite_queues)"""  # noqa: S608
    for state in STATES
)


def broken_tables(connection: Any) -> list[str]:
    """Return the tables with a broken foreign key, without reading messages or steps."""
    with connection.cursor() as cursor:
        names = [name for (name,) in cursor.execute(OTHER_BROKEN_TABLES).fetchall()]
        has_messages = "mqlite_messages" in connection.introspection.table_names(cursor)
        if has_messages and cursor.execute(MISSING_QUEUES).fetchall():
            names.append("mqlite_messages")
    return names


class DatabaseSchemaEditor(schema.DatabaseSchemaEditor):
    """Django's schema editor, which also notes whether the queue's tables have changed."""

    connection: Any

    def __enter__(self) -> Self:
        super().__enter__()
        self.connection.has_intact_messages = True
        self.connection.execute_wrappers.insert(0, self._note_write)
        return self

    def __exit__(self, *error: object) -> None:
        try:
            super().__exit__(*error)  # type: ignore[arg-type]
        finally:
            self.connection.has_intact_messages = False
            self.connection.execute_wrappers.remove(self._note_write)

    def _note_write(self, execute: Callable[..., Any], sql: Any, *rest: Any) -> Any:
        if re.search(MAY_BREAK_KEYS, str(sql), re.IGNORECASE | re.VERBOSE):
            self.connection.has_intact_messages = False
        return execute(sql, *rest)
