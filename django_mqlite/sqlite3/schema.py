"""Keep the project's migrations from reading all messages.

Django ends each migration with a check of every foreign key in the file, under the write lock. The
keys of the messages and the steps can only break if the migration writes to them or their parents.
"""

import re
from collections.abc import Callable
from typing import Any, Self

from django.db.backends.sqlite3 import schema

# An enqueue does not match: it selects its queue's row, so its key is valid.
MAY_BREAK_KEYS = re.compile(
    r"""\b (?: INTO (?! \s+ mqlite_messages \b .* \b mqlite_queues \b )
             | UPDATE (?: \s+ OR \s+ \w+ )? | DELETE \s+ FROM | TABLE (?: \s+ IF \s+ EXISTS )? )
        \W+ (?: main \W+ )? mqlite_(?: queues | messages | steps ) \b""",
    re.IGNORECASE | re.DOTALL | re.VERBOSE,
)

OTHER_BROKEN_TABLES = """
    SELECT name FROM sqlite_master AS t
     WHERE CASE WHEN type = 'table' AND name NOT IN ('mqlite_messages', 'mqlite_steps')
                THEN EXISTS (SELECT 1 FROM pragma_foreign_key_check(t.name)) END
"""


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
        if MAY_BREAK_KEYS.search(str(sql)):
            self.connection.has_intact_messages = False
        return execute(sql, *rest)
