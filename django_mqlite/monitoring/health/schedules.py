"""The checks of recurring schedules, of the modules that declare them, and of expiring work."""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from datetime import datetime
from itertools import islice

from django.utils.translation import gettext as _

from ...handlers.periodic import import_errors
from ...limits import KeyLimits
from ...queue.upkeep.dropped_ticks import Drops, key_of_queue
from ...queue.workers import parse_object
from ...recurrence import Schedule, schedule_of
from ...schedules.records import waits_for_clock
from ...schedules.runtime import read_entry
from ...schedules.statuses import future_schedules
from ...schedules.store import schedules_store
from ...timing import epoch_ms
from ...types import ScheduleRecord, State
from ...utils.formatting import first_names, format_ticks, format_time
from ..inspection.explain.context import commands_for
from ..pace import bursts_at_rate
from ..statistics.slots import leases_in_slots, slots_for
from ..store.health import FailedMessage
from .calls import is_usual
from .failures import MIN_FAILED, failing_since, is_failing, is_proof, task_fails
from .queues import expiry_advice, is_at_rate, is_busy, stack_advice, without_worker
from .survey import DEAD_LETTERS_COUNT_MS, Names, Survey, Symptom

MAX_LISTED = 10
"""The most schedules that are named for one kind of problem, if there can be thousands."""

MAX_EXAMINED = 50
"""The most schedules whose failed ticks are examined."""

MIN_SKIPPED = 10
"""A slow run may make a schedule skip fewer ticks in a row."""


def _declared(survey: Survey) -> Iterator[tuple[str, Schedule, ScheduleRecord | None]]:
    """Yield the schedules that are not paused, each with its record if a worker has loaded it."""
    for name, schedule in sorted(survey.schedules.declared.items()):
        record = survey.schedules.stored.records.get(name)
        if not survey.schedules.is_paused(name):
            is_loaded = record and record.definition == schedule.ticks.text
            yield name, schedule, record if is_loaded else None


def _overdue_ticks(survey: Survey) -> dict[str, int]:
    ticks = {n: s.ticks.after(r.position) for n, s, r in _declared(survey) if r and not r.error}
    return {name: at for name, at in ticks.items() if at and survey.is_old(at)}


def _errors_of_workers(survey: Survey) -> list[str]:
    """Return the import errors that only workers have. They explain why schedules have stopped."""
    return [
        _("In worker %(worker)s: %(error)s") % {"worker": worker.worker, "error": error}
        for worker in survey.live
        for error in worker.import_errors
        if error not in survey.schedules.errors
    ]


def broken_code(survey: Survey) -> Iterator[Symptom]:
    known, of_workers = survey.schedules, _errors_of_workers(survey)
    missing = known.stored.records.keys() - known.declared.keys() if known.may_lack else ()
    stopped = sorted(name for name in missing if not known.is_paused(name))
    if of_workers:
        stopped += [name for name, _schedule, record in _declared(survey) if not record]
        stopped += _overdue_ticks(survey)
    if errors := [*known.errors, *of_workers] or (stopped and import_errors(of_any_module=True)):
        names = first_names(stopped, MAX_LISTED)
        text = "%(error)s." + (names and _(" These schedules do not run: %(names)s."))
        advice = _(
            "Correct the code and restart the workers. If they do not need the module, add it to "
            "MQLITE['EXCLUDE_MODULES']."
        )
        yield survey.symptom(text, advice, error=errors[0].rstrip("."), names=names)


def _start_advice(survey: Survey) -> str:
    advice = _("Start `%(command)s` or `manage.py runreaper` with the current code.")
    return (advice if survey.live else _("Start `%(command)s`.")) % commands_for("")


def not_loaded(survey: Survey) -> Iterator[Symptom]:
    for name, schedule, record in _declared(survey):
        if record is None and not _errors_of_workers(survey):
            text = _("Schedule %(schedule)s is not dispatched: no worker has loaded it.")
            if other := survey.schedules.stored.records.get(name):
                text = _(
                    "Schedule %(schedule)s is not dispatched as %(ticks)s: the last worker to "
                    "start has %(stored)s."
                )
            stored = other and format_ticks(other.definition)
            words = {"ticks": format_ticks(schedule.ticks.text), "stored": stored}
            yield survey.symptom(text, _start_advice(survey), None, schedule=name, **words)


def _listed(declared: Iterable[str], created: Mapping[str, object]) -> Iterator[tuple[str, str]]:
    """Yield the names, each with the subject of a sentence; the last counts those left out."""
    yield from ((name, name) for name in declared)
    for number, name in enumerate(islice(created, MAX_LISTED), 1):
        others = len(created) - number if number == MAX_LISTED else 0
        words = {"name": name, "count": f"{others:,}"}
        yield name, _("%(name)s, like %(count)s more,") % words if others else name


