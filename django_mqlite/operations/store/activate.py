"""Make deferred messages claimable."""

from collections.abc import Sequence
from typing import Protocol

from ...store import FeatureStore
from ...store.base.postgresql import PostgreSQL
from ...store.base.sqlite import SQLite
from ...store.base.statement import Statement
from ...store.base.subject import Subject


class Activate(Subject, Protocol):
    ACTIVATE: Statement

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


activate_store = FeatureStore[Activate](SQLiteActivate, PostgreSQLActivate)
