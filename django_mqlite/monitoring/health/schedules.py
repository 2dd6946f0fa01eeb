"""The problems of recurring schedules, and of the modules that declare them."""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import replace
from datetime import datetime
from functools import cached_property
from itertools import islice

from django.core.exceptions import ImproperlyConfigured
from django.utils.translation import gettext as _

from ...exceptions import MqliteError
from ...handlers.periodic import all_schedules, import_errors, may_lack_schedules
from ...queue.upkeep.dropped_ticks import Drops, dropped_ticks, key_of_queue
from ...queue.workers import parse_object
from ...recurrence import Schedule, schedule_of
from ...schedules.records import StoredSchedules, stored_schedules
from ...schedules.runtime import read_entry
from ...schedules.statuses import runtime_findings
from ...schedules.store import schedules_store
from ...timing import epoch_ms
from ...types import ScheduleRecord, State
from ..store.explain import explain_store
from ..store.health import FailedMessage
from .failures import INTENDED_ENDS, failing_since, task_fails
from .problems import BROKEN_CODE, FAILING, LATE, NOT_LOADED, OVERDUE, SKIPPING, Problem
from .queues import outlasts_its_queue
from .survey import DEAD_LETTERS_COUNT_MS, RESTART_MS, Survey

MAX_LISTED = 10
"""The most schedules that are named for one kind of problem, if there can be thousands."""

MAX_EXAMINED = 50
"""The most schedules whose failed ticks are examined."""

MIN_SKIPPED = 10
"""A slow run may make a schedule skip fewer ticks in a row."""


