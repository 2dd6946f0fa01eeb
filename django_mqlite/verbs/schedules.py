"""Recurring schedules: dispatch due ticks, pause, resume, run now, and explain."""

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from datetime import datetime
from typing import TYPE_CHECKING
from uuid import uuid4

from django.db import InterfaceError, OperationalError, connections
from django.db.backends.base.base import BaseDatabaseWrapper

from .. import timing
from ..exceptions import ScheduleNotFound
from ..handlers import prepare_task
from ..handlers.middleware import without_middleware
from ..handlers.periodic import all_schedules
from ..schedules import Schedule, properties_of
from ..store import for_connection
from ..timing import moment
from ..transactions import write_transaction
from ..types import ScheduleRecord, ScheduleStatus, WorkerRecord
from ..utils.foreign_code import call_guarded, get_logger
from ..utils.validation import checked_text
from .explain import explain
from .explain_schedule import ScheduleContext, explain_schedule
from .schedule_records import (
    AnotherProcessWasFaster,
    ScheduleHeld,
    StoredSchedules,
    impatient_transaction,
    parse_record,
    read_record,
    store_record,
    stored_schedules,
)
from .support.base import M, Verbs, get_model
from .support.decorator import async_twin, verb
from .workers import registered_workers

if TYPE_CHECKING:
    from ..models import Message

logger = get_logger("django_mqlite")

RETRY_AFTER_MS = 60_000
"""Milliseconds until a tick that could not be enqueued is tried again."""

MAX_ERROR = 500


def stored_definitions(using: str) -> dict[str, str]:
    """Return the definition of each schedule as it was stored by the process that started last.

    Removed schedules that keep their record because they are paused are left out.
    """
    return {
        name: record.definition
        for name, record in stored_schedules(using).records.items()
        if record and (name in all_schedules() or not record.paused)
    }


def dispatch_due(using: str, schedule: Schedule) -> int | None:
    """Enqueue the due ticks of a schedule; return the time at which it is due next, None for never.

    A tick's message and the schedule's new position are written in one transaction, so each tick is
    enqueued once, however many processes dispatch. Reads only if another process was faster. Raises
    ScheduleHeld instead of waiting for another transaction.
    """
    try:
        return _dispatch(using, schedule)
    except AnotherProcessWasFaster:
        return timing.now_ms()
    except (InterfaceError, OperationalError, ScheduleHeld):
        raise  # the worker retries
    except Exception as error:  # noqa: BLE001 - the project's code may raise anything
        with suppress(AnotherProcessWasFaster):
            _record_error(using, schedule, _error_text(error))
        return timing.now_ms() + RETRY_AFTER_MS


def _dispatch(using: str, schedule: Schedule) -> int | None:
    store = for_connection(connections[using])
    record = parse_record(store.schedules.record(schedule.name))
    if record is None or record.definition != schedule.ticks.text:
        return None  # removed or changed by a process that was started later
    if record.paused:
        return schedule.ticks.after(max(record.position, timing.now_ms()))
    due = schedule.ticks.after(record.position)
    if due is None or due > timing.now_ms():
        return due
    with impatient_transaction(using) as (connection, now):
        before = store.schedules.record(schedule.name)
        record = parse_record(before)
        if record is None or record.definition != schedule.ticks.text or record.paused:
            return now  # changed since it was read: read it again
        ticks, missed = schedule.to_enqueue(after=record.position, until=now)
        record = replace(record, position=max(record.position, now), error="")
        for tick in ticks:
            record = _enqueue_tick(connection, schedule, record, tick, now=now)
        store_record(connection, schedule.name, before, record, now=now)
    if missed:
        logger.warning("schedule %s: missed ticks were not enqueued", schedule.name)
    return schedule.ticks.after(record.position)


def _enqueue_tick(
    connection: BaseDatabaseWrapper,
    schedule: Schedule,
    record: ScheduleRecord,
    tick: int,
    *,
    now: int,
) -> ScheduleRecord:
    """Enqueue the message of a tick, unless it would overlap; return the new record."""
    if schedule.overlap == "skip" and _unfinished_state(connection, record) is not None:
        return replace(record, skipped_tick=tick)
    message = _enqueue(connection.alias, schedule, tick)
    if message.duplicate:  # the call of a unique task that is unfinished
        return replace(record, last_id=message.pk, skipped_tick=tick)
    return replace(record, last_id=message.pk, last_tick=tick, last_at=now)


def _enqueue(using: str, schedule: Schedule, tick: int, *, id_suffix: str = "") -> "Message":
    properties = properties_of(schedule.name, tick)
    if schedule.task is not None:
        return prepare_task(schedule)(using, properties)
    options = {
        **schedule.options,
        "properties": {**(schedule.options.get("properties") or {}), **properties},
        # Without an id of its own, a queue with a dedup_window would take it for a duplicate.
        "message_id": f"{schedule.name}@{properties['scheduled_for']}{id_suffix}",
    }
    messages = without_middleware(get_model("Message").objects.db_manager(using))
    return messages.enqueue(schedule.target, schedule.data, **options)


