"""Let a running `celery beat` send the ticks, if the project observes what it publishes.

Liveness probes touch a file in a receiver of after_task_publish, which Celery calls only in the
process that publishes. So beat dispatches the schedules like a worker, and *reserves* the next tick
of each. Workers send a reserved tick only if beat is late, and a tick is still sent only once.
"""

from collections.abc import Callable, Iterable
from dataclasses import replace
from functools import partial

from celery import signals
from django.db import Error, connections

from .. import timing
from ..exceptions import MqliteError
from ..models import Message
from ..recurrence import Schedule
from ..recurrence.cron import Ticks
from ..utils.foreign_code import get_logger
from .callers import reconnecting
from .runs import transaction
from .store import Records
lazy from ..schedules.records import ScheduleLocked
lazy from ..schedules.ticks import dispatch_due

logger = get_logger("django_mqlite.worker")

HEAD_START_MS = 5_000
"""The longest time for which workers leave a reserved tick to beat."""

RETRY_MS = 1_000
"""The time until beat reads a schedule again that was locked, or that no worker has stored yet."""

OUTAGE_RETRY = 5.0
"""Seconds until beat tries again after an error of the database."""


def reserved_until(name: str, ticks: Ticks, using: str, tick: int) -> int:
    """Return the time from which a worker may send the tick."""
    if Records(connections[using], timing.now_ms()).get("beat", name) != str(tick):
        return tick
    # Well before the next tick, or this one would count as missed.
    following = ticks.after(tick) or tick + 2 * HEAD_START_MS
    return min(tick + HEAD_START_MS, (tick + following) // 2)


class BeatDispatcher:
    """A replacement for the tick() of beat's scheduler, which also dispatches the schedules."""

    def __init__(self, tick: Callable[[], float], schedules: Iterable[Schedule]) -> None:
        self._tick = tick
        self._schedules = [replace(schedule, reserved_until=None) for schedule in schedules]
        self._due = {schedule.name: 0 for schedule in self._schedules}

    def __call__(self) -> float:
        """Return the seconds for which beat may sleep."""
        seconds = self._tick()
        if not (signals.after_task_publish.receivers or signals.before_task_publish.receivers):
            return seconds
        try:
            for schedule in self._schedules:
                if self._due[schedule.name] <= timing.now_ms():
                    self._due[schedule.name] = _dispatch(schedule)
        except (Error, MqliteError) as error:
            logger.warning("celery beat cannot send its ticks and will try again: %s", error)
            return min(seconds, OUTAGE_RETRY)
        return min([seconds, *((due - timing.now_ms()) / 1000 for due in self._due.values())])


def _dispatch(schedule: Schedule) -> int:
    """Send the due tick and reserve the next; return the time of the next call."""
    try:
        due = reconnecting(partial(dispatch_due, Message.objects.database, schedule))
    except ScheduleLocked:
        due = None
    if due is None:
        return timing.now_ms() + RETRY_MS
    with transaction() as rows:
        rows.put("beat", schedule.name, str(due), due + HEAD_START_MS - rows.now)
    return due
