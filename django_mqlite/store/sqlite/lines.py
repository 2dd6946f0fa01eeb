"""Lines, the messages of one group in their order: their locks, and lines without a head."""

from collections.abc import Sequence

from ..base.rows import QueueLine
from ..base.rules import UNFINISHED
from ..base.sqlite import SQLite
from ..base.statement import Statement
from ..common import lines as common


class Lines(SQLite, common.Lines):
    def lines_in_use(self, ids: Sequence[int]) -> set[int]:
        """Return an empty set: with the write lock held, no other transaction holds a line."""
        return set()

    def find_lines_without_head(
        self, after: QueueLine, *, limit: int
    ) -> tuple[list[QueueLine], QueueLine]:
        """Return no lines: there is one writer, so the triggers see every message of a line."""
        return [], QueueLine()

    PROMOTE_FIRST = Statement(f"""
        UPDATE mqlite_messages SET blocked = 0
         WHERE id = (SELECT min(id) FROM mqlite_messages
                      WHERE queue = %(queue)s AND line = %(line)s AND blocked = 1)
           AND NOT EXISTS (SELECT 1 FROM mqlite_messages
                            WHERE queue = %(queue)s AND line = %(line)s AND blocked = 0
                              AND {UNFINISHED})
    """)

    def promote_first(self, line: QueueLine, *, wait: bool = False) -> bool:
        """Make the first message of the line its head; return False if it has one."""
        return self.PROMOTE_FIRST.run(self.connection, **line._asdict()) > 0

    def lock_or_pass_line(self, line: QueueLine, head: int, *, now: int) -> bool:
        """Return True: with the write lock held, no other transaction holds a line."""
        return True

    def was_passed(self, line: QueueLine) -> bool:
        """Return False, because every head ends under the write lock."""
        return False
