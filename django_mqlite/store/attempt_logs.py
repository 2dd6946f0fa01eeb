"""Read and replace the column `log` of messages whose rows the transaction has locked."""

from collections.abc import Iterable
from typing import Protocol

from .base.postgresql import PostgreSQL
from .base.sqlite import SQLite
from .base.statement import Statement, Template
from .base.subject import Subject


class AttemptLogs(Subject, Protocol):
    READ: Statement = Template("SELECT id, CAST(log AS text) FROM mqlite_messages WHERE id $in_ids")

    def read(self, ids: Iterable[int]) -> dict[int, str | None]:
        """Return the column of each message that exists."""
        return dict(self.READ.all(self.connection, ids=self.array(ids)))

    WRITE: Statement = Template("UPDATE mqlite_messages SET log = %(log)s$as_json WHERE id $in_ids")

    def write(self, ids: Iterable[int], log: str | None) -> None:
        self.WRITE.run(self.connection, ids=self.array(ids), log=log)


class SQLiteAttemptLogs(SQLite, AttemptLogs):
    pass


class PostgreSQLAttemptLogs(PostgreSQL, AttemptLogs):
    pass
