"""Make messages claimable ahead of their time: scheduled ones, and deferred ones."""

from collections.abc import Sequence
from typing import Protocol

from .base.postgresql import PostgreSQL
from .base.rules import FREE_DEBOUNCED_KEY
from .base.sqlite import SQLite
from .base.statement import Statement
from .base.subject import Subject


class Activate(Subject, Protocol):
    ACTIVATE: Statement

    RUN_NOW: Statement = Statement(f"""
        UPDATE mqlite_messages SET state = 'active', visible_at = %(now)s, {FREE_DEBOUNCED_KEY}
         WHERE id = %(id)s AND state = 'scheduled'
    """)

    def run_now(self, id: int, *, now: int) -> bool:
        """Make a scheduled message due; return False if the message is not scheduled."""
        return self.RUN_NOW.run(self.connection, id=id, now=now) > 0

    def activate(self, ids: Sequence[int], *, now: int, queue: str | None = None) -> int:
        """Make those of the messages active that are deferred; return their number.

        `queue` restricts them to those of this queue.
        """
        now = self.lock_messages(ids, now=now)
        return self.ACTIVATE.run(self.connection, ids=self.array(ids), now=now, queue=queue)


class SQLiteActivate(SQLite, Activate):
    # The trigger mqlite_line_return puts the message behind earlier ones that were redriven
    # meanwhile.
    ACTIVATE = Statement("""
        UPDATE mqlite_messages NOT INDEXED
           SET state = 'active', visible_at = %(now)s
         WHERE id IN (SELECT value FROM json_each(%(ids)s)) AND state = 'deferred'
           AND (%(queue)s IS NULL OR queue = %(queue)s)
    """)


class PostgreSQLActivate(PostgreSQL, Activate):
    # The trigger mqlite_line_return puts the message behind earlier ones that were redriven
    # meanwhile.
    ACTIVATE = Statement("""
        UPDATE mqlite_messages
           SET state = 'active', visible_at = %(now)s
         WHERE id = ANY(%(ids)s::bigint[]) AND state || '' = 'deferred'
           AND (%(queue)s::text IS NULL OR queue = %(queue)s::text)
    """)
