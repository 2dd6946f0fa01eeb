"""The records of recurring schedules: read and write them, and match them to the project's code.

A process that starts replaces the records with those of its own code, even if that is older. Each
record therefore has a copy that outlives it, with the pause and the position.
"""

import json
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import asdict, dataclass, replace
from typing import Any

from django.db import OperationalError, connections
from django.db.backends.base.base import BaseDatabaseWrapper

from .. import timing
from ..exceptions import MqliteError
from ..message import LAST_VISIBLE_AT
from ..recurrence import Schedule
from ..transactions import is_lock_conflict, write_transaction
from ..types import ScheduleRecord
from ..utils.validation import MAX_INTEGER
from .store import schedules_store

KEEP_COPY_MS = 30 * 86_400_000
"""Milliseconds for which the copy of a removed schedule is kept, unless it is paused."""


class AnotherProcessWasFaster(MqliteError):
    """The record changed since it was read; the transaction is rolled back."""


class ScheduleLocked(MqliteError):
    """Another transaction holds a lock that the schedule needs; the transaction is rolled back."""


@dataclass(frozen=True, slots=True, kw_only=True)
class StoredSchedules:
    """The records and their copies by name. A damaged one is None."""

    records: Mapping[str, ScheduleRecord | None]
    copies: Mapping[str, ScheduleRecord | None]

    def current(self, schedule: Schedule) -> ScheduleRecord | None:
        """Return the record of the schedule, unless it is missing or has other ticks."""
        record = self.records.get(schedule.name)
        return record if record and record.definition == schedule.ticks.text else None

    def latest(self, name: str) -> ScheduleRecord | None:
        """Return the record, or its copy if it was deleted."""
        return self.records.get(name) or self.copies.get(name)

    def differences(self, schedules: Mapping[str, Schedule], *, complete: bool) -> list[str]:
        """Return the names that are new or have other ticks; if `complete`, also removed ones.

        A paused record is never removed, so that its pause outlasts a deployment without it.
        """
        running = {name for name, record in self.records.items() if not (record and record.paused)}
        removed = running - schedules.keys() if complete else set()
        return sorted(removed | {name for name in schedules if not self.current(schedules[name])})

    def due_times(self, schedules: Mapping[str, Schedule]) -> dict[str, int]:
        """Return the time at which each schedule is due, without those that have other ticks."""
        return {
            name: due
            for name, schedule in schedules.items()
            if (record := self.current(schedule))
            and (due := schedule.ticks.after(record.position)) is not None
        }


def stored_schedules(using: str) -> StoredSchedules:
    """Return all records and copies, from one statement."""
    connection = connections[using]
    rows: dict[bool, dict[str, ScheduleRecord | None]] = {False: {}, True: {}}
    for is_copy, name, text in schedules_store(connection).rows():
        rows[bool(is_copy)][name] = parse_record(text)
    return StoredSchedules(records=rows[False], copies=rows[True])


def waits_for_clock(schedule: Schedule, record: ScheduleRecord, *, now: int) -> bool:
    """Return whether the schedule will omit ticks because the clock was set back.

    A single tick that has run early does not count.
    """
    if record.paused or record.position <= now + timing.CLOCK_TOLERANCE_MS:
        return False
    tick = schedule.ticks.after(now)
    if tick == record.last_tick:
        tick = schedule.ticks.after(record.last_tick)
    return tick is not None and tick <= record.position


@contextmanager
def impatient_transaction(using: str) -> Iterator[tuple[BaseDatabaseWrapper, int]]:
    """Open a write transaction that raises ScheduleLocked instead of waiting for another one.

    The loop that dispatches also claims and settles. On SQLite, there is only the write lock, for
    which all of them have to wait.
    """
    is_outermost = connections[using].get_autocommit()
    try:
        with write_transaction(using) as (connection, now):
            if is_outermost:  # the limit would last until the end of the caller's transaction
                schedules_store(connection).limit_lock_waits()
            yield connection, now
    except OperationalError as error:
        if is_lock_conflict(error):
            raise ScheduleLocked from error
        raise


