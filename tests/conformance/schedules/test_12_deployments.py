"""Rule 12.10: two versions of a project dispatch at once, and the live one started last decides."""

from dataclasses import replace
from datetime import datetime, timedelta
from io import StringIO

import pytest
from django.core.management.sql import emit_post_migrate_signal
from django.db import connection
from django.test.utils import CaptureQueriesContext

from django_mqlite import timing
from django_mqlite.models import Message, MetaEntry, Schedule
from django_mqlite.monitoring.health import health
from django_mqlite.queue.workers import register, registered_workers, unregister
from django_mqlite.recurrence import read_schedule
from django_mqlite.schedules import dispatcher as dispatcher_module
from django_mqlite.schedules.control import stored_definitions
from django_mqlite.schedules.dispatcher import Dispatcher
from django_mqlite.worker.options import WorkerOptions
from django_mqlite.worker.upkeep.registry import WorkerEntry
from tests.integration.mqlite_command.calls import failed

pytestmark = pytest.mark.django_db

NEW = {"changed": 60, "added": 60}
OLD = {"changed": 3_600, "removed": 60}


def options_of(periods):
    return {name: {"every": s, "queue": "jobs", "catch_up": "all"} for name, s in periods.items()}


@pytest.fixture(autouse=True)
def _new_code(settings, queue, clock, monkeypatch):
    settings.MQLITE = {"SCHEDULES": options_of(NEW)}
    monkeypatch.setattr(dispatcher_module, "CHECK_INTERVAL", 0)


@pytest.fixture
def new(clock):
    """The dispatcher of a worker in this process, which has run for ten seconds."""
    WorkerEntry(WorkerOptions(using="default", queues=("jobs",), threads=1)).refresh(in_flight=0)
    dispatcher = Dispatcher.of_project("default")
    dispatcher.poll()
    clock.advance(10)
    return dispatcher


def run_old():
    """Start and end a process with the old settings."""
    schedules = {
        name: read_schedule(name, options, "S", timezone="UTC")
        for name, options in options_of(OLD).items()
    }
    Dispatcher("default", schedules).poll()


def delete_records():
    """Do what a starting worker does if it has no schedules, but also to those that are paused."""
    Schedule.objects.all().delete()


def register_old(**changes):
    """Register a worker on another machine that has just started."""
    own = next(worker for worker in registered_workers("default") if worker.worker != "old")
    other = {"worker": "old", "host": "other", "boot_id": "other", "started_at": timing.now_ms()}
    register("default", replace(own, **{**other, **changes}))


def check_twice(dispatcher):
    dispatcher.poll()
    dispatcher.poll()


def ticks():
    return sorted(
        f"{tick['schedule']} {datetime.fromisoformat(tick['scheduled_for']):%M:%S}"
        for tick in Message.objects.values_list("properties", flat=True)
    )


def problems():
    return [problem.text for problem in health("default").found if problem.schedule]


@pytest.mark.rule("12.10")
def test_schedules_are_taken_back_with_each_tick_once(new, clock, caplog):
    clock.advance(60)
    new.poll()
    run_old()
    clock.advance(60)

    check_twice(new)

    assert ticks() == ["added 01:00", "added 02:00", "changed 01:00", "changed 02:00"]
    assert stored_definitions("default") == dict.fromkeys(NEW, "every 60 s")
    assert "taken back from a process with other code: added, changed, removed" in caplog.text
    assert problems() == []


@pytest.mark.rule("12.10")
def test_process_that_has_not_registered_yet_keeps_its_schedules(new):
    run_old()

    new.poll()
    register_old()
    new.poll()

    assert stored_definitions("default").keys() == OLD.keys()


@pytest.mark.rule("12.10")
@pytest.mark.parametrize("ending", ["stop", "silence"])
def test_process_started_last_decides_until_it_ends(new, clock, caplog, ending):
    run_old()
    register_old()
    check_twice(new)
    check_twice(new)
    assert stored_definitions("default").keys() == OLD.keys()
    assert caplog.text.count("old decides, because it was started last") == 1

    unregister("default", "old") if ending == "stop" else clock.advance(41)
    new.poll()

    assert stored_definitions("default").keys() == NEW.keys()


