"""Rows of other tables that refer to messages by foreign keys."""

from abc import abstractmethod
from collections.abc import Collection
from typing import Protocol

from ..base.statement import Statement
from ..base.subject import Subject


class References(Subject, Protocol):
    REFERRING_COLUMNS: Statement

    def referring_columns(self) -> list[tuple[str, str]]:
        """Return the table and the column of each foreign key that can prevent a deletion."""
        return [(table, column) for table, column in self.REFERRING_COLUMNS.all(self.connection)]

    @abstractmethod
    def referenced_by(self, table: str, column: str, ids: Collection[int]) -> set[int]:
        """Return the ids that are in the column. The names must be quoted."""