def sync_schedules(
    using: str, schedules: Mapping[str, Schedule], *, complete: bool = True, resume: bool = False
) -> StoredSchedules:
    """Add and update the records of these schedules, and return what is stored afterwards.

    A new schedule, and one whose ticks have changed, starts with its next tick; with `resume`, it
    continues at the last position. If `complete`, the records of other schedules are deleted.
    Writes only if something has changed, and skips a record that another transaction holds.
    """
    stored = stored_schedules(using)
    names = stored.differences(schedules, complete=complete)
    for name in names:
        with (
            suppress(AnotherProcessWasFaster, ScheduleLocked),
            impatient_transaction(using) as (connection, now),
        ):
            if name in schedules:
                _start(connection, schedules[name], resume=resume, now=now)
            else:
                _copy(connection, name, now=now)
                schedules_store(connection).delete_record(name)
    return stored_schedules(using) if names else stored


def _start(connection: BaseDatabaseWrapper, schedule: Schedule, *, resume: bool, now: int) -> None:
    before, record = read_record(connection, schedule, now=now, resume=resume)
    if record.definition != schedule.ticks.text:
        record = _with_ticks(record, schedule, position=record.position if resume else now)
    store_record(connection, schedule.name, before, record, now=now)


def delete_expired_copies(using: str, stored: StoredSchedules) -> None:
    """Delete the copies of the schedules that were removed more than KEEP_COPY_MS ago."""
    expired_at = timing.now_ms() - KEEP_COPY_MS
    expired = [
        name
        for name, copy in stored.copies.items()
        if name not in stored.records
        and not (copy and (copy.paused or copy.position >= expired_at))
    ]
    for name in expired:
        with (
            suppress(AnotherProcessWasFaster, ScheduleLocked),
            impatient_transaction(using) as (connection, now),
        ):
            schedules_store(connection).delete_copy(name)
            _copy(connection, name, now=now)  # if another process has just restored the record


def _copy(connection: BaseDatabaseWrapper, name: str, *, now: int) -> None:
    before = schedules_store(connection).record(name)
    if record := parse_record(before):
        store_record(connection, name, before, record, now=now)


def read_record(
    connection: BaseDatabaseWrapper, schedule: Schedule, *, now: int, resume: bool = False
) -> tuple[str | None, ScheduleRecord]:
    """Return the stored text and its record, which may have other ticks than the schedule.

    A missing record is restored from its copy, and starts now unless `resume` is True. Requires a
    write transaction, because a record that another program has damaged is deleted.
    """
    store = schedules_store(connection)
    text = store.record(schedule.name)
    if record := parse_record(text):
        return text, record
    if text is not None:
        store.delete_record(schedule.name)
    copy = parse_record(store.copy(schedule.name))
    if copy is None:
        return None, ScheduleRecord(definition=schedule.ticks.text, position=now)
    return None, _with_ticks(copy, schedule, position=copy.position if resume else now)


def _with_ticks(record: ScheduleRecord, schedule: Schedule, *, position: int) -> ScheduleRecord:
    return replace(record, definition=schedule.ticks.text, position=position, error="")


def store_record(
    connection: BaseDatabaseWrapper,
    name: str,
    before: str | None,
    record: ScheduleRecord,
    *,
    now: int,
) -> None:
    """Store the record and its copy; raise AnotherProcessWasFaster unless `before` is stored."""
    text = json.dumps(asdict(record))
    if not schedules_store(connection).replace_record(name, before=before, record=text, now=now):
        raise AnotherProcessWasFaster(f"The record of schedule {name!r} has changed.")


_FIELDS = ScheduleRecord.__annotations__


def parse_record(text: str | None) -> ScheduleRecord | None:
    """Return the record; None if there is none, or another program has damaged it."""
    try:
        return record_of(json.loads(text or "null"))
    except ValueError, RecursionError:
        return None


def record_of(document: Any) -> ScheduleRecord | None:
    """Return the record in a JSON value, or None if the value is not a valid record."""
    try:
        record = ScheduleRecord(**{k: v for k, v in document.items() if k in _FIELDS})
    except AttributeError, TypeError:
        return None
    is_valid = all(
        type(value := getattr(record, name)) is kind and (kind is str or 0 <= value <= MAX_INTEGER)
        for name, kind in _FIELDS.items()
    )
    return record if is_valid and record.position <= LAST_VISIBLE_AT else None
