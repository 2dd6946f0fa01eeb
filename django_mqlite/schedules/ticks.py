"""Enqueue the ticks of recurring schedules."""

from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING
from uuid import uuid4

from django.db import InterfaceError, OperationalError, connections
from django.db.backends.base.base import BaseDatabaseWrapper

from .. import timing
from ..extensions.tasks import prepare_task
from ..handlers.known_tasks import CallSkipped, Enqueue
from ..handlers.middleware import in_context, without_middleware
from ..message import Draft
from ..queue.sending.enqueue import new_messages_of
from ..queue.support.base import get_model
from ..recurrence import Schedule, properties_of
from ..store import for_connection
from ..tenants.names import digest_of
from ..types import ScheduleRecord, State
from ..utils.engines import engine_of
from ..utils.foreign_code import call_guarded, get_logger
from ..utils.sentry import own_sentry_trace
from .records import (
    AnotherProcessWasFaster,
    ScheduleLocked,
    impatient_transaction,
    parse_record,
    store_record,
)
from .store import schedules_store

if TYPE_CHECKING:
    from ..models import Message


logger = get_logger("django_mqlite")

RETRY_AFTER_MS = 60_000
"""Milliseconds until a tick that could not be enqueued is tried again."""

MAX_ERROR = 500

MISSED = "schedule %s: missed ticks were not enqueued"
FAILED = "schedule %s: a tick cannot be enqueued and will be tried again: %s"
POSTPONED = (
    "schedule %s: a tick is postponed, because another transaction holds its group, its key, its "
    "queue or the schedule"
)

SHORT_BATCH = 10
"""The most ticks that a schedule catches up on at once, if transactions must be short."""


def dispatch_due(using: str, schedule: Schedule) -> int | None:
    """Enqueue the due ticks of a schedule; return the time at which it is due next, None for never.

    A tick's message and the schedule's new position are written in one transaction, so each tick is
    enqueued once, however many processes dispatch. Reads only if another process was faster. Raises
    ScheduleLocked instead of waiting for another transaction.
    """
    try:
        return _dispatch(using, schedule)
    except AnotherProcessWasFaster:
        return timing.now_ms()
    except InterfaceError, OperationalError, ScheduleLocked:
        raise  # the worker retries
    except Exception as error:  # noqa: BLE001 - the project's code may raise anything
        with suppress(AnotherProcessWasFaster):
            _record_error(using, schedule, error_text(error))
        return timing.now_ms() + RETRY_AFTER_MS


def _dispatch(using: str, schedule: Schedule) -> int | None:
    store = schedules_store(connections[using])
    record = parse_record(store.record(schedule.name))
    if record is None or record.definition != schedule.ticks.text:
        return None  # removed or changed by a process that was started later
    if record.paused:
        return schedule.ticks.after(max(record.position, timing.now_ms()))
    due = schedule.ticks.after(record.position)
    if due is None or due > timing.now_ms():
        return due
    if schedule.reserved_until and (at := schedule.reserved_until(using, due)) > timing.now_ms():
        return at
    has_effects = schedule.enqueue_call is not None
    schedule = _with_call(schedule)  # before the lock, because a cost function may be slow
    with impatient_transaction(using) as (connection, now):
        before = store.record(schedule.name)
        record = parse_record(before)
        if record is None or record.definition != schedule.ticks.text or record.paused:
            return now  # changed since it was read: read it again
        # Lock the record first if the call has effects that a rollback cannot undo.
        unchanged = partial(store.replace_record, before=before, record=before or "")
        if has_effects and not unchanged(schedule.name, now=now):
            return now
        record, missed = enqueue_ticks(connection, schedule, record, now=now)
        store_record(connection, schedule.name, before, record, now=now)
    if missed:
        logger.warning(MISSED, schedule.name)
    return schedule.ticks.after(record.position)


def _with_call(schedule: Schedule) -> Schedule:
    if schedule.task is None or schedule.enqueue_call:
        return schedule
    return replace(schedule, enqueue_call=prepare_task(schedule))