def cannot_enqueue(survey: Survey) -> Iterator[Symptom]:
    text = _("Schedule %(subject)s cannot enqueue its work: %(error)s")
    advice = _("Correct the schedule or its task; `manage.py mqlite schedules %(name)s` shows it.")
    errors = {name: r.error for name, _schedule, r in _declared(survey) if r and r.error}
    for name, subject in _listed(errors, survey.schedules.failing):
        error = errors.get(name) or survey.schedules.failing[name]
        yield survey.symptom(text, advice, schedule=name, name=name, subject=subject, error=error)


def overdue(survey: Survey) -> Iterator[Symptom]:
    text = _("Schedule %(subject)s has been due for %(time)s, and no worker has dispatched it.")
    log_advice = _(
        "Read the workers' log: they may have other code, or an open transaction may hold the "
        "schedule."
    )
    declared = {} if _errors_of_workers(survey) else _overdue_ticks(survey)
    created = {name: at for name, at in survey.schedules.due.items() if survey.is_old(at)}
    for name, subject in _listed(declared, created):
        advice = (
            log_advice if any(worker.reaps for worker in survey.live) else _start_advice(survey)
        )
        time = survey.age(declared.get(name) or created[name])
        yield survey.symptom(text, advice, schedule=name, subject=subject, time=time)


def without_dispatcher(survey: Survey) -> Iterator[Symptom]:
    """Yield one symptom if schedules wait for their next tick while nothing runs.

    This is only a warning, because a worker may be starting, or may run only at night.
    """
    if survey.live or any(any(check(survey)) for check in (without_worker, not_loaded, overdue)):
        return  # those checks already report that a worker is missing
    if any(_declared(survey)) or schedules_store(survey.connection).has_next_tick():
        text = _("No worker is running, so the schedules wait until one starts.")
        yield survey.symptom(text, _start_advice(survey))


def failed_ticks(survey: Survey) -> Iterator[Symptom]:
    """Return the schedules whose last ticks fail, even if their task succeeds for others."""
    ticks: dict[str, dict[str, FailedMessage]] = defaultdict(dict)
    for call in survey.failures.values():
        properties = parse_object(call.tick_properties)
        if is_failing(survey, call) and (name := schedule_of(properties)):
            ticks[name][properties["scheduled_for"]] = call
    symptoms = (_failed_ticks(survey, name, ticks[name]) for name in sorted(ticks)[:MAX_EXAMINED])
    return islice(filter(None, symptoms), MAX_LISTED)


def _failed_ticks(survey: Survey, name: str, failed: Mapping[str, FailedMessage]) -> Symptom | None:
    known = survey.schedules
    schedule, record = known.declared.get(name), known.stored.records.get(name)
    if schedule is None and (text := schedules_store(survey.connection).runtime_entry(name)):
        with suppress(TypeError, ValueError):  # another rule reports a damaged schedule
            if entry := read_entry(name, text):
                schedule, record = entry.schedule(), entry.record
    if schedule is None or record is None or record.paused:
        return None
    streak = _last_failed(survey, schedule, record, failed)
    has_enough = len(streak) >= MIN_FAILED or any(map(is_proof, streak))
    if not (has_enough and survey.is_old(since := failing_since(streak[0]), streak[0].queue)):
        return None
    return task_fails(survey, streak[-1], len(streak), since)._replace(schedule=name)


def _last_failed(
    survey: Survey, schedule: Schedule, record: ScheduleRecord, failed: Mapping[str, FailedMessage]
) -> list[FailedMessage]:
    """Return the failed ticks that follow each other up to the last one that has been tried."""
    streak: list[FailedMessage] = []
    expected = None
    for text, call in sorted(failed.items()):
        try:
            tick = epoch_ms(datetime.fromisoformat(text))
        except TypeError, ValueError:
            continue
        streak = [*streak, call] if tick == expected else [call]
        expected = schedule.ticks.after(tick)
    if streak and streak[-1].id == record.last_id:
        return streak
    if expected != record.last_tick:
        return []
    return streak if schedules_store(survey.connection).unfinished_state(record.last_id) else []


