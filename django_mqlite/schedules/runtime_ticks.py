"""Dispatch the schedules created at run time, in batches."""

import time
from collections.abc import Container
from dataclasses import dataclass, replace
from functools import partial

from django.db import transaction
from django.db.backends.base.base import BaseDatabaseWrapper

from ..message.former_names import current_path
from ..recurrence import Schedule
from ..transactions import after_commit, can_commit, is_lock_conflict
from ..types import ScheduleRecord
from ..utils.foreign_code import get_logger
from .records import impatient_transaction, parse_record
from .runtime import DAMAGED, Entry, KnownTasks, prepared, read_entry, store_entry
from .store import schedules_store
from .ticks import FAILED, MISSED, POSTPONED, RETRY_AFTER_MS, enqueue_ticks, error_text

logger = get_logger("django_mqlite")

BATCH = 20
"""The most schedules of one transaction. PostgreSQL slows down beyond 64 savepoints."""

BATCH_SECONDS = 0.05
"""A batch ends early after this time, because claims and other writers wait for it."""

POSTPONE_MS = 1_000
"""Milliseconds until a tick is retried after another transaction has blocked it."""

DECLARED_TOO = (
    "the project's code declares a schedule with the same name, which runs instead; delete the one "
    "that was created at run time, or rename the declared one"
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Project:
    """The names of the schedules that the code of this process declares, and its tasks."""

    declared: Container[str]
    known_tasks: KnownTasks


class Calls:
    """The calls of one batch. A cost function may be slow, so it runs between two transactions."""

    def __init__(self, project: Project) -> None:
        self.project = project
        self.postponed: list[Entry] = []
        self._ready: dict[str, tuple[object, Schedule | Exception]] = {}
        """By name, the options of a postponed schedule and the result of prepared()."""

    def postpone(self, entry: Entry) -> bool:
        """Return True if the call has to wait for prepare_postponed()."""
        if self._ready_for(entry) or not (path := entry.options.get("task")):
            return False
        tasks = self.project.known_tasks()
        if (task := tasks.get(current_path(path, tasks))) is None or not task.has_cost_function:
            return False
        self.postponed.append(entry)
        return True

    def prepare_postponed(self) -> None:
        for entry in self.postponed:
            try:
                self._ready[entry.name] = entry.options, self.schedule_of(entry)
            except Exception as error:  # noqa: BLE001 - the next transaction records it
                self._ready[entry.name] = entry.options, error

    def schedule_of(self, entry: Entry) -> Schedule:
        """Return the schedule with its checked call."""
        if isinstance(ready := self._ready_for(entry), Exception):
            raise ready
        return ready or prepared(entry.schedule(), self.project.known_tasks)

    def _ready_for(self, entry: Entry) -> Schedule | Exception | None:
        options, ready = self._ready.get(entry.name, (None, None))
        return ready if options == entry.options else None


def dispatch_batch(using: str, project: Project, *, until: int) -> int:
    """Enqueue the ticks of some schedules that are due at `until`; return the number of schedules.

    A tick's message and the new position are written together while the schedule is locked, so each
    tick is enqueued once. A schedule that fails or is locked is tried again later, behind those
    that are due now. Raises ScheduleLocked if even that cannot be written.
    """
    count = _dispatch_some(using, calls := Calls(project), until=until)
    if calls.postponed:
        calls.prepare_postponed()
        _dispatch_some(using, calls, until=until)
    return count


def _dispatch_some(using: str, calls: Calls, *, until: int) -> int:
    with impatient_transaction(using) as (connection, now):
        store, deadline = schedules_store(connection), time.monotonic() + BATCH_SECONDS
        due = store.take_due(until=min(until, now), limit=BATCH)
        for number, (name, at, was_locked) in enumerate(due):
            if number and time.monotonic() > deadline:
                store.mark_due(name, at, now=now, was_locked=was_locked)
            elif not _dispatch_unless_locked(connection, name, calls, at=at, now=now):
                store.mark_due(name, now + POSTPONE_MS, now=now, was_locked=True)
                if not was_locked:
                    after_commit(using, partial(logger.warning, POSTPONED, name))
    return len(due)


def _dispatch_unless_locked(
    connection: BaseDatabaseWrapper, name: str, calls: Calls, *, at: int, now: int
) -> bool:
    """Dispatch one schedule or record its error; return False if another transaction holds it.

    `at` is the time of the due row that has been taken.
    """
    schedules = schedules_store(connection)
    try:
        try:
            with transaction.atomic(connection.alias):
                text, declared = schedules.lock_entry_and_read_record(name)
                entry = _active_entry(connection, name, text, now=now)
                if entry and calls.postpone(entry):
                    schedules.mark_due(name, at, now=now)
                elif entry:
                    has_rows = entry.due != at or bool(entry.record.error)
                    entry = replace(entry, has_index_rows=has_rows)
                    _dispatch(connection, entry, calls, parse_record(declared), now=now)
        except Exception as error:  # the project's code may raise anything
            if is_lock_conflict(error) or not can_commit(connection.alias):
                raise
            with transaction.atomic(connection.alias):
                text = schedules.lock_runtime_entry(name)
                if entry := _active_entry(connection, name, text, now=now):
                    _fail(connection, entry, error_text(error), now + RETRY_AFTER_MS, now=now)
    except Exception as error:
        if not is_lock_conflict(error):
            raise
        return False
    return True


def _active_entry(
    connection: BaseDatabaseWrapper, name: str, text: str | None, *, now: int
) -> Entry | None:
    """Return the entry; None if it is deleted, paused or damaged, and so needs no due row."""
    if text is None:
        return None
    if (entry := read_entry(name, text)) is None:
        schedules_store(connection).mark_failing(name, DAMAGED, now=now)
        after_commit(connection.alias, partial(logger.error, "schedule %s: %s", name, DAMAGED))
        return None
    return None if entry.record.paused else entry


def _dispatch(
    connection: BaseDatabaseWrapper,
    entry: Entry,
    calls: Calls,
    declared: ScheduleRecord | None,
    *,
    now: int,
) -> None:
    """Enqueue the due ticks. `declared` is the record of a declared schedule with the same name."""
    record = entry.record
    if entry.name in calls.project.declared or (declared and not declared.paused):
        # Drop the tick, or it would be caught up although the declared schedule has run.
        record = replace(record, position=max(record.position, now))
        due = entry.schedule().ticks.after(record.position)
        _fail(connection, replace(entry, record=record), DECLARED_TOO, due, now=now)
        return
    schedule = calls.schedule_of(entry)
    record, missed = enqueue_ticks(connection, schedule, record, now=now)
    due = schedule.ticks.after(record.position)
    store_entry(connection, replace(entry, record=record), due=due, now=now)
    if missed:
        after_commit(connection.alias, partial(logger.warning, MISSED, entry.name))


def _fail(
    connection: BaseDatabaseWrapper, entry: Entry, error: str, retry_at: int | None, *, now: int
) -> None:
    failing = replace(entry, record=replace(entry.record, error=error))
    store_entry(connection, failing, due=retry_at, now=now)
    if error != entry.record.error:
        after_commit(connection.alias, partial(logger.error, FAILED, entry.name, error))