class ScheduleSurvey:
    """The schedules of this code and of the database. Reads only."""

    def __init__(self, survey: Survey) -> None:
        self._survey = survey
        self._store = schedules_store(survey.connection)
        self._declared: Mapping[str, Schedule] = {}
        try:
            self._declared, self._errors = all_schedules(), import_errors()
            self._may_lack = may_lack_schedules()
        except (ImproperlyConfigured, MqliteError) as error:
            self._errors, self._may_lack = [str(error)], True
        due_before = survey.now - min(survey.max_age_ms, RESTART_MS)
        self._paused_created, self._failing, self._due = runtime_findings(
            survey.using, due_before=due_before
        )

    @cached_property
    def _stored(self) -> StoredSchedules:
        return stored_schedules(self._survey.using)

    def _is_paused(self, name: str) -> bool:
        return bool((latest := self._stored.latest(name)) and latest.paused)

    @property
    def paused(self) -> list[str]:
        return [*filter(self._is_paused, sorted(self._declared)), *self._paused_created]

    def problems(self) -> Iterator[Problem]:
        """Yield the problems. A schedule that stops because of broken code is named with that."""
        declared = [
            problem
            for name, schedule in sorted(self._declared.items())
            if not self._is_paused(name)
            and (problem := _problem_of(self._survey, schedule, self._stored.records.get(name)))
        ]
        of_workers = [
            _("In worker %(worker)s: %(error)s") % {"worker": worker.worker, "error": error}
            for worker in self._survey.live
            for error in worker.import_errors
            if error not in self._errors
        ]
        stopped = [p for p in declared if of_workers and p.code in (OVERDUE, NOT_LOADED)]
        missing = self._missing()
        if errors := [*self._errors, *of_workers] or (
            import_errors(of_any_module=True) if missing else []
        ):
            yield _broken(errors[0], [*missing, *(problem.schedule for problem in stopped)])
        yield from (problem for problem in declared if problem not in stopped)
        yield from self._of_created()
        yield from islice(self._of_dropped_ticks(), MAX_LISTED)

    def of_failed_ticks(self, known: Iterable[Problem]) -> Iterator[Problem]:
        """Yield the schedules whose last ticks fail although their task succeeds for others."""
        failing = {(problem.queue, problem.task) for problem in known}
        ticks: dict[str, dict[str, FailedMessage]] = defaultdict(dict)
        for call in self._survey.failures:
            properties = parse_object(call.tick_properties)
            is_new = call.has_failed and (call.queue, call.task or "") not in failing
            if is_new and call.reason not in INTENDED_ENDS and (name := schedule_of(properties)):
                ticks[name][properties["scheduled_for"]] = call
        problems = (self._of_last_ticks(name, ticks[name]) for name in sorted(ticks)[:MAX_EXAMINED])
        yield from islice(filter(None, problems), MAX_LISTED)

    def _of_last_ticks(self, name: str, failed: Mapping[str, FailedMessage]) -> Problem | None:
        survey = self._survey
        schedule, record = self._declared.get(name), self._stored.records.get(name)
        if schedule is None and (text := self._store.runtime_entry(name)):
            with suppress(TypeError, ValueError):  # another rule reports a damaged schedule
                if entry := read_entry(name, text):
                    schedule, record = entry.schedule(), entry.record
        if schedule is None or record is None or record.paused:
            return None
        streak = _last_failed(survey, schedule, record, failed)
        if not (streak and survey.is_old(since := failing_since(streak[0]))):
            return None
        return replace(task_fails(survey, streak[-1], len(streak), since), schedule=name)

    def _missing(self) -> list[str]:
        """Return the stored schedules that a module which cannot be imported may declare."""
        names = self._stored.records.keys() - self._declared.keys() if self._may_lack else ()
        return sorted(name for name in names if not self._is_paused(name))

    def _of_created(self) -> Iterator[Problem]:
        survey = self._survey
        due = {name: at for name, at in self._due.items() if survey.outlasts_restart(at)}
        for name, subject in _listed(self._failing):
            yield _cannot_enqueue(name, subject, self._failing[name])
        for name, subject in _listed(due):
            yield _overdue(survey, name, subject, due[name])

    def _of_dropped_ticks(self) -> Iterator[Problem]:
        survey = self._survey
        for name, drops in dropped_ticks(survey.using).items():
            since = drops.streak_since(survey.last_success(drops.queue, drops.task))
            if not (since and survey.is_old(since) and survey.has_counts_after(drops.queue, since)):
                continue
            if drops.queue not in survey.queue_names or not survey.is_counted(*drops[:2]):
                continue
            if name == key_of_queue(drops.queue):
                yield from _expiring(survey, drops, since)
                continue
            exists = name in self._declared or self._store.runtime_entry(name)
            if not exists or name in self.paused:
                continue
            words = {"name": name, "time": survey.age(since), "queue": drops.queue}
            text = _(
                "Schedule %(name)s has not run for %(time)s: its ticks expire in queue %(queue)s."
            )
            advice = _(
                "Start a worker for that queue, or more of them, or let the ticks live longer."
            )
            yield Problem(
                code=SKIPPING, schedule=name, queue=drops.queue, text=text % words, advice=advice
            )


def _expiring(survey: Survey, drops: Drops, since: int) -> Iterator[Problem]:
    """Yield the problem of a queue that deletes its expired messages, and completes none."""
    if survey.now - drops.last[-1] < DEAD_LETTERS_COUNT_MS:
        text = _("Queue %(queue)s has completed nothing for %(time)s: its messages expire.")
        advice = _(
            "Start a worker for that queue, or more of them, or let its messages live longer."
        )
        text %= {"queue": drops.queue, "time": survey.age(since)}
        yield Problem(code=LATE, queue=drops.queue, text=text, advice=advice)


def _last_failed(
    survey: Survey, schedule: Schedule, record: ScheduleRecord, failed: Mapping[str, FailedMessage]
) -> list[FailedMessage]:
    """Return the failed ticks that follow each other up to the last one that has been tried."""
    streak: list[FailedMessage] = []
    expected = None
    for text, call in sorted(failed.items()):
        try:
            tick = epoch_ms(datetime.fromisoformat(text))
        except (TypeError, ValueError):
            continue
        streak = [*streak, call] if tick == expected else [call]
        expected = schedule.ticks.after(tick)
    if streak and streak[-1].id == record.last_id:
        return streak
    if expected != record.last_tick:
        return []
    return streak if schedules_store(survey.connection).unfinished_state(record.last_id) else []


