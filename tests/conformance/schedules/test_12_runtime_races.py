"""A tick of a schedule created at run time, beside open transactions that use the schedule."""

import pytest

from django_mqlite import ScheduleExists, enqueue
from django_mqlite.models import Schedule
from django_mqlite.schedules.dispatcher import Dispatcher
from django_mqlite.transactions import service_connection
from django_mqlite.worker.upkeep.reaper import IN_USE_PAUSE, Reaper
from tests.support.schedulable import dispatch, overwrite, runtime_keys, ticks
from tests.support.sessions import Caller

pytestmark = [
    pytest.mark.rule("12.12"),
    pytest.mark.django_db(transaction=True),
    pytest.mark.postgresql_only("SQLite has one lock for all writers"),
]

schedules = Schedule.objects

ACTIONS = {
    "delete": (lambda: schedules.delete_schedule("s"), []),
    "pause": (lambda: schedules.pause("s"), []),
    "new timing": (lambda: schedules.change_schedule("s", every=30), []),
    "new data": (lambda: schedules.change_schedule("s", data=1), ["s@01:00"]),
    "other dispatcher": (dispatch, ["s@01:00"]),
}
"""What a transaction does while the tick is due, and the ticks if that comes first."""


@pytest.fixture(autouse=True)
def _due_tick(settings, queue, clock, monkeypatch):
    monkeypatch.setattr("django_mqlite.handlers.periodic._declared", {})
    schedules.create_schedule("s", every=60, queue="jobs", group_id="g")
    clock.advance(60)


@pytest.fixture
def callers():
    both = Caller(), Caller()
    yield both
    for caller in both:
        caller._may_end.set()


@pytest.mark.parametrize("action", ACTIONS)
def test_dispatcher_skips_a_schedule_that_is_being_changed(callers, action):
    act, expected = ACTIONS[action]
    callers[0].inside(act)

    with service_connection("default"):
        assert Reaper("default", Dispatcher.of_project("default")).poll() == IN_USE_PAUSE
    assert ticks() == []
    callers[0].commit()
    dispatch()

    assert ticks() == expected


@pytest.mark.parametrize("action", [name for name in ACTIONS if name != "other dispatcher"])
def test_change_waits_for_a_tick_and_does_not_repeat_it(callers, action):
    dispatcher, changer = callers
    dispatcher.inside(dispatch)
    changer.start(ACTIONS[action][0])
    changer.wait_for_lock()

    dispatcher.commit()
    changer.end()
    dispatch()

    assert ticks() == ["s@01:00"]
    assert len(runtime_keys()) == (0 if action == "delete" else 2)


def test_stray_due_row_does_not_run_a_schedule_that_is_being_deleted(callers, clock):
    overwrite("runtime-due:000000000000001:s", "")
    callers[0].inside(ACTIONS["delete"][0])

    dispatch()
    callers[0].commit()
    clock.advance(1)
    dispatch()

    assert (ticks(), runtime_keys()) == ([], [])


def test_held_tick_is_postponed_and_others_are_dispatched(callers, clock, caplog):
    schedules.create_schedule("t", every=60, phase=1, queue="jobs")
    callers[0].inside(lambda: enqueue("jobs", None, group_id="g"))

    for _ in range(3):
        clock.advance(1)
        dispatch()
    assert ticks() == ["t@01:01"]
    assert caplog.text.count("schedule s: a tick is postponed") == 1
    callers[0].roll_back()
    clock.advance(1)
    dispatch()

    assert ticks() == ["t@01:01", "s@01:00"]


def test_second_creation_of_a_name_waits_and_is_refused(callers):
    def create():
        schedules.create_schedule("new", every=60, queue="jobs")

    callers[0].inside(create)
    callers[1].start(create)
    callers[1].wait_for_lock()

    callers[0].commit()

    with pytest.raises(ScheduleExists):
        callers[1].end()
