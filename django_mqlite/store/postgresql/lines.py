"""Lines, the messages of one group in their order: their locks, and lines without a head."""

from collections.abc import Sequence

from ..base.postgresql import PostgreSQL
from ..base.postgresql_locks import LINES, lock_names
from ..base.rows import QueueLine
from ..base.rules import RECEIPT_LIFE_MS, UNFINISHED
from ..base.statement import Statement
from ..common import lines as common

PASSED_LINE = "'passed ' || mqlite_lock_key(%(kind)s, %(queue)s, %(line)s)"


class Lines(PostgreSQL, common.Lines):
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
        place = line._asdict()
        if wait:
            lock_names(self.connection, LINES, [line])
        return bool(
            self.LOCK_FREE_LINE.value(self.connection, kind=LINES, **place)
            and self.PROMOTE_FIRST.run(self.connection, **place)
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
        place = {"kind": LINES, **line._asdict()}
        if self.LOCK_FREE_LINE.value(self.connection, **place):
            return True
        self.PASS_LINE.run(self.connection, id=head, expires_at=now + RECEIPT_LIFE_MS, **place)
        return False

    def was_passed(self, line: QueueLine) -> bool:
        return self.WAS_PASSED.one(self.connection, kind=LINES, **line._asdict()) is not None
