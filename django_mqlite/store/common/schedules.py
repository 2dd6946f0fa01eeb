"""The records of recurring schedules: how far each one is, and its last message.

A schedule is declared in the project's code. Its record is a row of mqlite_meta, so a schedule
needs no table. A process that starts deletes the records of schedules that it does not have, so a
second row holds a copy of each record, and outlives it.
"""

from abc import abstractmethod
from typing import Protocol

from ..statement import Statement
from .meta import MetaRows


class Schedules(MetaRows, Protocol):
    UNFINISHED_STATE: Statement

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
