"""The register of live workers, and the leases that they hold.

Each worker has a row in mqlite_meta, for monitoring and faster recovery. Correctness depends only
on leases, so losing a row does no harm.
"""

from abc import abstractmethod
from collections.abc import Sequence
from typing import Protocol

from ...message import TASK
from ..statement import Statement
from .subject import Subject


class Workers(Subject, Protocol):
    HELD_LEASES: Statement
    BUSY_SLOTS: Statement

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

    RECORD_WORKER: Statement = Statement("""
        INSERT INTO mqlite_meta (key, value, updated_at)
        VALUES ('worker:' || %(worker)s, %(record)s, %(now)s)
        ON CONFLICT (key) DO UPDATE SET value = excluded.value, updated_at = excluded.updated_at
    """)

    def write_record(self, worker: str, record: str, *, now: int) -> None:
        """Register the worker, or replace its record."""
        self.RECORD_WORKER.run(self.connection, worker=worker, record=record, now=now)

    DELETE_WORKER: Statement = Statement(
        "DELETE FROM mqlite_meta WHERE key = 'worker:' || %(worker)s RETURNING value, updated_at"
    )

    def take_record(self, worker: str) -> tuple[str, int] | None:
        """Delete the worker's record; return it with its time, or None if there was none."""
        return self.DELETE_WORKER.one(self.connection, worker=worker)

    # The last records of the workers that have died most recently, as JSON.
    DEATHS: Statement = Statement("SELECT value FROM mqlite_meta WHERE key = 'deaths'")

    def deaths(self) -> str | None:
        """Return the records of workers that have died, as JSON."""
        deaths: str | None = self.DEATHS.value(self.connection)
        return deaths

    RECORD_DEATHS: Statement = Statement("""
        INSERT INTO mqlite_meta (key, value, updated_at) VALUES ('deaths', %(deaths)s, %(now)s)
        ON CONFLICT (key) DO UPDATE SET value = excluded.value, updated_at = excluded.updated_at
    """)

    def write_deaths(self, deaths: str, *, now: int) -> None:
        """Replace the records of workers that have died; read them after lock_totals()."""
        self.RECORD_DEATHS.run(self.connection, deaths=deaths, now=now)

    # The delivery counts of each worker, and of those that have unregistered, as JSON.
    DELIVERIES: Statement = Statement("""
        SELECT value FROM mqlite_meta
         WHERE key = 'settled' OR (key > 'deliveries:' AND key < 'deliveries;')
    """)

    def all_tallies(self) -> list[str]:
        """Return the delivery counts of each worker and of the unregistered ones, as JSON."""
        return [tallies for (tallies,) in self.DELIVERIES.all(self.connection)]

    RECORD_DELIVERIES: Statement = Statement("""
        INSERT INTO mqlite_meta (key, value, updated_at)
        VALUES ('deliveries:' || %(worker)s, %(tallies)s, %(now)s)
        ON CONFLICT (key) DO UPDATE SET value = excluded.value, updated_at = excluded.updated_at
    """)

    def write_tallies(self, worker: str, tallies: str, *, now: int) -> None:
        """Replace the delivery counts of the worker."""
        self.RECORD_DELIVERIES.run(self.connection, worker=worker, tallies=tallies, now=now)

    DELETE_DELIVERIES: Statement = Statement(
        "DELETE FROM mqlite_meta WHERE key = 'deliveries:' || %(worker)s RETURNING value"
    )

    def take_tallies(self, worker: str) -> str | None:
        """Delete the delivery counts of the worker, and return them."""
        tallies: str | None = self.DELETE_DELIVERIES.value(self.connection, worker=worker)
        return tallies

    # The delivery counts of workers that have unregistered, as JSON.
    UNREGISTERED_TALLIES: Statement = Statement(
        "SELECT value FROM mqlite_meta WHERE key = 'settled'"
    )

    def unregistered_tallies(self) -> str | None:
        """Return the delivery counts of unregistered workers, as JSON."""
        tallies: str | None = self.UNREGISTERED_TALLIES.value(self.connection)
        return tallies

    RECORD_UNREGISTERED_TALLIES: Statement = Statement("""
        INSERT INTO mqlite_meta (key, value, updated_at) VALUES ('settled', %(tallies)s, %(now)s)
        ON CONFLICT (key) DO UPDATE SET value = excluded.value, updated_at = excluded.updated_at
    """)

    def write_unregistered_tallies(self, tallies: str, *, now: int) -> None:
        """Replace the counts of unregistered workers; read them after lock_totals()."""
        self.RECORD_UNREGISTERED_TALLIES.run(self.connection, tallies=tallies, now=now)

    def held_leases(
        self, workers: Sequence[str], *, now: int
    ) -> list[tuple[str, str, int, str, int, int, int, object]]:
        """Return the live leases of these workers.

        A row is: worker, queue, id, lock token, locked at, locked until, the queue's lock duration,
        and the property `timeout_ms` of a task.
        """
        return self.HELD_LEASES.all(
            self.connection, workers=self.array(workers), now=now, task=TASK
        )

    def busy_slots(self, workers: Sequence[str], *, now: int) -> list[tuple[str, int]]:
        """Return the number of live leases of these workers, for those that hold some."""
        return self.BUSY_SLOTS.all(self.connection, workers=self.array(workers), now=now)

    @abstractmethod
    def lock_totals(self) -> None:
        """Lock the deaths and the counts of unregistered workers until the commit."""