def enqueue_ticks(
    connection: BaseDatabaseWrapper, schedule: Schedule, record: ScheduleRecord, *, now: int
) -> tuple[ScheduleRecord, bool]:
    """Enqueue the ticks after the position; return the new record, and whether any were missed."""
    ticks, missed = schedule.to_enqueue(after=record.position, until=now)
    record = replace(record, position=max(record.position, now), error="")
    is_limited = engine_of(connection).has_short_transactions
    if is_limited and schedule.catch_up == "all" and len(ticks) > SHORT_BATCH:
        ticks = ticks[:SHORT_BATCH]
        record = replace(record, position=ticks[-1])
    for tick in ticks:
        record = _enqueue_tick(connection, schedule, record, tick, now=now)
    return record, missed


def enqueue_now(
    connection: BaseDatabaseWrapper, schedule: Schedule, record: ScheduleRecord, *, now: int
) -> tuple[ScheduleRecord, Message | None]:
    """Enqueue a message between the ticks; return the new record, and the message or None."""
    if schedule.overlap == "skip" and unfinished_state(connection, record) is not None:
        return record, None
    # Not the id of a tick at this time, which would then be a duplicate.
    try:
        message = _enqueue(connection.alias, schedule, now, id_suffix=f"+{uuid4()}")
    except CallSkipped:
        return record, None
    if message.duplicate and not message.replaced:
        return replace(record, last_id=message.pk), None
    return replace(record, last_id=message.pk, last_tick=now, last_at=now), message


def _enqueue_tick(
    connection: BaseDatabaseWrapper,
    schedule: Schedule,
    record: ScheduleRecord,
    tick: int,
    *,
    now: int,
) -> ScheduleRecord:
    """Enqueue the message of a tick, unless it would overlap; return the new record."""
    if schedule.overlap == "skip" and unfinished_state(connection, record) is not None:
        return replace(record, skipped_tick=tick)
    try:
        message = _enqueue(connection.alias, schedule, tick)
    except CallSkipped:
        return replace(record, skipped_tick=tick)
    if message.duplicate and not message.replaced:  # the call of a unique task that is unfinished
        return replace(record, last_id=message.pk, skipped_tick=tick)
    return replace(record, last_id=message.pk, last_tick=tick, last_at=now)


def _enqueue(using: str, schedule: Schedule, tick: int, *, id_suffix: str = "") -> Message:
    inherited, key_suffix = schedule.context or ({}, "")
    properties = properties_of(schedule.name, tick, key_suffix and f".{digest_of(key_suffix)}")
    if schedule.task is not None:
        enqueue_call: Enqueue = schedule.enqueue_call or prepare_task(schedule)
        with own_sentry_trace():  # a Celery task continues the trace of its sender
            return enqueue_call(using, {**inherited, **properties}, key_suffix)
    options = {
        **schedule.options,
        "properties": {**inherited, **(schedule.options.get("properties") or {}), **properties},
        # Without an id of its own, a queue with a dedup_window would take it for a duplicate.
        "message_id": f"{schedule.name}@{properties['scheduled_for']}{id_suffix}",
    }
    messages = without_middleware(get_model("Message").objects.db_manager(using))
    (new,) = new_messages_of(schedule.target, [Draft(schedule.data, **options)], {})
    return messages.enqueue(schedule.target, in_context(new, inherited, key_suffix))


def unfinished_state(connection: BaseDatabaseWrapper, record: ScheduleRecord) -> str | None:
    """Return the state of the previous message if it is unfinished.

    One that has timed out counts as running until its code has stopped.
    """
    if not (id := record.last_id):
        return None
    if state := schedules_store(connection).unfinished_state(id):
        return state
    if all(lease.id != id for lease in for_connection(connection).cancellations.stored()):
        return None
    messages = get_model("Message").unscoped.using(connection.alias)
    return None if messages.filter(pk=id, dead_letter_reason="Discarded").exists() else State.LOCKED


def error_text(error: Exception) -> str:
    """Return the error as a record stores it."""
    name = type(error).__name__
    return call_guarded(lambda: f"{name}: {error}"[:MAX_ERROR], lambda _error: name)


def _record_error(using: str, schedule: Schedule, error: str) -> None:
    with impatient_transaction(using) as (connection, now):
        before = schedules_store(connection).record(schedule.name)
        record = parse_record(before)
        if record is None or record.error == error:
            return
        store_record(connection, schedule.name, before, replace(record, error=error), now=now)
    logger.error(FAILED, schedule.name, error)
