"""List and search messages without changing them."""

from abc import abstractmethod
from collections.abc import Sequence
from typing import Protocol

from ....store.base.rows import MessageRow
from ....store.base.statement import Statement
from .lists import Lists


class Find(Lists, Protocol):
    FIRST_ID_SINCE: Statement
    ENVELOPES: Statement
    BROWSE_SIZES: Statement
    MESSAGES_BY_ID: Statement

    def first_id_since(self, at: int) -> int:
        """Return the lowest id of the messages that were enqueued at or after this time."""
        return int(self.FIRST_ID_SINCE.value(self.connection, at=at))

    @abstractmethod
    def containing(self, ids: Sequence[int], text: str) -> set[int]:
        """Return those of the messages whose body or errors contain the text, case-sensitive."""

    def envelopes(self, ids: Sequence[int]) -> dict[int, bytes]:
        """Return the first line of each mail among these messages, by id."""
        rows = self.ENVELOPES.all(self.connection, ids=self.array(ids))
        return {id: bytes(envelope or b"") for id, envelope in rows}

    def browse(
        self, queue: str, *, from_id: int, state: str | None, limit: int, max_bytes: int
    ) -> list[MessageRow]:
        """Return messages of the queue with ids from `from_id`, sorted by id.

        The message that brings the bodies over `max_bytes` is the last one.
        """
        sizes = self.BROWSE_SIZES.all(
            self.connection, queue=queue, from_id=from_id, state=state, limit=limit
        )
        ids: list[int] = []
        total = 0
        for id, size in sizes:
            if total > max_bytes:
                break
            ids.append(id)
            total += size
        rows = self.MESSAGES_BY_ID.all(self.connection, queue=queue, ids=self.array(ids))
        return sorted(map(MessageRow._make, rows))

    @abstractmethod
    def arrivals(self, queue: str | None, *, after: int, limit: int) -> list[MessageRow]:
        """Return the first messages with an id above `after`, of one queue or of all."""
