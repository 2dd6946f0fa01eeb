"""Schedules and workers continue after a clock that ran ahead has been corrected."""

from contextlib import contextmanager

import pytest

from django_mqlite.models import Message, Schedule
from django_mqlite.queue.workers import live_workers, register
from django_mqlite.schedules.dispatcher import Dispatcher
from django_mqlite.worker.options import WorkerOptions
from django_mqlite.worker.upkeep.registry import WorkerEntry
from tests.integration.mqlite_command.calls import mqlite
from tests.support.operations import record

pytestmark = pytest.mark.rule("12.9")

HOURS, YEAR = 7_200, 365 * 86_400


@contextmanager
def ahead(clock, seconds=YEAR):
    clock.advance(seconds)
    yield
    clock.advance(-seconds)


@pytest.fixture(params=["declared", "created"])
def start(request, db, clock, make_queue, settings, monkeypatch):
    """Add the schedule "s", and return a running dispatcher."""
    monkeypatch.setattr("django_mqlite.schedules.dispatcher.CHECK_INTERVAL", 0)
    make_queue("jobs")

    def start(**ticks):
        if request.param == "declared":
            settings.MQLITE = {"SCHEDULES": {"s": {"queue": "jobs", **ticks}}}
        else:
            Schedule.objects.create_schedule("s", queue="jobs", **ticks)
        dispatcher = Dispatcher.of_project("default")
        dispatcher.poll()
        return dispatcher

    return start


def test_only_the_command_resume_ends_the_wait_for_the_clock(start, clock):
    dispatcher = start(every=60)
    with ahead(clock):
        dispatcher.dispatch_all()
    assert not Schedule.objects.resume("s")
    mqlite("schedules", "s", "pause")
    mqlite("schedules", "s", "resume")
    clock.advance(60)
    dispatcher.dispatch_all()

    assert "will run again" in mqlite("schedules", "s", "resume")
    assert Schedule.objects.status("s").last_run == clock.now
    clock.advance(60)
    dispatcher.dispatch_all()

    ticks = [message.properties["scheduled_for"][:16] for message in Message.objects.order_by("pk")]
    assert ticks == ["2027-01-01T00:00", "2026-01-01T00:02"]


def test_worker_from_the_future_stays_live_and_is_not_the_newest(db, clock):
    with ahead(clock):
        entry = WorkerEntry(WorkerOptions(using="default", queues=(), threads=0))
        entry.refresh(in_flight=0, with_checks=False)

    entry.refresh(in_flight=0, with_checks=False)
    starts = [worker.started_at for worker in live_workers("default")]
    entry.remove()

    assert starts == [clock.now_ms()]


def test_heartbeat_omits_successes_in_the_future(db, clock):
    now = clock.now_ms()

    register("default", record(succeeded_at={"jobs": now, "mail": now + HOURS * 1_000}))

    assert live_workers("default")[0].succeeded_at == {"jobs": now}