def _unfinished_state(connection: BaseDatabaseWrapper, record: ScheduleRecord) -> str | None:
    """Return the state of the previous message if it is unfinished."""
    if not record.last_id:
        return None
    return for_connection(connection).schedules.unfinished_state(record.last_id)


def _error_text(error: Exception) -> str:
    name = type(error).__name__
    return call_guarded(lambda: f"{name}: {error}"[:MAX_ERROR], lambda _error: name)


def _record_error(using: str, schedule: Schedule, error: str) -> None:
    with impatient_transaction(using) as (connection, now):
        before = for_connection(connection).schedules.record(schedule.name)
        record = parse_record(before)
        if record is None or record.error == error:
            return
        store_record(connection, schedule.name, before, replace(record, error=error), now=now)
    logger.error(
        "schedule %s: a tick cannot be enqueued and will be tried again: %s", schedule.name, error
    )


class ScheduleVerbs(Verbs[M]):
    """List, pause, resume and run the project's recurring schedules."""

    @verb
    def statuses(self) -> list[ScheduleStatus]:
        """Return the status of every schedule, sorted by name. Reads only.

        Raises HandlersNotImported, and ImproperlyConfigured for an invalid schedule.
        """
        schedules = all_schedules()
        stored = stored_schedules(self.connection.alias)
        workers = registered_workers(self.database) if schedules else []
        return [self._status(schedules[name], stored, workers) for name in sorted(schedules)]

    astatuses = async_twin(statuses)

    @verb
    def status(self, name: str) -> ScheduleStatus:
        """Return a schedule's status. Raises ScheduleNotFound, which suggests a similar name."""
        schedule = self._named(name)
        stored = stored_schedules(self.connection.alias)
        return self._status(schedule, stored, registered_workers(self.database))

    astatus = async_twin(status)

    @verb
    def pause(self, name: str) -> bool:
        """Stop the schedule until resume(); return False if it is already paused.

        Ticks during the pause are never enqueued. Raises ScheduleNotFound.
        """
        return self._set_paused(name, True)

    apause = async_twin(pause)

    @verb
    def resume(self, name: str) -> bool:
        """Resume the schedule from its next tick; return False if the schedule is not paused."""
        return self._set_paused(name, False)

    aresume = async_twin(resume)

    def _set_paused(self, name: str, paused: bool) -> bool:
        schedule = self._named(name)
        with write_transaction(self.database) as (connection, now):
            before, record = read_record(connection, schedule, now=now)
            if record.paused == paused:
                return False
            position = record.position if paused else max(record.position, now)
            record = replace(record, paused=paused, position=position)
            store_record(connection, name, before, record, now=now)
        return True

    @verb
    def run_now(self, name: str) -> "Message | None":
        """Enqueue the schedule's message now, and return it; the next tick does not change.

        Returns None, and enqueues nothing, if the previous message is unfinished and the schedule
        has `overlap` "skip", or if the task is unique and the same call is unfinished. Works even
        while the schedule is paused. Raises ScheduleNotFound, and the errors of enqueue().
        """
        schedule = self._named(name)
        with write_transaction(self.database) as (connection, now):
            before, record = read_record(connection, schedule, now=now)
            if schedule.overlap == "skip" and _unfinished_state(connection, record) is not None:
                return None
            # Not the id of a tick at this time, which would then be a duplicate.
            message = _enqueue(self.database, schedule, now, id_suffix=f"+{uuid4()}")
            record = replace(record, last_id=message.pk)
            if not message.duplicate:
                record = replace(record, last_tick=now, last_at=now)
            store_record(connection, name, before, record, now=now)
        return None if message.duplicate else message

    arun_now = async_twin(run_now)

    def _named(self, name: str) -> Schedule:
        schedules = all_schedules()
        name = checked_text(name, "name")
        if name not in schedules:
            raise ScheduleNotFound(name, schedules)
        return schedules[name]

    def _status(
        self, schedule: Schedule, stored: StoredSchedules, workers: Sequence[WorkerRecord]
    ) -> ScheduleStatus:
        connection = self.connection
        record, latest = stored.records.get(schedule.name), stored.latest(schedule.name)
        if latest and latest.paused and latest.definition == schedule.ticks.text:
            record = latest
        context = ScheduleContext(
            now=timing.now_ms(),
            workers=tuple(workers),
            unfinished=None if record is None else _unfinished_state(connection, record),
        )
        explanation = explain_schedule(schedule, record, context)
        next_run = explanation.facts["next_run"]
        last = record.last_id if record else 0
        return ScheduleStatus(
            name=schedule.name,
            definition=schedule.ticks.text,
            target=schedule.target,
            paused=record.paused if record else False,
            next_run=None if next_run is None else datetime.fromisoformat(next_run),
            last_run=moment(record.last_at) if record else None,
            last_message=last or None,
            last_outcome=explain(connection, last) if last else None,
            explanation=explanation,
        )
