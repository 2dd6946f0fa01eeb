"""The records of recurring schedules: how far each one is, and its last message.

A schedule needs no table, because its record is a row of mqlite_meta. A process that starts deletes
the records of schedules that its code does not declare, so a second row holds a copy of each
record, and outlives it.

A schedule created at run time has other keys, which no process deletes. The primary key serves as
the index of these schedules:

- `runtime-schedule:NAME` holds the options and the record;
- `runtime-due:TIME:NAME` says when to look at the schedule next, with a time of 15 digits;
- `runtime-paused:NAME` and `runtime-failing:NAME`, with the error, are for health checks.

Only the first row decides what is enqueued. It is locked before the others are written.
"""

from abc import abstractmethod
from typing import Protocol

from ..store import FeatureStore
from ..store.base.meta import MetaRows
from ..store.base.postgresql import PostgreSQL
from ..store.base.rules import RECEIPT_LIFE_MS, RUNTIME_PREFIX
from ..store.base.sqlite import SQLite
from ..store.base.statement import Statement
from ..store.sweeps import due_key, written_time


class Schedules(MetaRows, Protocol):
    UNFINISHED_STATE: Statement
    LOCK_ROW: Statement
    TAKE_DUE: Statement

    # ':' sorts directly before ';', so each range is a prefix.
    SCHEDULE_ROWS: Statement = Statement("""
        SELECT 0, substr(key, 10), value
          FROM mqlite_meta
         WHERE key > 'schedule:' AND key < 'schedule;'
         UNION ALL
        SELECT 1, substr(key, 15), value
          FROM mqlite_meta
         WHERE key > 'schedule-copy:' AND key < 'schedule-copy;'
    """)

    def rows(self) -> list[tuple[int, str, str]]:
        """Return all records and copies: 1 for a copy, the schedule's name, and the JSON text."""
        return self.SCHEDULE_ROWS.all(self.connection)

    def record(self, name: str) -> str | None:
        """Return the record of the schedule as JSON text, or None if it has none."""
        return self._read(f"schedule:{name}")

    def delete_record(self, name: str) -> None:
        """Delete the record of the schedule, but not its copy."""
        self._take(f"schedule:{name}")

    def copy(self, name: str) -> str | None:
        """Return the copy of the schedule's record, or None if it has none."""
        return self._read(f"schedule-copy:{name}")

    def delete_copy(self, name: str) -> None:
        """Delete the copy of the schedule's record."""
        self._take(f"schedule-copy:{name}")

    ADD_SCHEDULE: Statement = Statement("""
        INSERT INTO mqlite_meta (key, value, updated_at)
        VALUES ('schedule:' || %(name)s, %(record)s, %(now)s)
        ON CONFLICT (key) DO NOTHING
    """)

    # The guard on the old value makes each tick's message unique: of two transactions that have
    # read the same record and enqueued the same tick, one changes no row here and is rolled back.
    MOVE_SCHEDULE: Statement = Statement("""
        UPDATE mqlite_meta
           SET value = %(record)s, updated_at = %(now)s
         WHERE key = 'schedule:' || %(name)s AND value = %(before)s
    """)

    def replace_record(self, name: str, *, before: str | None, record: str, now: int) -> bool:
        """Store the record and its copy if the stored one is still `before`, None for no record."""
        if before is None:
            changed = self.ADD_SCHEDULE.run(self.connection, name=name, record=record, now=now)
        else:
            changed = self.MOVE_SCHEDULE.run(
                self.connection, name=name, record=record, before=before, now=now
            )
        if changed:
            self._write(f"schedule-copy:{name}", record, now=now)
        return changed > 0

    @abstractmethod
    def limit_lock_waits(self) -> None:
        """Make the statements of this transaction fail instead of waiting long for a lock."""

    def unfinished_state(self, id: int | None) -> str | None:
        """Return the state of the message, or None if it has finished or does not exist."""
        return self.UNFINISHED_STATE.text(self.connection, id=id)

    def runtime_entry(self, name: str) -> str | None:
        """Return a schedule created at run time as JSON text, or None if there is none."""
        return self._read(RUNTIME_PREFIX + name)

    def lock_runtime_entry(self, name: str) -> str | None:
        """Return the same as runtime_entry(), and lock the schedule until the transaction ends."""
        return self.LOCK_ROW.text(self.connection, name=name)

    def lock_entry_and_read_record(self, name: str) -> tuple[str | None, str | None]:
        """Return lock_runtime_entry() and, unless that is None, record(), from one statement."""
        return self.LOCK_ROW.one(self.connection, name=name) or (None, None)

    RESERVE_NAME: Statement = Statement("""
        INSERT INTO mqlite_meta (key, value, updated_at) VALUES (%(key)s, '', %(now)s)
        ON CONFLICT (key) DO NOTHING
    """)

    def reserve_name(self, name: str, *, now: int) -> bool:
        """Add the empty row of a new schedule; return False if the name is taken."""
        return self.RESERVE_NAME.run(self.connection, key=RUNTIME_PREFIX + name, now=now) > 0

    WRITE_WITH_DUE_ROW: Statement = Statement("""
        INSERT INTO mqlite_meta (key, value, updated_at)
        VALUES (%(key)s, %(value)s, %(now)s), (%(due_key)s, '', %(now)s)
        ON CONFLICT (key) DO UPDATE SET value = excluded.value, updated_at = excluded.updated_at
    """)

    def write_runtime_entry(self, name: str, entry: str, *, due: int, now: int) -> None:
        """Store a schedule that this transaction has locked, and its due row unless `due` is 0."""
        key = RUNTIME_PREFIX + name
        if due:
            self.WRITE_WITH_DUE_ROW.run(
                self.connection, key=key, value=entry, due_key=due_key(due, name), now=now
            )
        else:
            self._write(key, entry, now=now)

    def delete_runtime_entry(self, name: str) -> None:
        """Delete a schedule, but not its index rows."""
        self._take(RUNTIME_PREFIX + name)

    DELETE_INDEX_ROWS: Statement = Statement("""
        DELETE FROM mqlite_meta
         WHERE key IN (%(due_key)s, 'runtime-paused:' || %(name)s, 'runtime-failing:' || %(name)s)
    """)

    def delete_index_rows(self, name: str, *, due: int) -> None:
        """Delete the due row with this time, and the marks of a paused or failing schedule."""
        self.DELETE_INDEX_ROWS.run(self.connection, name=name, due_key=due_key(due, name))

    def mark_due(self, name: str, at: int, *, now: int, was_locked: bool = False) -> None:
        """Make take_due() return the schedule from this time on."""
        self._write(due_key(at, name), "held" if was_locked else "", now=now)

    def mark_paused(self, name: str, *, now: int) -> None:
        """Make marked() return the schedule as paused."""
        self._write(f"runtime-paused:{name}", "", now=now)

    def mark_failing(self, name: str, error: str, *, now: int) -> None:
        """Make marked() return the schedule as failing."""
        self._write(f"runtime-failing:{name}", error, now=now)

    def take_due(self, *, until: int, limit: int) -> list[tuple[str, int, bool]]:
        """Delete the earliest due rows that are not locked; return name, time and `was_locked`."""
        rows = self.TAKE_DUE.all(self.connection, before=due_key(until + 1, ""), limit=limit)
        return [
            (key.rpartition(":")[2], written_time(key) or until, bool(value))
            for key, value in sorted(rows)
        ]

    # Index rows can outlive their schedule if another program deletes it.
    MARKED: Statement = Statement("""
        SELECT marked.key, marked.value
          FROM (SELECT key, value, substr(key, 16) AS name FROM mqlite_meta
                 WHERE key > 'runtime-paused:' AND key < 'runtime-paused;'
                 UNION ALL
                SELECT key, value, substr(key, 17) FROM mqlite_meta
                 WHERE key > 'runtime-failing:' AND key < 'runtime-failing;'
                 UNION ALL
                SELECT key, value, substr(key, 29) FROM mqlite_meta
                 WHERE key > 'runtime-due:' AND key < %(before)s) AS marked
         WHERE (SELECT 1 FROM mqlite_meta WHERE key = 'runtime-schedule:' || marked.name) = 1
    """)

    def marked(self, *, due_before: int) -> tuple[list[str], dict[str, str], dict[str, int]]:
        """Return the paused schedules, the errors of failing ones, and the times of due ones."""
        paused, errors, due = [], {}, {}
        for key, value in sorted(self.MARKED.all(self.connection, before=due_key(due_before, ""))):
            name = key.rpartition(":")[2]
            if key.startswith("runtime-paused:"):
                paused.append(name)
            elif key.startswith("runtime-failing:"):
                errors[name] = value
            elif (at := written_time(key)) is not None:
                due[name] = at
        return paused, errors, due

    ANY_DUE: Statement = Statement("""
        SELECT 1 FROM mqlite_meta AS due
         WHERE key > 'runtime-due:' AND key < 'runtime-due;'
           AND (SELECT 1 FROM mqlite_meta
                 WHERE key = 'runtime-schedule:' || substr(due.key, 29)) = 1
         ORDER BY key
         LIMIT 1
    """)

    def has_next_tick(self) -> bool:
        """Return whether any schedule created at run time is waiting for a tick."""
        return bool(self.ANY_DUE.all(self.connection))

    # No index has the dates. To keep its cost constant, this reads only the next ten due rows,
    # unless a message that was settled in the future shows that the clock was set back.
    FUTURE_ENTRIES: Statement = Statement(f"""
        SELECT name, (SELECT value FROM mqlite_meta WHERE key = 'runtime-schedule:' || name)
          FROM (SELECT substr(key, 29) AS name, updated_at FROM mqlite_meta
                 WHERE key > %(first)s AND key < 'runtime-due;'
                 ORDER BY key
                 LIMIT coalesce((SELECT 1000000 FROM mqlite_settlement_receipts
                                  WHERE expires_at > %(after)s + {RECEIPT_LIFE_MS}
                                  ORDER BY expires_at LIMIT 1), 10)) AS due
         WHERE updated_at > %(after)s
         LIMIT %(limit)s
    """)

    def future_entries(self, *, after: int, limit: int) -> list[tuple[str, str | None]]:
        """Return the name and entry of the next schedules that are dated after this time."""
        first = due_key(after, "")
        return self.FUTURE_ENTRIES.all(self.connection, first=first, after=after, limit=limit)


class SQLiteSchedules(SQLite, Schedules):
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


class PostgreSQLSchedules(PostgreSQL, Schedules):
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


schedules_store = FeatureStore[Schedules](SQLiteSchedules, PostgreSQLSchedules)