def lost_ticks(survey: Survey, *, is_slow: bool) -> Iterator[Symptom]:
    """Yield the schedules whose ticks expire, or are skipped because their last run has not ended.

    `is_slow` selects those behind a running call. Other rules cover a last run that is due.
    """
    text = _(
        "Schedule %(schedule)s has skipped its ticks for %(time)s, because #%(id)d has not ended."
    )
    for name, schedule, record in _declared(survey):
        if not (record and record.skipped_tick > record.last_tick):
            continue
        tick: int | None = record.last_tick or record.last_at
        for _number in range(MIN_SKIPPED):
            tick = tick and schedule.ticks.after(tick)
        if not (tick and tick <= record.skipped_tick):
            continue
        last = survey.status_of(record.last_id)
        if last is None or last.has_workflow_role or last.paused or survey.pauses_of(last):
            continue
        words = {"schedule": name, "queue": last.queue, "id": last.id}
        if last.state == State.DEFERRED and not is_slow:
            advice = _("Read `manage.py mqlite why %(id)d`; then run it now or activate it.")
            yield survey.symptom(text, advice, record.last_at, **words)
        elif is_slow and (call := next((c for c in survey.long_calls if c.id == last.id), None)):
            symptom = survey.symptom(text, stack_advice(survey, call), call.locked_at, **words)
            yield symptom._replace(is_usual=is_usual(survey, call))
    yield from islice(expiring(survey, is_slow=is_slow, of_ticks=True), MAX_LISTED)


def expiring(survey: Survey, *, is_slow: bool, of_ticks: bool = False) -> Iterator[Symptom]:
    """Yield the queues or schedules whose work only expires; with `is_slow`, for lack of slots."""
    text = _("Queue %(queue)s has completed nothing for %(time)s: its work expires.")
    if of_ticks:
        text = _(
            "Schedule %(schedule)s has not run for %(time)s: its ticks expire in queue %(queue)s."
        )
    known = survey.schedules
    for name, drops in known.drops.items():
        queue, schedule = drops.queue, "" if name == key_of_queue(drops.queue) else name
        if bool(schedule) != of_ticks or queue not in survey.queues:
            continue
        since = drops.streak_since(survey.last_success(queue, drops.task))
        is_streak = since and survey.has_counts_after(queue, since)
        if not is_streak or is_busy(survey, queue, drops.last[-1]) != is_slow:
            continue
        is_current = survey.now - drops.last[-1] < DEAD_LETTERS_COUNT_MS
        if schedule:
            is_current = not known.deleted([name])
        if is_current and name not in known.paused and survey.is_counted(queue, drops.task):
            if _was_held(survey, queue, schedule, drops):
                continue
            advice = expiry_advice(survey, queue)
            symptom = survey.symptom(text, advice, since, queue=queue, schedule=schedule)
            # Once the slots are free again, the wait for the next tick must not count.
            yield symptom._replace(lasted_ms=drops.last[-1] - since) if is_slow else symptom


def _was_held(survey: Survey, name: str, schedule: str, drops: Drops) -> bool:
    """Return whether a pause, or for a schedule also a rate, explains the last expiry."""
    declared, queue = survey.schedules.declared.get(schedule), survey.queues[name]
    options = declared.options if declared else {}
    call = Names(name, key := options.get("limit_key"), options.get("group_id"))
    if survey.was_paused(call, at=drops.last[-1]) or (schedule and is_at_rate(survey, name)):
        return True
    if key and bursts_at_rate(survey.key_states(name, [key])[key].quota):
        return True
    if declared and not declared.task:
        return False
    # Deleted work leaves no key behind. Any key may have held it, if a slot was not the cause.
    keys, workers = queue.limits.keys or KeyLimits(), survey.serving(name)
    is_resumed = queue.last_resume >= drops.last[-1]
    may_hold = keys.has_rules or (schedule and keys.has_rates) or is_resumed
    has_slot = len(leases_in_slots(survey.using, name, workers)) < slots_for(name, workers)
    return bool(may_hold and has_slot and not queue.ready)


def stopped_schedules(survey: Survey) -> Iterator[Symptom]:
    """Yield one symptom for all schedules, so that one cause leads to one alert."""
    known = survey.schedules
    declared = [(schedule, known.stored.current(schedule)) for schedule in known.declared.values()]
    created = future_schedules(survey.connection, after=survey.horizon, limit=MAX_EXAMINED)
    positions = {
        schedule.name: record.position
        for schedule, record in (*declared, *created)
        if record and waits_for_clock(schedule, record, now=survey.now)
    }
    if names := sorted(positions):
        text = _("The clock was set back, so these schedules do not run until %(time)s: %(names)s.")
        advice = _(
            "If the clock is correct, run `manage.py mqlite schedules %(schedule)s resume`, and "
            "the same for any others. Ticks that ran while the clock was ahead then run again."
        )
        listed = first_names(names, MAX_LISTED)
        time = format_time(min(positions.values()), now=survey.now)
        yield survey.symptom(text, advice, schedule=names[0], names=listed, time=time)
