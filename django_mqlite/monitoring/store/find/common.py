"""List and search messages without changing them."""

from abc import abstractmethod
from collections.abc import Sequence
from typing import Protocol

from ....store.base.rows import MessageRow
from ....store.base.statement import Statement
from .lists import Lists

NEARBY = 10_000
"""The messages of all queues that browse() reads before it sorts the ids of one queue."""


class Find(Lists, Protocol):
    FIRST_ID_SINCE: Statement
    ENVELOPES: Statement
    BROWSE_SIZES: Statement
    MESSAGES_BY_ID: Statement

    def first_id_since(self, at: int) -> int:
        """Return the lowest id of the messages that were enqueued at or after this time."""
        return int(self.FIRST_ID_SINCE.value(self.connection, at=at))

    def envelopes(self, ids: Sequence[int]) -> dict[int, bytes]:
        """Return the first line of each mail among these messages, by id."""
        rows = self.ENVELOPES.all(self.connection, ids=self.array(ids))
        return {id: bytes(envelope or b"") for id, envelope in rows}

    # Served by the primary key. It gives the same page as BROWSE_SIZES if the page is full, or if
    # no message is beyond those that it has read.
    NEARBY_SIZES: Statement = Statement("""
        SELECT id, size
          FROM (SELECT id, queue, state, length(body) AS size FROM mqlite_messages
                 WHERE id >= CAST(%(from_id)s AS bigint) ORDER BY id LIMIT %(nearby)s) AS nearby
         WHERE queue = %(queue)s AND state = coalesce(%(state)s, state)
         ORDER BY id
         LIMIT %(limit)s
    """)

    HAS_DISTANT: Statement = Statement("""
        SELECT 1 FROM mqlite_messages WHERE id >= CAST(%(from_id)s AS bigint)
         ORDER BY id LIMIT 1 OFFSET %(nearby)s
    """)

    def _sizes(self, **values: object) -> list[tuple[int, int]]:
        """Avoid BROWSE_SIZES if possible, because it sorts the ids of all completed messages."""
        if values["state"] in (None, "completed"):
            # In this order, so that a deletion between the two statements cannot hide a message.
            has_distant = self.HAS_DISTANT.one(self.connection, **values)
            sizes = self.NEARBY_SIZES.all(self.connection, **values)
            if len(sizes) == values["limit"] or not has_distant:
                return sizes
        return self.BROWSE_SIZES.all(self.connection, **values)

    def browse(
        self, queue: str, *, from_id: int, state: str | None, limit: int, max_bytes: int
    ) -> list[MessageRow]:
        """Return messages of the queue with ids from `from_id`, sorted by id.

        The message that brings the bodies over `max_bytes` is the last one.
        """
        sizes = self._sizes(queue=queue, from_id=from_id, state=state, limit=limit, nearby=NEARBY)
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
