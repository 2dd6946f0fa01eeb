"""Holds: the place and the slot that a discarded call keeps while its code may still run."""

from collections.abc import Iterable

from ..base.rows import Hold
from ..base.rules import OF_WORKER
from ..base.sqlite import SQLite
from ..base.statement import Statement
from ..common import holds as common
from ..common.holds import HOLD_COLUMNS, key_of


class Holds(SQLite, common.Holds):
    OF_LEASES = Statement(f"""
        SELECT {HOLD_COLUMNS}
          FROM mqlite_messages NOT INDEXED
         WHERE id IN (SELECT value FROM json_each(%(ids)s)) AND {OF_WORKER}
    """)

    def lock(self, holds: Iterable[Hold]) -> list[Hold]:
        """Only read the holds again: the write lock covers them."""
        keys = set(map(key_of, holds))
        return [hold for hold in self.stored() if key_of(hold) in keys]

    RECALL = Statement("""
        UPDATE mqlite_messages NOT INDEXED
           SET state = 'active', visible_at = min(visible_at, %(now)s)
         WHERE id IN (SELECT value FROM json_each(%(ids)s)) AND state = 'scheduled'
    """)

    # The same row as the trigger mqlite_key_change writes.
    NOTE_KEY = Statement("""
        INSERT INTO mqlite_dedup (queue, key, data_sha256, message, expires_at)
        SELECT name, 'turn:' || %(key)s, %(key)s, 0, 253402300799999
          FROM mqlite_queues WHERE name = %(queue)s
        ON CONFLICT DO NOTHING
    """)
