"""The records of recurring schedules: how far each one is, and its last message."""

from ..base.sqlite import SQLite
from ..base.statement import Statement
from ..common import schedules as common


class Schedules(SQLite, common.Schedules):
    # Finds the row by its id. After a restore from a backup, the record is as old as the messages.
    UNFINISHED_STATE = Statement("""
        SELECT state FROM mqlite_messages NOT INDEXED
         WHERE id = %(id)s AND state IN ('active', 'locked', 'scheduled', 'deferred')
    """)

    LOCK_ROW = Statement("""
        SELECT value, (SELECT value FROM mqlite_meta WHERE key = 'schedule:' || %(name)s)
          FROM mqlite_meta
         WHERE key = 'runtime-schedule:' || %(name)s
    """)

    TAKE_DUE = Statement("""
        DELETE FROM mqlite_meta
         WHERE key IN (SELECT key FROM mqlite_meta
                        WHERE key > 'runtime-due:' AND key < %(before)s
                        ORDER BY key LIMIT %(limit)s)
        RETURNING key, value
    """)

    def limit_lock_waits(self) -> None:
        """Do nothing: a transaction that has the write lock waits for no other."""
