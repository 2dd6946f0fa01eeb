"""Holds. No statement waits for the row of a hold or of a scheduled follower."""

from collections.abc import Iterable

from ..base.postgresql import PostgreSQL
from ..base.rows import Hold
from ..base.rules import OF_WORKER
from ..base.statement import Statement
from ..common import holds as common
from ..common.holds import HOLD_COLUMNS, key_of, parsed_hold


class Holds(PostgreSQL, common.Holds):
    OF_LEASES = Statement(f"""
        SELECT {HOLD_COLUMNS}
          FROM mqlite_messages
         WHERE id = ANY (%(ids)s::bigint[]) AND {OF_WORKER}
    """)

    LOCK = Statement("""
        SELECT key, value, updated_at FROM mqlite_meta
         WHERE key = ANY (%(keys)s::text[])
           FOR UPDATE SKIP LOCKED
    """)

    def lock(self, holds: Iterable[Hold]) -> list[Hold]:
        rows = self.LOCK.all(self.connection, keys=list(map(key_of, holds)))
        return [parsed_hold(*row) for row in rows]

    # A follower that is skipped becomes due at the time for which it is scheduled.
    RECALL = Statement("""
        UPDATE mqlite_messages
           SET state = 'active', visible_at = least(visible_at, %(now)s)
         WHERE id = ANY (ARRAY(SELECT id FROM mqlite_messages
                                WHERE id = ANY (%(ids)s::bigint[]) AND state || '' = 'scheduled'
                                  FOR NO KEY UPDATE SKIP LOCKED))
           AND state || '' = 'scheduled'
    """)

    NOTE_KEY = Statement("SELECT mqlite_note_key(%(queue)s, %(key)s)")
