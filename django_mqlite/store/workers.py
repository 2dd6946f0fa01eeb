"""The register of live workers, and the leases that they hold.

Each worker has a row in mqlite_meta, for monitoring and faster recovery. Correctness depends only
on leases, so losing a row does no harm.
"""

from collections.abc import Sequence
from typing import Protocol

from .base.meta import MetaRows
from .base.postgresql import PostgreSQL
from .base.rules import IS_HELD
from .base.sqlite import SQLite
from .base.statement import Statement


class Workers(MetaRows, Protocol):
    HELD_LEASES: Statement

    # ':' sorts directly before ';', so the range is the prefix 'worker:'.
    WORKER_RECORDS: Statement = Statement("""
        SELECT substr(key, 8), value, updated_at
          FROM mqlite_meta
         WHERE key > 'worker:' AND key < 'worker;'
         ORDER BY key
    """)

    def records(self) -> list[tuple[str, str, int]]:
        """Return the name, the JSON record and the time of the last update of each worker."""
        return self.WORKER_RECORDS.all(self.connection)

    def write_record(self, worker: str, record: str, *, now: int) -> None:
        """Register the worker, or replace its record."""
        self._write(f"worker:{worker}", record, now=now)

    def take_record(self, worker: str) -> tuple[str, int] | None:
        """Delete the worker's record; return it with its time, or None if there was none."""
        return self._take(f"worker:{worker}")

    def held_leases(
        self, workers: Sequence[str], *, now: int
    ) -> list[tuple[str, str, int, str, int]]:
        """Return the live leases of these workers.

        A row is: worker, queue, id, lock token, locked at.
        """
        return self.HELD_LEASES.all(self.connection, workers=self.array(workers), now=now)


class SQLiteWorkers(SQLite, Workers):
    # Few messages are locked at the same time, so the worker's name needs no index.
    HELD_LEASES = Statement(f"""
        SELECT m.locked_by, m.queue, m.id, m.lock_token, m.locked_at
          FROM mqlite_queues AS q
         CROSS JOIN mqlite_messages AS m INDEXED BY mqlite_messages_locked ON m.queue = q.name
         WHERE m.state = 'locked' AND {IS_HELD}
           AND m.locked_by IN (SELECT value FROM json_each(%(workers)s))
    """)


class PostgreSQLWorkers(PostgreSQL, Workers):
    HELD_LEASES = Statement(f"""
        SELECT m.locked_by, m.queue, m.id, m.lock_token, m.locked_at
          FROM mqlite_queues AS q
          JOIN mqlite_messages AS m ON m.queue = q.name
         WHERE m.state = 'locked' AND {IS_HELD}
           AND m.locked_by = ANY(%(workers)s::text[])
    """)
