"""The register of live workers, and the leases that they hold."""

from ..base.postgresql import PostgreSQL
from ..base.rules import IS_HELD
from ..base.statement import Statement
from ..common import workers as common


class Workers(PostgreSQL, common.Workers):
    # The second of two workers that unregister waits here, and then adds to what the first one
    # wrote. The row may not exist, so a lock on it would not do.
    LOCK_TALLIES = Statement("SELECT pg_advisory_xact_lock(hashtextextended('mqlite:tallies', 0))")

    def lock_totals(self) -> None:
        self.LOCK_TALLIES.all(self.connection)

    # The last lock of a registration. One lock for all tasks keeps their number within its limit.
    LOCK_TASKS = Statement("SELECT pg_advisory_xact_lock(hashtextextended('mqlite:tasks', 0))")
    TRY_LOCK_TASKS = Statement("""
        SELECT 1 WHERE pg_try_advisory_xact_lock(hashtextextended('mqlite:tasks', 0))
    """)

    def lock_tasks(self, *, wait: bool) -> bool:
        return bool((self.LOCK_TASKS if wait else self.TRY_LOCK_TASKS).all(self.connection))

    HELD_LEASES = Statement(f"""
        SELECT m.locked_by, m.queue, m.id, m.lock_token, m.locked_at
          FROM mqlite_queues AS q
          JOIN mqlite_messages AS m ON m.queue = q.name
         WHERE m.state = 'locked' AND {IS_HELD}
           AND m.locked_by = ANY(%(workers)s::text[])
    """)

    # Reads the rows of the live leases, for the names of their workers. There are few of them.
    BUSY_SLOTS = Statement(f"""
        SELECT locked_by, count(*)
          FROM mqlite_messages
         WHERE state = 'locked' AND {IS_HELD}
           AND locked_by = ANY(%(workers)s::text[])
         GROUP BY locked_by
    """)

    LAST_FAILURES = Statement("""
        SELECT (m.errors -> -1 ->> 'started_at')::bigint, m.id, m.errors -> -1 ->> 'worker'
          FROM unnest(%(ids)s::bigint[]) AS listed (id)
         CROSS JOIN LATERAL (SELECT id, errors FROM mqlite_messages
                              WHERE id = listed.id OFFSET 0) AS m
    """)
