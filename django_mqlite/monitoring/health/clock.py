"""The checks for work that has stopped because the clock ran ahead and was then set back."""

from collections import defaultdict
from collections.abc import Iterator

from django.utils.translation import gettext as _

from ...schedules.records import waits_for_clock
from ...schedules.statuses import future_schedules
from ...types import State
from ...utils.formatting import format_time
from ..inspection.explain.context import commands_for
from ..store.clock import FutureMessage
from .schedules import MAX_EXAMINED, MAX_LISTED
from .survey import Survey, Symptom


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
        listed = ", ".join(names[:MAX_LISTED]) + ", …" * (len(names) > MAX_LISTED)
        time = format_time(min(positions.values()), now=survey.now)
        yield survey.symptom(text, advice, schedule=names[0], names=listed, time=time)


def stopped_messages(survey: Survey) -> Iterator[Symptom]:
    text = _(
        "Queue %(queue)s has work that waits, and the clock was set back: #%(id)d is dated "
        "%(time)s."
    )
    advice: dict[str, str] = {
        State.ACTIVE: _("Start `%(command)s`."),
        State.SCHEDULED: _("If the work is due, run `manage.py mqlite run-now %(ids)s`."),
        State.LOCKED: _("If its worker is gone, run `manage.py mqlite release %(ids)s`."),
    }
    stopped: dict[str, list[FutureMessage]] = defaultdict(list)
    for message in survey.future_messages:
        if _is_stopped(survey, message):
            stopped[message.queue].append(message)
    for queue, messages in stopped.items():
        first = messages[0]
        ids = [str(message.id) for message in messages if message.state == first.state]
        words = {"queue": queue, "id": first.id, "ids": " ".join(ids), **commands_for(queue)}
        words["time"] = format_time(first.written_at, now=survey.now)
        yield survey.symptom(text, advice[first.state], None, **words)


def _is_stopped(survey: Survey, message: FutureMessage) -> bool:
    if message.state == State.SCHEDULED:
        # Two hours matter to a retry after a minute, but not to a reminder for next week.
        return message.written_at - survey.now > message.visible_at - message.written_at
    if message.state == State.LOCKED:
        return all(worker.worker != message.worker for worker in survey.live)
    # Claims ignore the date, but the rule `unserved` would wait for it.
    return not (survey.has_consumer(message.queue) or survey.is_restarting(message.queue))
