"""List and search messages without changing them."""

from abc import abstractmethod
from collections.abc import Sequence
from typing import Protocol

from ....store.base.rows import MessageRow
from ....store.base.statement import Statement
from ....store.base.subject import Subject
from .lists import Criteria, Lists, PageCursor

MAX_CANDIDATES = 20_000
"""The longest list of a queue, a state or a group in which a task's messages are looked up."""


class Find(Subject, Protocol):
    IDS_BY_STATE: Statement
    DEAD_LETTER_IDS: Statement
    RETRYING_IDS: Statement
    BLOCKED_IDS: Statement
    NEWEST_IDS: Statement
    GROUP_IDS: Statement
    IDENTIFIER_IDS: Statement
    SUBJECT_IDS: Statement
    TASK_IDS: Statement
    TASK_IDS_AMONG: Statement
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

    def task_ids(self, criteria: Criteria, limit: int) -> list[int]:
        """Return the ids of the newest messages of the criteria's tasks.

        A task may have a million results and three dead letters, so a short list of the queue, the
        state or the group is read instead of the task's messages.
        """
        if criteria.tasks and (criteria.queue or criteria.state or criteria.group):
            others = criteria._replace(text=None, tasks=())
            ids, following = self.find(others, limit=MAX_CANDIDATES, position=PageCursor())
            if following is None:
                return self.task_ids_among(ids, criteria, limit)
        return self.task_ids_by_subject(criteria, limit)

    def task_ids_among(self, ids: Sequence[int], criteria: Criteria, limit: int) -> list[int]:
        """Return what task_ids() returns, among these ids."""
        arrays = {"ids": self.array(ids), "tasks": self.array(criteria.tasks)}
        values = criteria._asdict() | arrays
        rows = self.TASK_IDS_AMONG.all(self.connection, **values)
        return sorted((id for (id,) in rows), reverse=True)[:limit]

    def task_ids_by_subject(self, criteria: Criteria, limit: int) -> list[int]:
        """Return what task_ids() returns, from the index of the subjects."""
        values = criteria._asdict() | {"limit": limit, "tasks": None}
        ids = [
            id
            for path in criteria.tasks
            for (id,) in self.TASK_IDS.all(self.connection, **values, path=path)
        ]
        return sorted(ids, reverse=True)[:limit]

    def find(
        self, criteria: Criteria, *, limit: int, position: PageCursor
    ) -> tuple[list[int], PageCursor | None]:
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
            of_tasks=self.task_ids,
            array=self.array,
        )
        return lists.find(self.connection, criteria, limit=limit, position=position)