def _listed(names: Mapping[str, object]) -> Iterator[tuple[str, str]]:
    """Yield the first names, each with the subject of a sentence; the last counts the others."""
    for number, name in enumerate(islice(names, MAX_LISTED), 1):
        others = len(names) - number if number == MAX_LISTED else 0
        words = {"name": name, "count": f"{others:,}"}
        yield name, _("%(name)s, like %(count)s more,") % words if others else name


def _broken(error: str, schedules: list[str]) -> Problem:
    text = error.rstrip(".") + "."
    if schedules:
        text += _(" These schedules do not run: %(names)s.") % {
            "names": ", ".join(schedules[:MAX_LISTED]) + ", …" * (len(schedules) > MAX_LISTED)
        }
    advice = _(
        "Correct the code and restart the workers. If they do not need the module, add it to "
        "MQLITE['EXCLUDE_MODULES']."
    )
    return Problem(code=BROKEN_CODE, text=text, advice=advice)


def _problem_of(
    survey: Survey, schedule: Schedule, record: ScheduleRecord | None
) -> Problem | None:
    name = schedule.name
    if record is None or record.definition != schedule.ticks.text:
        words = {"name": name, "ticks": schedule.ticks.text, "stored": record and record.definition}
        text = _("Schedule %(name)s is not dispatched: no worker has loaded it.")
        if record:
            text = _(
                "Schedule %(name)s is not dispatched as %(ticks)s: the last worker to start has "
                "%(stored)s."
            )
        return Problem(code=NOT_LOADED, schedule=name, text=text % words, advice=_start_advice())
    if record.error:
        return _cannot_enqueue(name, name, record.error)
    due = schedule.ticks.after(record.position)
    if due is not None and survey.outlasts_restart(due):
        return _overdue(survey, name, name, due)
    return _skipping(survey, schedule, record) if record.skipped_tick > record.last_tick else None


def _start_advice() -> str:
    return _("Start `manage.py runworker` or `manage.py runreaper` with the current code.")


def _cannot_enqueue(name: str, subject: str, error: str) -> Problem:
    words = {"name": name, "subject": subject, "error": error}
    text = _("Schedule %(subject)s cannot enqueue its message: %(error)s")
    advice = _("Correct the schedule or its task; `manage.py mqlite schedules %(name)s` shows it.")
    return Problem(code=FAILING, schedule=name, text=text % words, advice=advice % words)


def _overdue(survey: Survey, name: str, subject: str, due: int) -> Problem:
    text = _("Schedule %(subject)s has been due for %(time)s, and no worker has dispatched it.") % {
        "subject": subject,
        "time": survey.age(due),
    }
    advice = _start_advice()
    if any(worker.reaps for worker in survey.live):
        advice = _(
            "Read the workers' log: they may have other code, or an open transaction may hold the "
            "schedule."
        )
    return Problem(code=OVERDUE, schedule=name, text=text, advice=advice)


def _skipping(survey: Survey, schedule: Schedule, record: ScheduleRecord) -> Problem | None:
    """Return a problem if the previous run does not end. Other rules cover one that is due."""
    tick: int | None = record.last_tick or record.last_at
    for _number in range(MIN_SKIPPED):
        tick = tick and schedule.ticks.after(tick)
    if not (tick and tick <= record.skipped_tick and survey.is_old(record.last_at)):
        return None
    last = explain_store(survey.connection).message_status(record.last_id)
    if last is None or last.has_workflow_role or last.paused:
        return None
    running = (call for call in survey.running if call.id == last.id)
    if last.state != State.DEFERRED and not any(outlasts_its_queue(survey, c) for c in running):
        return None
    words = {"name": schedule.name, "time": survey.age(record.last_at), "id": last.id}
    text = _("Schedule %(name)s has skipped its ticks for %(time)s, because #%(id)d has not ended.")
    advice = _("Read `manage.py mqlite why %(id)d`, and discard the message if it is stuck.")
    return Problem(
        code=SKIPPING,
        schedule=schedule.name,
        queue=last.queue,
        message=last.id,
        text=text % words,
        advice=advice % words,
    )
