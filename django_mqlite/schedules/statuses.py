"""List recurring schedules with their statuses, and find those with problems. Reads only."""

import heapq
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from datetime import datetime
from itertools import groupby
from typing import Any

from django.db import connections
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.models import QuerySet

from .. import timing
from ..handlers.periodic import all_schedules
from ..monitoring.inspection.explain.message import explain
from ..queue.workers import registered_workers
from ..recurrence import Schedule
from ..store.base.rules import RUNTIME_PREFIX
from ..timing import moment
from ..types import ScheduleRecord, ScheduleStatus, WorkerRecord
from ..utils.validation import checked_text
from .explain import ScheduleContext, explain_schedule, explain_unreadable
from .records import StoredSchedules, stored_schedules
from .runtime import DAMAGED, read_entry
from .store import schedules_store
from .ticks import error_text, unfinished_state

NAMES_PER_QUERY = 500


def schedule_names(rows: QuerySet[Any], *, search: str = "", after: str = "") -> Iterator[str]:
    """Yield in order the declared names, and those of the schedules created at run time in `rows`.

    The names contain `search`, ignoring case, and follow `after`.
    """
    search = checked_text(search, "search", min_length=0).lower()
    after = checked_text(after, "after", min_length=0)
    declared = sorted(name for name in all_schedules() if name > after)
    created = _created_names(rows.filter(key__icontains=search) if search else rows, after)
    return (name for name, _ in groupby(heapq.merge(declared, created)) if search in name.lower())


def _created_names(rows: QuerySet[Any], after: str) -> Iterator[str]:
    end = RUNTIME_PREFIX.replace(":", ";")  # ';' sorts directly after ':'
    keys = rows.filter(key__lt=end).order_by("key").values_list("key", flat=True)
    while page := list(keys.filter(key__gt=RUNTIME_PREFIX + after)[:NAMES_PER_QUERY]):
        for key in page:
            yield (after := key.removeprefix(RUNTIME_PREFIX))
        if len(page) < NAMES_PER_QUERY:
            return


def statuses_of(connection: BaseDatabaseWrapper, names: Sequence[str]) -> list[ScheduleStatus]:
    """Return the statuses of those schedules that exist."""
    declared = all_schedules()
    stored = stored_schedules(connection.alias) if declared.keys() & set(names) else None
    workers = tuple(registered_workers(connection.alias)) if names else ()
    statuses = []
    for name in names:
        if stored and name in declared:
            record = _declared_record(declared[name], stored)
            statuses.append(_status(connection, declared[name], record, workers))
        elif (text := schedules_store(connection).runtime_entry(name)) is not None:
            statuses.append(_created_status(connection, name, text, workers))
    return statuses


def _declared_record(schedule: Schedule, stored: StoredSchedules) -> ScheduleRecord | None:
    latest = stored.latest(schedule.name)
    if latest and latest.paused and latest.definition == schedule.ticks.text:
        return latest
    return stored.records.get(schedule.name)


def _created_status(
    connection: BaseDatabaseWrapper, name: str, text: str, workers: tuple[WorkerRecord, ...]
) -> ScheduleStatus:
    if (entry := read_entry(name, text)) is None:
        return _unreadable(name, {}, DAMAGED)
    try:
        schedule = entry.schedule()
    except (TypeError, ValueError) as error:
        return _unreadable(name, entry.options, error_text(error))
    record = replace(entry.record, definition=schedule.ticks.text)
    status = _status(connection, schedule, record, workers)
    properties = entry.context.properties if entry.context else {}
    return replace(status, options=entry.options, properties=properties)


def _unreadable(name: str, options: Mapping[str, Any], error: str) -> ScheduleStatus:
    return ScheduleStatus(
        name=name,
        definition="",
        target="",
        paused=False,
        next_run=None,
        last_run=None,
        last_message=None,
        last_outcome=None,
        explanation=explain_unreadable(name, error),
        options=options,
    )


def _status(
    connection: BaseDatabaseWrapper,
    schedule: Schedule,
    record: ScheduleRecord | None,
    workers: tuple[WorkerRecord, ...],
) -> ScheduleStatus:
    context = ScheduleContext(
        now=timing.now_ms(),
        workers=workers,
        unfinished=None if record is None else unfinished_state(connection, record),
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


def declared_statuses(connection: BaseDatabaseWrapper) -> list[ScheduleStatus]:
    """Return the statuses of the declared schedules, whose number is bounded."""
    return statuses_of(connection, sorted(all_schedules()))


def future_schedules(
    connection: BaseDatabaseWrapper, *, after: int, limit: int
) -> Iterator[tuple[Schedule, ScheduleRecord]]:
    """Yield the readable schedules created at run time that are dated after this time."""
    for name, text in schedules_store(connection).future_entries(after=after, limit=limit):
        if text and (entry := read_entry(name, text)):
            with suppress(TypeError, ValueError):
                yield entry.schedule(), entry.record


def runtime_findings(
    using: str, *, due_before: int
) -> tuple[list[str], dict[str, str], dict[str, int]]:
    """Return the paused, failing and overdue schedules that were created at run time.

    The result has the names, the errors by name, and the due times by name. Each schedule is in at
    most one of them, and the other schedules cost nothing.
    """
    paused, errors, due = schedules_store(connections[using]).marked(due_before=due_before)
    others = {*paused, *errors}
    return paused, errors, {name: at for name, at in due.items() if name not in others}
