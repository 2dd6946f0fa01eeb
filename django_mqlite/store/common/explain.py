"""Read the facts that explain why a message has not run: its status, its line, its neighbours.

Each statement finds its rows by id or through one index, so its cost does not grow with the queue.
"""

from typing import Protocol

from ..base.rows import LastSettlement, MessageStatus
from ..base.rules import COUNT_AHEAD_TO
from ..base.statement import Statement
from ..base.subject import Subject


class Explain(Subject, Protocol):
    MESSAGE_STATUS: Statement
    HEAD_OF_LINE: Statement
    AHEAD: Statement
    IDS_HAVE_GAPS: bool
    NEWEST_ID: Statement

    def message_status(self, id: int) -> MessageStatus | None:
        """Return the status of the message, or None if it does not exist."""
        row = self.MESSAGE_STATUS.one(self.connection, id=id)
        return MessageStatus._make(row) if row else None

    def count_ahead(self, message: MessageStatus) -> int:
        """Return the number of messages claimed before this one, at most COUNT_AHEAD_TO + 1."""
        row = self.AHEAD.one(
            self.connection,
            queue=message.queue,
            priority=message.priority,
            id=message.id,
            limit=COUNT_AHEAD_TO + 1,
        )
        return min(row[0], COUNT_AHEAD_TO + 1) if row else 0

    def newest_id(self) -> int:
        """Return the id of the message that was stored last, even if it is deleted; 0 for none."""
        return self.NEWEST_ID.value(self.connection) or 0

    # Served by the primary key (message, lock_token): one entry per delivery of the last 30
    # minutes.
    LAST_SETTLEMENT: Statement = Statement("""
        SELECT queue, verb, expires_at FROM mqlite_settlement_receipts
         WHERE message = %(id)s
         ORDER BY expires_at DESC
         LIMIT 1
    """)

    def last_settlement(self, id: int) -> LastSettlement | None:
        """Return the receipt of the message's last delivery, or None if it has been pruned."""
        row = self.LAST_SETTLEMENT.one(self.connection, id=id)
        return LastSettlement._make(row) if row else None

    NEIGHBOURS: Statement = Statement("""
        SELECT (SELECT enqueued_at FROM mqlite_messages
                 WHERE id < %(id)s ORDER BY id DESC LIMIT 1),
               (SELECT enqueued_at FROM mqlite_messages
                 WHERE id > %(id)s ORDER BY id LIMIT 1)
    """)

    def neighbours(self, id: int) -> tuple[int | None, int | None]:
        """Return the enqueue times of the nearest messages before and after this id, or None."""
        row = self.NEIGHBOURS.one(self.connection, id=id)
        return (row[0], row[1]) if row else (None, None)

    def head_of_line(self, queue: str, line: str) -> int | None:
        """Return the id of the line's head, or None if it has none."""
        return self.HEAD_OF_LINE.integer(self.connection, queue=queue, line=line)
