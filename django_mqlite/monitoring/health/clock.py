"""The check for schedules that have stopped because the clock ran ahead and was then set back."""

from collections.abc import Iterator

from django.utils.translation import gettext as _

from ...schedules.records import waits_for_clock
from ...schedules.statuses import future_schedules
from ...utils.formatting import format_time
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
