"""The schema number, and the schema of the tables as facts that can be compared."""

from abc import abstractmethod
from types import ModuleType
from typing import Protocol

from ...exceptions import MoveUnfinished
from ..base.rows import Fact
from ..base.rules import SCHEMA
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
    def is_outdated(self) -> bool:
        """Return whether the tables exist but lack the additions of migration 0007.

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
