"""The overview and the commands after the last worker has stopped cleanly."""

import pytest

from django_mqlite.models import Schedule
from django_mqlite.monitoring.health import find_problems, lasting_problems
from django_mqlite.queue.workers import register, unregister
from tests.integration.admin.pages import QUEUES, notices, text_of, words_of
from tests.integration.mqlite_command.calls import mqlite
from tests.support.operations import record
from tests.support.schedulable import dispatch

WAITING = "No worker is running, so the schedules wait until one starts."
DAILY = {"every": "1d", "queue": "jobs"}


@pytest.fixture(params=["declared", "created"])
def schedule(request, settings, queue, clock, monkeypatch):
    monkeypatch.setattr("django_mqlite.handlers.periodic._declared", {})
    settings.MQLITE = {"SCHEDULES": {"s": DAILY} if request.param == "declared" else {}}
    if request.param == "created":
        Schedule.objects.create_schedule("s", **DAILY)
    dispatch()


def test_headline_says_that_no_worker_runs_for_a_schedule(viewer, schedule):
    register("default", record())
    assert notices(text_of(viewer.get(QUEUES))) == ["fine Nothing is wrong"]

    unregister("default", "w1")

    response = viewer.get(QUEUES)
    assert notices(text_of(response)) == ["warn No worker is running"]
    assert words_of(response).count("manage.py runworker") == 1


def test_waiting_schedule_is_a_warning_and_never_a_problem(schedule, clock):
    clock.advance(3_600)

    assert mqlite("health").startswith(f"healthy, with warnings\nWARNING: {WAITING}\n")
    assert WAITING in mqlite("doctor", "--quick")
    assert find_problems("default") == lasting_problems("default", loaded_at=0) == []


def test_paused_schedule_needs_no_worker(schedule):
    Schedule.objects.pause("s")

    assert mqlite("health").startswith("healthy\n")


def test_overdue_schedule_replaces_the_warning(viewer, schedule, clock):
    clock.advance(2 * 86_400)

    assert notices(text_of(viewer.get(QUEUES))) == ["alarm Schedule s is overdue"]


def test_reaper_alone_is_neither_green_nor_a_warning(viewer, schedule):
    register("default", record("broker", queues=(), reaps=True))

    assert notices(text_of(viewer.get(QUEUES))) == ["quiet No worker is running"]
