"""Celery's `beat_schedule` as recurring schedules."""

import re
from collections.abc import Collection, Iterator, Mapping
from concurrent.futures import Future
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime
from functools import partial
from hashlib import sha256
from itertools import pairwise
from typing import Any
from zoneinfo import ZoneInfo

from celery import schedules
from celery.backends.base import DisabledBackend
from celery.beat import PersistentScheduler, ScheduleEntry, Scheduler
from django.apps import apps
from django.db import Error, connections

from ..models import Message
from ..recurrence import Schedule
from ..recurrence.cron import SHORTEST_PERIOD_MS, Cron, Every, Ticks
from ..schedules.store import schedules_store
from ..timing import epoch_ms
from ..utils.validation import NAME
from .callers import reconnecting
from .exceptions import NotSupported
from .project import celery_app, celery_apps, import_tasks, is_broker_of
from .reserved_ticks import BeatDispatcher, reserved_until
from .sending.by_name import sender_of
from .settings import is_set


@dataclass(frozen=True)
class CronOnWeekdays(Cron):
    """The ticks on some days of the week. Celery requires both day fields to match, cron either."""

    weekdays: frozenset[int]

    @property
    def text(self) -> str:
        return f"{super().text} if the day of the week is {_field(self.weekdays, range(7))}"

    def _from(self, ms: int) -> Iterator[int]:
        while (tick := next(super()._from(ms), None)) is not None:
            at, ms = datetime.fromtimestamp(tick // 1000, ZoneInfo(self.timezone)), tick
            if at.isoweekday() % 7 in self.weekdays:
                yield tick
            else:  # skip the rest of the day
                ms = max(tick, epoch_ms(at.replace(hour=23, minute=59)))


def runs_own_beat(app: Any) -> bool:
    """Return whether the project keeps running `celery beat`, which then sends every entry."""
    return apps.is_installed("django_celery_beat") or is_set(app, "beat_scheduler")


def beat_schedules() -> dict[tuple[Any, str], Schedule]:
    """Return the schedules by app and key. Apps that read the same settings share them."""
    merged: dict[tuple[Any, str], Schedule] = {}
    ordered = sorted(celery_apps(), key=lambda app: str(app.main))
    for app in ordered:
        taken = {schedule.name for schedule in merged.values()}
        for key, schedule in read_entries(app, taken)[0].items():
            earlier = (other for other in ordered if (other, key) in merged)
            twins = [
                other for other in earlier if _entries(other).get(key) == _entries(app).get(key)
            ]
            merged[app, key] = merged[twins[0], key] if twins else schedule
    return merged


def read_entries(
    app: Any, taken: Collection[str] = ()
) -> tuple[dict[str, Schedule], dict[str, Exception]]:
    """Return the schedules that workers dispatch, and the error of each other entry by its key."""
    if not is_broker_of(app) or runs_own_beat(app):
        return {}, {}
    import_tasks(app)
    accepted, refused, names = {}, {}, set(taken)
    for key, fields in _entries(app).items():
        try:
            entry = ScheduleEntry(**dict(fields, name=str(key), app=app))
            accepted[entry.name] = schedule = _schedule(_name(entry, names), entry)
            names.add(schedule.name)
        except Exception as error:  # noqa: BLE001 - the other entries still run
            refused[str(key)] = error
    return accepted, refused


def prepare_beat(sender: Any, **_: Any) -> None:
    """Receive the signal beat_init."""
    if read_entries(sender.app)[0]:
        check_scheduler(sender.app, type(sender.scheduler))
        _share_ticks_with_workers(sender.scheduler)
    reconnect_before_ticks(sender.scheduler)


def check_scheduler(app: Any, scheduler: type) -> None:
    """Exit if only the command line names the scheduler: workers would send its entries too."""
    if scheduler not in (Scheduler, PersistentScheduler) and read_entries(app)[0]:
        path = f"{scheduler.__module__}:{scheduler.__name__}"
        raise SystemExit(  # Celery only logs the other errors of a receiver
            "The workers of django-mqlite already send the tasks of beat_schedule. Set "
            f"CELERY_BEAT_SCHEDULER = {path!r} to leave all entries to this scheduler."
        )


def _share_ticks_with_workers(scheduler: Any) -> None:
    """Let beat's own timer send only the entries for which no worker has stored a schedule."""
    scheduler.app.set_current()
    by_key, app, apply = beat_schedules(), celery_app(), scheduler.apply_entry

    def apply_entry(entry: Any, producer: Any = None) -> None:
        schedule = by_key.get((app, str(entry.name)))
        if schedule is None or not _may_be_stored(schedule.name):
            apply(entry, producer=producer)

    own = [schedule for (owner, _), schedule in by_key.items() if owner is app]
    scheduler.apply_entry, scheduler.tick = apply_entry, BeatDispatcher(scheduler.tick, own)


def _may_be_stored(name: str) -> bool:
    with suppress(Error):
        return (
            reconnecting(
                partial(schedules_store(connections[Message.objects.database]).record, name)
            )
            is not None
        )
    return True


def reconnect_before_ticks(scheduler: Any) -> None:
    """Let `celery beat` replace a broken connection, which Django does only around requests."""
    send = scheduler.apply_async

    def apply_async(*args: Any, **options: Any) -> Any:
        connection = connections[Message.objects.database]
        if connection.connection is not None and not connection.is_usable():
            connection.close()
        return send(*args, **options)

    scheduler.apply_async = apply_async


def _entries(app: Any) -> dict[Any, Any]:
    """Return the entries, with beat's daily cleanup for a backend that needs one."""
    scheduler = Scheduler(app, lazy=True)
    with suppress(Exception):  # a check reports a backend that cannot be loaded
        if not isinstance(app.backend, DisabledBackend):
            scheduler.install_default_entries({})
    return {**scheduler.data, **(app.conf.beat_schedule or {})}


def _name(entry: Any, taken: Collection[str]) -> str:
    """Return the key if it is a valid name, and otherwise a name that every process agrees on."""
    name = key = re.sub(r" at 0x[0-9a-fA-F]+", "", entry.name)
    # The key of an unnamed add_periodic_task() is the call, whose arguments must not be shown.
    words = re.findall(r"[A-Za-z0-9][A-Za-z0-9._-]*", key.partition("(")[0])
    while not NAME.fullmatch(name) or name in taken:
        key = sha256(key.encode(errors="replace")).hexdigest()
        name = f"{'-'.join(words)[:100] or 'beat'}-{key[:8]}"
    return name


def _schedule(name: str, entry: Any) -> Schedule:
    if not isinstance(entry.task, str):
        raise NotSupported("its 'task' must be the name of a task")
    entry.args, entry.kwargs = list(entry.args or ()), dict(entry.kwargs)
    headers = {**(entry.options.get("headers") or {}), "celery_beat_task": True}
    entry.options = {**entry.options, "headers": headers}
    return Schedule(
        name=name,
        ticks=(ticks := _ticks(entry.schedule)),
        task=entry.task,
        enqueue_call=partial(_send_tick, entry),
        reserved_until=partial(reserved_until, name, ticks),
    )


def _send_tick(entry: Any, using: str, properties: Mapping[str, str], key_suffix: str = "") -> Any:
    """Send the entry through Scheduler.apply_entry(), which monitors such as Sentry Crons wrap."""
    options = {**entry.options, "headers": dict(entry.options["headers"])}
    sent: Future[Message] = Future()

    def apply_async(entry: Any, **_: Any) -> None:
        send = sender_of(entry.app, entry.task, entry.args, entry.kwargs, entry.options)
        try:
            sent.set_result(send(using, properties, key_suffix))
        except Exception as error:  # noqa: BLE001 - apply_entry() would only log it
            sent.set_exception(error)

    scheduler = Scheduler(entry.app, lazy=True)
    scheduler.apply_async = apply_async
    scheduler.apply_entry(ScheduleEntry(**dict(entry, options=options)))
    return sent.result(timeout=0)


def _ticks(when: Any) -> Ticks:
    if type(when) not in (schedules.schedule, schedules.crontab):
        raise NotSupported(f"its schedule is a {type(when).__name__}, not an interval or a crontab")
    if when.nowfun or getattr(when, "relative", False):
        raise NotSupported(f"its schedule sets {'nowfun' if when.nowfun else 'relative'}")
    if type(when) is schedules.schedule:
        if (period_ms := round(when.seconds * 1000)) < SHORTEST_PERIOD_MS:
            raise NotSupported("its interval is shorter than 1 s")
        return Every(period_ms)
    if not isinstance(zone := getattr(when.tz, "key", None), str):
        raise NotSupported("its time zone has no name, which CELERY_TIMEZONE must supply")
    days, weekdays = _field(when.day_of_month, range(1, 32)), _field(when.day_of_week, range(7))
    fields = [_field(when.minute, range(60)), _field(when.hour, range(24)), days]
    expression = " ".join([*fields, _field(when.month_of_year, range(1, 13))])
    cron = Cron.parse(f"{expression} {weekdays if days == '*' else '*'}", zone, "crontab")
    if "*" in (days, weekdays):
        return cron
    return CronOnWeekdays(cron.expression, zone, frozenset(when.day_of_week))


def _field(values: Collection[int], allowed: range) -> str:
    """Return a field of a cron expression; never "*/2", which repeats with an hour of the clock."""
    numbers = sorted(values)
    if numbers == list(allowed):
        return "*"
    steps = {later - earlier for earlier, later in pairwise(numbers)}
    if len(numbers) > 2 and len(steps) == 1:
        return f"{numbers[0]}-{numbers[-1]}/{steps.pop()}".removesuffix("/1")
    if not numbers:
        raise NotSupported("a field of its crontab is empty")
    return ",".join(map(str, numbers))
