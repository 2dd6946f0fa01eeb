"""The records of recurring schedules: how far each one is, and its last message."""

from ..base.postgresql import PostgreSQL
from ..base.statement import Statement
from ..common import schedules as common


class Schedules(PostgreSQL, common.Schedules):
    UNFINISHED_STATE = Statement("""
        SELECT state FROM mqlite_messages
         WHERE id = %(id)s AND state IN ('active', 'locked', 'scheduled', 'deferred')
    """)

    LOCK_ROW = Statement("""
        SELECT value, (SELECT value FROM mqlite_meta WHERE key = 'schedule:' || %(name)s)
          FROM mqlite_meta
         WHERE key = 'runtime-schedule:' || %(name)s FOR UPDATE
    """)

    # Skips the rows that another dispatcher has taken, and those of schedules that an open
    # transaction has changed. A dispatcher locks the schedules after these rows, against the usual
    # order, so it has to limit its waits.
    TAKE_DUE = Statement("""
        DELETE FROM mqlite_meta
         WHERE key = ANY(ARRAY(SELECT key FROM mqlite_meta
                                WHERE key > 'runtime-due:' AND key < %(before)s
                                ORDER BY key LIMIT %(limit)s
                                  FOR UPDATE SKIP LOCKED))
        RETURNING key, value
    """)

    # Not 0 ms: a tick has to get its turn in a group that short transactions use all the time.
    LIMIT_LOCK_WAITS = Statement("SELECT set_config('lock_timeout', '50ms', true)")

    def limit_lock_waits(self) -> None:
        self.LIMIT_LOCK_WAITS.all(self.connection)
