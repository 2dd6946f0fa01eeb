"""The register of live workers, and the leases that they hold."""

from ..base.rules import IS_HELD
from ..base.sqlite import SQLite
from ..base.statement import Statement
from ..common import workers as common


class Workers(SQLite, common.Workers):
    # Few messages are locked at the same time, so the worker's name needs no index.
    HELD_LEASES = Statement(f"""
        SELECT m.locked_by, m.queue, m.id, m.lock_token, m.locked_at
          FROM mqlite_queues AS q
         CROSS JOIN mqlite_messages AS m INDEXED BY mqlite_messages_locked ON m.queue = q.name
         WHERE m.state = 'locked' AND {IS_HELD}
           AND m.locked_by IN (SELECT value FROM json_each(%(workers)s))
    """)

    # Reads the rows of the live leases, for the names of their workers. There are few of them.
    BUSY_SLOTS = Statement(f"""
        SELECT m.locked_by, count(*)
          FROM mqlite_queues AS q
         CROSS JOIN mqlite_messages AS m INDEXED BY mqlite_messages_locked ON m.queue = q.name
         WHERE m.state = 'locked' AND {IS_HELD}
           AND m.locked_by IN (SELECT value FROM json_each(%(workers)s))
         GROUP BY m.locked_by
    """)

    LAST_FAILURES = Statement("""
        SELECT json_extract(m.errors, '$[#-1].started_at'), m.id,
               json_extract(m.errors, '$[#-1].worker')
          FROM json_each(%(ids)s) AS listed
         CROSS JOIN mqlite_messages AS m NOT INDEXED ON m.id = listed.value
    """)

    def lock_totals(self) -> None:
        """Do nothing: the transaction has the write lock."""

    def lock_tasks(self, *, wait: bool) -> bool:
        """Return True: the transaction has the write lock."""
        return True
