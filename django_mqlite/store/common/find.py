"""List and peek at messages without changing them."""

from abc import abstractmethod
from collections.abc import Sequence
from typing import Protocol

from ...message import TASK
from ..rows import Criteria, MessageRow, Position
from ..statement import Statement
from .lists import Lists
from .subject import Subject


class Find(Subject, Protocol):
    IDS_BY_STATE: Statement
    DEAD_LETTER_IDS: Statement
    RETRYING_IDS: Statement
    BLOCKED_IDS: Statement
    NEWEST_IDS: Statement
    GROUP_IDS: Statement
    IDENTIFIER_IDS: Statement
    SUBJECT_IDS: Statement
    FIRST_ID_SINCE: Statement
    TOTAL_BYTES: Statement
    PEEK: Statement
    PEEK_DEAD_LETTERS: Statement
    BROWSE_SIZES: Statement
    MESSAGES_BY_ID: Statement
    NEWEST_TASK: Statement

    def first_id_since(self, at: int) -> int:
        """Return the lowest id of the messages that were enqueued at or after this time."""
        return int(self.FIRST_ID_SINCE.value(self.connection, at=at))

    @abstractmethod
    def containing(self, ids: Sequence[int], text: str) -> set[int]:
        """Return those of the messages whose body or errors contain the text, case-sensitive."""

    def total_bytes(self, ids: Sequence[int]) -> int:
        """Return the number of bytes of the bodies of these messages."""
        return int(self.TOTAL_BYTES.value(self.connection, ids=self.array(ids)))

    def peek(self, queue: str, *, limit: int) -> list[MessageRow]:
        """Return the next messages in claim order, without a lease or a delivery."""
        return [
            MessageRow._make(row)
            for row in self.PEEK.all(self.connection, queue=queue, limit=limit)
        ]

    def peek_dead_letters(self, queue: str, *, limit: int) -> list[MessageRow]:
        """Return the oldest dead letters of the queue."""
        rows = self.PEEK_DEAD_LETTERS.all(self.connection, queue=queue, limit=limit)
        return [MessageRow._make(row) for row in rows]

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

    def newest_task(self, task_id: str) -> tuple[MessageRow, str | None] | None:
        """Return the newest message of the task and its progress, or None if there is none."""
        row = self.NEWEST_TASK.one(self.connection, task_id=task_id, content_type=TASK)
        return (MessageRow._make(row[1:]), row[0]) if row else None

    def find(
        self, criteria: Criteria, *, limit: int, position: Position
    ) -> tuple[list[int], Position | None]:
        """Return the ids of one page, and the position of the next page or None."""
        parts = {"retrying": self.RETRYING_IDS, "blocked": self.BLOCKED_IDS}
        lists = Lists(
            by_state=self.IDS_BY_STATE,
            dead_letters=self.DEAD_LETTER_IDS,
            newest=self.NEWEST_IDS,
            of_group=self.GROUP_IDS,
            by_identifier=self.IDENTIFIER_IDS,
            by_subject=self.SUBJECT_IDS,
            parts=parts,
        )
        return lists.find(self.connection, criteria, limit=limit, position=position)
