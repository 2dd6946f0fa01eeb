"""The rows of mqlite_meta in which workers record their counts, stacks and deaths."""

from abc import abstractmethod
from collections.abc import Iterable, Sequence
from typing import Protocol

from ...store import FeatureStore
from ...store.base.meta import MetaRows
from ...store.base.postgresql import PostgreSQL
from ...store.base.rules import COUNT_STARTS, IS_HELD
from ...store.base.sqlite import SQLite
from ...store.base.statement import Statement


class Statistics(MetaRows, Protocol):
    BUSY_SLOTS: Statement
    LAST_FAILURES: Statement

    def stacks(self, worker: str) -> str | None:
        """Return the stacks of the worker's running handlers, as JSON."""
        return self._read(f"stacks:{worker}")

    def write_stacks(self, worker: str, stacks: str, *, now: int) -> None:
        """Replace the stacks of the worker's running handlers."""
        self._write(f"stacks:{worker}", stacks, now=now)

    def delete_stacks(self, worker: str) -> None:
        """Delete the stacks of a worker that has ended."""
        self._take(f"stacks:{worker}")

    def deaths(self) -> str | None:
        """Return the last records of the workers that have died most recently, as JSON."""
        return self._read("deaths")

    def write_deaths(self, deaths: str, *, now: int) -> None:
        """Replace the records of workers that have died; read them after lock_totals()."""
        self._write("deaths", deaths, now=now)

    def crashes(self) -> str | None:
        """Return the children that have died, and the released runs of lost workers, as JSON."""
        return self._read("crashes")

    def write_crashes(self, crashes: str, *, now: int) -> None:
        """Replace the crashes; read them after lock_totals()."""
        self._write("crashes", crashes, now=now)

    DELIVERIES: Statement = Statement("""
        SELECT value FROM mqlite_meta
         WHERE key = 'settled' OR (key > 'deliveries:' AND key < 'deliveries;')
    """)

    def all_counters(self) -> list[str]:
        """Return the delivery counts of each worker and of the unregistered ones, as JSON."""
        return [counters for (counters,) in self.DELIVERIES.all(self.connection)]

    def write_counters(self, worker: str, counters: str, *, now: int) -> None:
        """Replace the delivery counts of the worker."""
        self._write(f"deliveries:{worker}", counters, now=now)

    def take_counters(self, worker: str) -> str | None:
        """Delete the delivery counts of the worker, and return them."""
        row = self._take(f"deliveries:{worker}")
        return row[0] if row else None

    def unregistered_counters(self) -> str | None:
        """Return the delivery counts of unregistered workers, as JSON."""
        return self._read("settled")

    def write_unregistered_counters(self, counters: str, *, now: int) -> None:
        """Replace the counts of unregistered workers; read them after lock_totals()."""
        self._write("settled", counters, now=now)

    # A key is 'task:', the task, a space and the queue, whose name has no space.
    TASK_COUNTS: Statement = Statement("""
        SELECT substr(key, 6), value FROM mqlite_meta WHERE key > 'task:' AND key < 'task;'
    """)

    def all_task_counts(self) -> list[tuple[str, str, str]]:
        """Return each task and queue with the counts of its runs, as JSON."""
        return [
            (*_task_and_queue(key), text) for key, text in self.TASK_COUNTS.all(self.connection)
        ]

    TASK_TIMES: Statement = Statement("""
        SELECT substr(key, 6), updated_at FROM mqlite_meta WHERE key > 'task:' AND key < 'task;'
    """)

    def task_times(self) -> dict[tuple[str, str], int]:
        """Return the time of the last write of the counts, by task and queue."""
        return {_task_and_queue(key): at for key, at in self.TASK_TIMES.all(self.connection)}

    def task_counts(self, task: str, queue: str) -> str | None:
        """Return the counts of a task's runs in a queue, as JSON."""
        return self._read(f"task:{task} {queue}")

    def write_task_counts(self, task: str, queue: str, counts: str, *, now: int) -> None:
        """Replace the counts of a task's runs in a queue; read them after lock_tasks()."""
        self._write(f"task:{task} {queue}", counts, now=now)

    def delete_task_counts(self, task: str, queue: str) -> None:
        """Delete the counts of a task's runs in a queue."""
        self._take(f"task:{task} {queue}")

    def busy_slots(self, workers: Sequence[str], *, now: int) -> list[tuple[str, int]]:
        """Return the number of live leases and lists of these workers, if they hold any."""
        return self.BUSY_SLOTS.all(self.connection, workers=self.array(workers), now=now)

    def last_failures(self, ids: Iterable[int]) -> list[tuple[int, int, str | None]]:
        """Return the start, the message and the worker of deliveries that were just released."""
        return sorted(self.LAST_FAILURES.all(self.connection, ids=self.array(ids)))

    @abstractmethod
    def lock_totals(self) -> None:
        """Lock the deaths and the counts of unregistered workers until the commit."""

    @abstractmethod
    def lock_tasks(self, *, wait: bool) -> bool:
        """Lock the counts of all tasks until the commit; return False if they are not free."""


def _task_and_queue(key: str) -> tuple[str, str]:
    task, _space, queue = key.rpartition(" ")
    return task, queue


class SQLiteStatistics(SQLite, Statistics):
    # Reads the rows of the live leases, for the names of their workers. There are few of them.
    BUSY_SLOTS = Statement(f"""
        SELECT m.locked_by, {COUNT_STARTS.format("m.lock_token")}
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


class PostgreSQLStatistics(PostgreSQL, Statistics):
    # The second of two workers that unregister waits here, and then adds to what the first one
    # wrote. The row may not exist, so a lock on it would not do.
    LOCK_COUNTERS = Statement("SELECT pg_advisory_xact_lock(hashtextextended('mqlite:tallies', 0))")

    def lock_totals(self) -> None:
        self.LOCK_COUNTERS.all(self.connection)

    # The last lock of a registration. One lock for all tasks keeps their number within its limit.
    LOCK_TASKS = Statement("SELECT pg_advisory_xact_lock(hashtextextended('mqlite:tasks', 0))")

    TRY_LOCK_TASKS = Statement("""
        SELECT 1 WHERE pg_try_advisory_xact_lock(hashtextextended('mqlite:tasks', 0))
    """)

    def lock_tasks(self, *, wait: bool) -> bool:
        return bool((self.LOCK_TASKS if wait else self.TRY_LOCK_TASKS).all(self.connection))

    # Reads the rows of the live leases, for the names of their workers. There are few of them.
    BUSY_SLOTS = Statement(f"""
        SELECT locked_by, {COUNT_STARTS.format("lock_token")}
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


statistics_store = FeatureStore[Statistics](SQLiteStatistics, PostgreSQLStatistics)
