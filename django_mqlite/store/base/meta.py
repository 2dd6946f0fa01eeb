"""Single rows of mqlite_meta, a table of JSON texts by key."""

from typing import Protocol

from .statement import Statement
from .subject import Subject


class MetaRows(Subject, Protocol):
    """The base of the subjects that keep their records in that table."""

    READ: Statement = Statement("SELECT value FROM mqlite_meta WHERE key = %(key)s")

    def _read(self, key: str) -> str | None:
        return self.READ.text(self.connection, key=key)

    WRITE: Statement = Statement("""
        INSERT INTO mqlite_meta (key, value, updated_at) VALUES (%(key)s, %(value)s, %(now)s)
        ON CONFLICT (key) DO UPDATE SET value = excluded.value, updated_at = excluded.updated_at
    """)

    def _write(self, key: str, value: str, *, now: int) -> None:
        self.WRITE.run(self.connection, key=key, value=value, now=now)

    TAKE: Statement = Statement("""
        DELETE FROM mqlite_meta WHERE key = %(key)s RETURNING value, updated_at
    """)

    def _take(self, key: str) -> tuple[str, int] | None:
        """Delete the row; return its value and the time of its last write, or None without one."""
        return self.TAKE.one(self.connection, key=key)