@pytest.mark.rule("12.10")
@pytest.mark.parametrize("changes", [{"reaps": False}, {"started_at": 1}], ids=str)
def test_earlier_worker_or_one_without_reaper_does_not_decide(new, changes):
    run_old()
    register_old(**changes)

    check_twice(new)

    assert stored_definitions("default").keys() == NEW.keys()


@pytest.mark.rule("12.10")
@pytest.mark.parametrize("restarted", [False, True], ids=["running", "restarted"])
@pytest.mark.parametrize("old", [run_old, delete_records])
def test_pause_survives_a_process_without_the_schedule(new, clock, old, restarted):
    for name in NEW:
        Schedule.objects.pause(name)
    old()
    assert Schedule.objects.status("added").paused
    assert health("default").paused_schedules == ("added", "changed")
    dispatcher = Dispatcher.of_project("default") if restarted else new
    check_twice(dispatcher)

    clock.advance(60)
    dispatcher.poll()
    assert ticks() == []
    assert Schedule.objects.resume("added")
    clock.advance(60)
    dispatcher.poll()

    assert ticks() == ["added 02:00"]


@pytest.mark.rule("12.10")
def test_removed_schedule_keeps_its_record_while_paused(new, settings):
    Schedule.objects.pause("added")
    settings.MQLITE = {}

    Dispatcher.of_project("default").poll()

    assert [str(record) for record in Schedule.objects.all()] == ["added"]
    assert stored_definitions("default") == {}


@pytest.mark.rule("12.10")
@pytest.mark.parametrize("operation", ["pause", "run_now"])
def test_command_with_other_code_leaves_the_ticks_to_the_workers(new, settings, operation):
    settings.MQLITE = {"SCHEDULES": options_of(OLD)}

    assert getattr(Schedule.objects, operation)("changed")

    assert stored_definitions("default")["changed"] == "every 60 s"


@pytest.mark.rule("12.10")
def test_schedule_that_is_added_again_starts_with_its_next_tick(new, clock):
    run_old()
    clock.advance(600)

    Dispatcher.of_project("default").poll()

    assert ticks() == []


def test_copy_of_a_removed_schedule_is_deleted_after_a_month(new, clock, settings):
    settings.MQLITE = {}
    copies = MetaEntry.objects.filter(key__startswith="schedule-copy:")
    Dispatcher.of_project("default").poll()
    assert copies.count() == 2
    clock.advance(timedelta(days=30))

    Dispatcher.of_project("default").poll()

    assert copies.count() == 0


@pytest.mark.rule("12.10")
def test_check_of_unchanged_schedules_is_one_read(new):
    with CaptureQueriesContext(connection) as captured:
        new.poll()

    assert [query["sql"].split()[0] for query in captured] == ["SELECT"]


@pytest.mark.rule("12.10")
def test_health_fails_for_schedules_that_nobody_dispatches():
    assert len(problems()) == 2

    run_old()

    assert problems() == [
        "Schedule added is not dispatched: no worker has loaded it.",
        (
            "Schedule changed is not dispatched as every 1 min: the last worker to start "
            "has every 1 h."
        ),
    ]
    assert "PROBLEM: Schedule added is not dispatched" in failed("health")


def test_manager_of_schedules_has_no_other_rows_of_the_table(new):
    others = set(MetaEntry.objects.exclude(key__startswith="schedule:"))
    assert sorted(map(str, Schedule.objects.all())) == ["added", "changed"]

    Schedule.objects.all().delete()

    assert set(MetaEntry.objects.all()) == others != set()


def test_migrate_names_the_queues_whose_options_it_changes(settings, make_queue):
    make_queue("same")
    settings.MQLITE = {"QUEUES": {"jobs": {"max_in_flight": 1}, "same": {}, "created": {}}}
    output = StringIO()

    emit_post_migrate_signal(1, interactive=False, db="default", stdout=output)

    assert output.getvalue() == "  Changed the options of these queues: jobs\n"
