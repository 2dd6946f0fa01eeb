"""Debounced messages, which are replaced by each repeat until they are due."""

from typing import Protocol

from ...types import NewMessage
from ..rows import MessageRow
from ..statement import Statement
from .subject import Subject

REPLACE = """
        UPDATE mqlite_messages
           SET body = %(body)s, content_type = %(content_type)s, properties = {properties},
               subject = %(subject)s, correlation_id = %(correlation_id)s, reply_to = %(reply_to)s,
               limit_key = %(limit_key)s, priority = %(priority)s,
               max_delivery_count = %(max_delivery_count)s,
               visible_at = {least}(%(due)s, debounce_until),
               expires_at = CASE WHEN expires_at = 0 THEN 0
                                 ELSE expires_at - visible_at + {least}(%(due)s, debounce_until) END
         WHERE id = %(id)s AND state || '' = 'scheduled' AND unique_key || '' = %(unique_key)s
           AND visible_at > %(now)s AND debounce_until > %(now)s AND errors IS NULL
        RETURNING {columns}
    """
"""The text of Debounce.REPLACE. A redriven message has `errors`, and is never replaced."""


class Debounce(Subject, Protocol):
    REPLACE: Statement

    def lock_line(self, message: NewMessage) -> None:
        """Do nothing: only PostgreSQL has locks of lines."""
        return

    def replace(self, holder: MessageRow, message: NewMessage, *, now: int) -> MessageRow | None:
        """Give the message the contents of a repeat; return None if it is no longer debounced.

        It keeps its message id, its group and the length of its time to live.
        """
        values = message._asdict() | {"id": holder.id, "unique_key": holder.unique_key}
        row = self.REPLACE.one(self.connection, now=now, due=message.visible_from(now), **values)
        return None if row is None else MessageRow._make(row)

    BEGIN: Statement = Statement(
        "UPDATE mqlite_messages SET debounce_until = %(until)s WHERE id = %(id)s"
    )

    def begin(self, id: int, *, until: int) -> None:
        """Mark a message that this transaction has stored: repeats may postpone it `until`."""
        self.BEGIN.run(self.connection, id=id, until=until)

    FREE_KEY: Statement = Statement(
        "UPDATE mqlite_messages SET unique_key = NULL WHERE id = %(id)s AND unique_key <> ''"
    )

    def free_key(self, id: int) -> None:
        """Remove the unique key from a message, so that a new one can have it."""
        self.FREE_KEY.run(self.connection, id=id)
