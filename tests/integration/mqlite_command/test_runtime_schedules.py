"""`mqlite schedules`, `mqlite why` and `runreaper --once` with schedules created at run time."""

from io import StringIO

import pytest
from django.core.management import CommandError, call_command

from django_mqlite.models import Schedule
from tests.support.schedulable import fill, overwrite, ticks

from .calls import answer, failed, mqlite


@pytest.fixture(autouse=True)
def _project(queue, clock, monkeypatch):
    monkeypatch.setattr("django_mqlite.handlers.periodic._declared", {})


def test_list_is_paged_and_searched():
    fill(101)
    notes = StringIO()

    mqlite("schedules", stdout=notes, stderr=notes)
    page = answer("schedules", "--search", "s1001", "--after", "s10016", "--limit", 2)

    assert "For the next page, add --after s10099" in notes.getvalue()
    assert [row["schedule"] for row in page["schedules"]] == ["s10017", "s10018"]
    assert (page["next"], answer("schedules", "--after", "s10099")["next"]) == ("s10018", None)


def test_schedule_is_explained_and_deleted():
    fill(1)
    overwrite("runtime-schedule:damaged", "")

    assert "runs next at" in mqlite("why", "s10000")
    assert "row is damaged" in mqlite("schedules", "damaged")
    assert mqlite("schedules", "damaged", "delete") == "Schedule damaged deleted.\n"
    with pytest.raises(CommandError, match="There is no schedule 'damaged'"):
        mqlite("schedules", "damaged", "delete")


def test_overdue_tick_is_shown_as_past(clock):
    fill(1)
    assert " ago" not in mqlite("schedules")

    clock.advance(3 * 86_400 - 1)

    assert "due 2 d ago" in mqlite("schedules")


def test_advice_names_the_reaper_only_if_a_worker_runs(clock, start_worker):
    fill(1)
    clock.advance(86_400)
    assert "; start `manage.py runworker`\n" in mqlite("why", "s10000")
    assert "reaper" not in failed("health")

    start_worker("jobs", reaps=False)

    assert "without `--no-reaper`" in mqlite("why", "s10000")
    assert "runreaper" in failed("health")


def test_runreaper_once_dispatches_every_batch(clock):
    fill(25)
    clock.advance(3_600)

    call_command("runreaper", "--once", "--skip-checks", stdout=StringIO())

    assert len(set(ticks())) == 25


def test_health_names_only_the_first_paused_schedules():
    for number in range(10, 22):
        Schedule.objects.create_schedule(f"p{number}", every=60, queue="jobs")
        Schedule.objects.pause(f"p{number}")

    assert "p18, p19 and 2 more\n" in mqlite("health")
