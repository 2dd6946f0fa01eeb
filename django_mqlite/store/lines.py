"""Lines, the messages of one group in their order: their locks, and lines without a head."""

from abc import abstractmethod
from collections.abc import Sequence
from typing import Protocol

from .base.postgresql import PostgreSQL
from .base.postgresql_locks import LINES, lock_names
from .base.rows import QueueLine
from .base.rules import RECEIPT_LIFE_MS, UNFINISHED
from .base.sqlite import SQLite
from .base.statement import Statement
from .base.subject import Subject


class Lines(Subject, Protocol):
    @abstractmethod
    def lines_in_use(self, ids: Sequence[int]) -> set[int]:
        """Return the messages whose line a long transaction holds; lock the lines of the others."""

    @abstractmethod
    def find_lines_without_head(
        self, after: QueueLine, *, limit: int
    ) -> tuple[list[QueueLine], QueueLine]:
        """Look at the next `limit` lines after `after`; return those without a head, and the last.

        The last is the beginning again when all lines have been looked at.
        """

    @abstractmethod
    def promote_first(self, line: QueueLine, *, wait: bool = False) -> bool:
        """Make the first message of the line its head; return False if it has one.

        Without `wait`, also return False if the line is in use.
        """

    @abstractmethod
    def lock_or_pass_line(self, line: QueueLine, head: int, *, now: int) -> bool:
        """Lock the line if it is free. Otherwise return False, and let `head` end without the lock.

        The line then has no head until promote_first() or its next new message gives it one.
        """

    @abstractmethod
    def was_passed(self, line: QueueLine) -> bool:
        """Return whether a head of the line has recently ended without its lock."""


class SQLiteLines(SQLite, Lines):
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


PASSED_LINE = "'passed ' || mqlite_lock_key(%(kind)s, %(queue)s, %(line)s)"


class PostgreSQLLines(PostgreSQL, Lines):
    LINES_IN_USE = Statement("SELECT mqlite_busy_lines(%(ids)s::bigint[])")

    def lines_in_use(self, ids: Sequence[int]) -> set[int]:
        return {id for (id,) in self.LINES_IN_USE.all(self.connection, ids=list(ids))}

    # One seek per line with the index mqlite_messages_waiting (queue, line, id) WHERE blocked, and
    # one with mqlite_messages_head, however many messages wait in the lines.
    LINES_WITH_BACKLOG = Statement(f"""
        WITH RECURSIVE lines AS (
            (SELECT queue, line FROM mqlite_messages
              WHERE blocked AND (queue, line) > (%(queue)s, %(line)s)
              ORDER BY queue, line
              LIMIT 1)
            UNION ALL
            SELECT following.queue, following.line
              FROM lines
             CROSS JOIN LATERAL (SELECT queue, line FROM mqlite_messages
                                  WHERE blocked AND (queue, line) > (lines.queue, lines.line)
                                  ORDER BY queue, line
                                  LIMIT 1) AS following)
        SELECT queue, line,
               (SELECT true FROM mqlite_messages AS m
                 WHERE m.queue = lines.queue AND m.line = lines.line AND NOT m.blocked
                   AND m.{UNFINISHED})
          FROM lines
         LIMIT %(limit)s
    """)

    LOCK_FREE_LINE = Statement("SELECT mqlite_try_lock(%(kind)s, %(queue)s, %(line)s)")

    # With `line = …`, the planner may walk the ids, past the messages of all other lines.
    PROMOTE_FIRST = Statement(f"""
        UPDATE mqlite_messages SET blocked = false
         WHERE id = (SELECT id FROM mqlite_messages
                      WHERE queue = %(queue)s AND line BETWEEN %(line)s AND %(line)s AND blocked
                      ORDER BY line, id
                      LIMIT 1)
           AND (SELECT true FROM mqlite_messages
                 WHERE queue = %(queue)s AND line = %(line)s AND NOT blocked
                   AND {UNFINISHED}) IS NULL
    """)

    def find_lines_without_head(
        self, after: QueueLine, *, limit: int
    ) -> tuple[list[QueueLine], QueueLine]:
        rows = self.LINES_WITH_BACKLOG.all(
            self.connection, queue=after.queue, line=after.line, limit=limit
        )
        lines = [(QueueLine(queue, line), has_head) for queue, line, has_head in rows]
        last = lines[-1][0] if len(lines) == limit else QueueLine()
        return [line for line, has_head in lines if not has_head], last

    def promote_first(self, line: QueueLine, *, wait: bool = False) -> bool:
        params = line._asdict()
        if wait:
            lock_names(self.connection, LINES, [line])
        return bool(
            self.LOCK_FREE_LINE.value(self.connection, kind=LINES, **params)
            and self.PROMOTE_FIRST.run(self.connection, **params)
        )

    # The setting exempts the message from the lock of its line, also in the trigger. The receipt of
    # no message tells the reaper that the line lacks its head for a good reason.
    PASS_LINE = Statement(f"""
        INSERT INTO mqlite_settlement_receipts
               (message, lock_token, queue, verb, arguments, expires_at)
        VALUES (0, {PASSED_LINE}, %(queue)s, 'complete',
                set_config('mqlite.unlocked', %(id)s::text, true), %(expires_at)s)
        ON CONFLICT (message, lock_token) DO UPDATE SET expires_at = excluded.expires_at
    """)

    WAS_PASSED = Statement(
        f"SELECT 1 FROM mqlite_settlement_receipts WHERE message = 0 AND lock_token = {PASSED_LINE}"
    )

    def lock_or_pass_line(self, line: QueueLine, head: int, *, now: int) -> bool:
        params = {"kind": LINES, **line._asdict()}
        if self.LOCK_FREE_LINE.value(self.connection, **params):
            return True
        self.PASS_LINE.run(self.connection, id=head, expires_at=now + RECEIPT_LIFE_MS, **params)
        return False

    def was_passed(self, line: QueueLine) -> bool:
        return self.WAS_PASSED.one(self.connection, kind=LINES, **line._asdict()) is not None
