"""Schedules created at run time: their operations, their ticks, and what goes wrong with them."""

import json
from datetime import date, time, timedelta
from decimal import Decimal
from http import HTTPStatus
from zoneinfo import ZoneInfo

import pytest
from asgiref.sync import async_to_sync
from django.core.exceptions import ImproperlyConfigured
from django.db import OperationalError, connection, transaction

from django_mqlite import MessageTooLarge, QueueNotFound, ScheduleExists, ScheduleNotFound, periodic
from django_mqlite.conf import configured_schedule
from django_mqlite.models import Message, MetaEntry, Queue, Schedule
from django_mqlite.monitoring.health import health
from django_mqlite.schedules import runtime_ticks
from django_mqlite.schedules import ticks as schedule_ticks
from django_mqlite.schedules.dispatcher import Dispatcher
from django_mqlite.task_facts import task_facts
from django_mqlite.testing import drain
from django_mqlite.utils.engines import engine_of
from django_mqlite.worker.upkeep.reaper import MAX_POLL_INTERVAL, Reaper
from tests.support import schedulable
from tests.support.pages import python_block
from tests.support.schedulable import (
    REPORT,
    SETTINGS,
    dispatch,
    overwrite,
    report,
    runtime_keys,
    ticks,
)

pytestmark = pytest.mark.rule("12.12")

schedules = Schedule.objects
MINUTELY = {"every": 60, "queue": "jobs"}


@pytest.fixture(autouse=True)
def _project(settings, queue, clock, monkeypatch):
    monkeypatch.setattr("django_mqlite.handlers.periodic._declared", {})
    settings.MQLITE = SETTINGS
    settings.TIME_ZONE = "UTC"


def declare(settings, name):
    settings.MQLITE = {**SETTINGS, "SCHEDULES": {name: MINUTELY}}


def problems():
    return {
        problem.schedule: problem.text for problem in health("default").found if problem.schedule
    }


@pytest.mark.parametrize("task", [report, REPORT], ids=["task", "path"])
def test_running_reaper_dispatches_each_tick_of_a_new_schedule(clock, task):
    reaper = Reaper("default", Dispatcher.of_project("default"))
    reaper.poll()

    schedules.create_schedule("s", cron="* * * * *", task=task, args=(7,), priority=3)
    clock.advance(59.75)
    assert reaper.poll() == 0.25
    for seconds in (0.25, 0, 60, 0):
        clock.advance(seconds)
        reaper.poll()

    assert ticks() == ["s@01:00", "s@02:00"]
    assert {(m.priority, *task_facts(m).args) for m in Message.objects.all()} == {(3, 7)}


def test_message_has_the_stored_options(clock):
    options = {"data": {"n": 1}, "subject": "ping", "properties": {"own": "value"}}
    minute = timedelta(minutes=1)

    status = schedules.create_schedule(
        "s", every=minute, phase="10s", queue="jobs", ttl=minute, **options
    )
    clock.advance(10)
    dispatch()

    message = Message.objects.get()
    assert status.options == {"every": 60, "phase": "10s", "queue": "jobs", "ttl": 60, **options}
    assert (message.data, message.subject) == ({"n": 1}, "ping")
    assert (message.properties["own"], ticks()) == ("value", ["s@00:10"])


@pytest.mark.parametrize(("zone", "hour"), [(None, 3), (ZoneInfo("Europe/Berlin"), 2)])
def test_time_zone_is_fixed_at_creation(settings, zone, hour):
    schedules.create_schedule("s", cron="0 3 * * *", timezone=zone, queue="jobs")

    settings.TIME_ZONE = "Asia/Tokyo"

    assert schedules.status("s").next_run.hour == hour


def test_rollback_undoes_creation_change_and_deletion():
    for name in ("changed", "deleted"):
        schedules.create_schedule(name, **MINUTELY)
    before = list(MetaEntry.objects.order_by("key").values())

    with transaction.atomic():
        schedules.create_schedule("created", **MINUTELY)
        schedules.change_schedule("changed", every=5)
        schedules.delete_schedule("deleted")
        transaction.set_rollback(True)

    assert list(MetaEntry.objects.order_by("key").values()) == before


CALL = {"every": 60, "task": REPORT, "args": [1]}


@pytest.mark.parametrize(
    ("options", "error", "text"),
    [
        ({**CALL, "args": []}, TypeError, "customer"),
        ({**CALL, "kwargs": {"tokn": ""}}, TypeError, "tokn"),
        ({**CALL, "kwargs": {"token": date.min}}, TypeError, "token.*is stored as JSON"),
        ({**CALL, "args": [Decimal(1)]}, TypeError, "args.*JSON, even with TYPED_ARGUMENTS"),
        ({"cron": time(3), "queue": "jobs"}, TypeError, "cron.* must be a str"),
        ({**CALL, "args": ["x" * 70_000]}, ValueError, "over the limit of 65,536"),
        ({**CALL, "args": json.loads("[" * 101 + "]" * 101)}, ValueError, "over 100 levels"),
        ({**CALL, "task": REPORT[:-1]}, ValueError, f"no task .* Did you mean '{REPORT}'"),
        ({**CALL, "task": "os.system"}, ValueError, "There is no task 'os.system'"),
        ({**CALL, "task": report.func}, ValueError, "must be the path of a task"),
        ({**CALL, "task": report.using(priority=1)}, ValueError, "has options from using"),
        ({**CALL, "priority": 1_000}, ValueError, "priority"),
        ({**CALL, "evry": 1}, ValueError, "did you mean 'every'"),
        ({**CALL, "cron": "@daily"}, ValueError, "either 'cron' or 'every'"),
        ({"cron": "61 * * * *", "queue": "jobs"}, ValueError, "not a valid cron expression"),
        ({**MINUTELY, "data": b"x"}, TypeError, "data.*is stored as JSON"),
        ({**MINUTELY, "data": "x" * 2_000}, MessageTooLarge, "over the limit of 1,024"),
        ({**MINUTELY, "queue": "job"}, QueueNotFound, "Did you mean 'jobs'"),
    ],
)
def test_invalid_schedule_is_refused(settings, options, error, text):
    settings.MQLITE = {**SETTINGS, "MAX_BODY_BYTES": 1_024}

    with pytest.raises(error, match=text):
        schedules.create_schedule("s", **options)

    assert runtime_keys() == []


def test_enum_is_refused_if_the_task_would_expect_it_back(settings):
    call = {**CALL, "kwargs": {"token": [HTTPStatus.OK]}}
    assert schedules.create_schedule("plain", **call).options["kwargs"] == {"token": [200]}
    settings.TASKS = {
        "default": {**settings.TASKS["default"], "OPTIONS": {"TYPED_ARGUMENTS": True}}
    }

    with pytest.raises(TypeError, match=r"\['token'\]\[0\] is <HTTPStatus.OK: 200>.*pass .value"):
        schedules.create_schedule("typed", **call)


def test_change_of_arguments_keeps_a_due_tick(clock):
    schedules.create_schedule("s", **CALL, kwargs={"token": "t"})
    clock.advance(60)

    schedules.change_schedule("s", args=[2], kwargs=None)
    dispatch()

    facts = task_facts(Message.objects.get())
    assert (ticks(), list(facts.args), facts.kwargs) == (["s@01:00"], [2], {})


def test_change_of_timing_starts_with_the_next_tick(clock):
    schedules.create_schedule("s", **MINUTELY, phase=1, catch_up="all")
    clock.advance(130)

    schedules.change_schedule("s", cron="*/2 * * * *")
    clock.advance(110)
    dispatch()

    assert ticks() == ["s@04:00"]
    assert len(runtime_keys()) == 2


def test_refused_change_leaves_the_schedule_unchanged():
    created = schedules.create_schedule("nightly", **CALL)

    with pytest.raises(TypeError, match="customer"):
        schedules.change_schedule("nightly", args=[])
    with pytest.raises(ScheduleNotFound, match="Did you mean 'nightly'"):
        schedules.change_schedule("nightlx", every=1)

    assert schedules.status("nightly") == created


@pytest.mark.parametrize("paused", [False, True])
def test_deleted_schedule_leaves_no_row_and_no_tick(clock, paused):
    schedules.create_schedule("s", **MINUTELY)
    if paused:
        schedules.pause("s")
    clock.advance(60)

    assert [schedules.delete_schedule("s"), schedules.delete_schedule("s")] == [True, False]

    assert runtime_keys() == []
    dispatch()
    assert ticks() == []


def test_schedule_is_paused_run_and_resumed(clock):
    schedules.create_schedule("s", **CALL, catch_up="all")

    assert [schedules.pause("s"), schedules.pause("s")] == [True, False]
    assert schedules.change_schedule("s", args=[2]).paused
    clock.advance(130)
    dispatch()
    assert (health("default").paused_schedules, problems()) == (("s",), {})
    message = schedules.run_now("s")
    assert schedules.status("s").last_message == message.pk
    assert schedules.resume("s")
    clock.advance(50)
    dispatch()

    assert ticks() == ["s@02:10", "s@03:00"]
    assert health("default").paused_schedules == ()


def test_catch_up_and_overlap_apply(clock):
    schedules.create_schedule("all", **MINUTELY, catch_up="all")
    schedules.create_schedule("skip", **MINUTELY, overlap="skip")

    for seconds in (120, 60):
        clock.advance(seconds)
        dispatch()

    assert sorted(ticks()) == ["all@01:00", "all@02:00", "all@03:00", "skip@02:00"]
    assert schedules.status("skip").explanation.code == "skipping"


def test_async_twins_manage_a_schedule():
    async def manage():
        await schedules.acreate_schedule("s", **MINUTELY)
        status = await schedules.achange_schedule("s", every=5)
        return status.definition, await schedules.adelete_schedule("s")

    assert async_to_sync(manage)() == ("every 5 s", True)


def test_statuses_are_searched_and_paged(settings):
    declare(settings, "b-Shop")
    for name in ("a-shop", "c-shop", "c_x", "runs"):
        schedules.create_schedule(name, **MINUTELY)

    def names(**options):
        return [status.name for status in schedules.statuses(**options)]

    assert names() == ["a-shop", "b-Shop", "c-shop", "c_x", "runs"]
    assert names(search="SHOP", after="a-shop", limit=1) == ["b-Shop"]
    assert (names(search="c_"), names(search="run")) == (["c_x"], ["runs"])


def test_documented_example_runs_in_drain(clock):
    customer = type("Customer", (), {"pk": 7})
    example = python_block("schedules.md", "create_schedule")
    create, _, others = example.partition("Schedule.objects.change_schedule")
    names = {"report_for": report, "customer": customer}

    exec(create, names)
    clock.advance(timedelta(days=7))
    (message,) = drain("jobs", schedules=True)
    exec(f"Schedule.objects.change_schedule{others}", names)

    assert (message.state, task_facts(message).args) == ("completed", [7])
    assert runtime_keys() == []


# Names


def test_taken_name_is_refused(settings):
    declare(settings, "declared")
    schedules.create_schedule("created", **MINUTELY)

    with pytest.raises(ScheduleExists, match="'created' already: change it"):
        schedules.create_schedule("created", **MINUTELY)
    with pytest.raises(ScheduleExists, match="'declared' is declared in the project's code"):
        schedules.create_schedule("declared", **MINUTELY)
    with pytest.raises(ValueError, match="change it in MQLITE"):
        schedules.change_schedule("declared", every=1)
    with pytest.raises(ValueError, match="delete it in MQLITE"):
        schedules.delete_schedule("declared")


@pytest.mark.parametrize("first", ["old code", "new code"])
def test_schedule_that_is_declared_later_runs_instead(settings, clock, first):
    schedules.create_schedule("s", **MINUTELY, data="created")
    old = Dispatcher.of_project("default")
    old.poll()
    declare(settings, "s")
    dispatch()
    clock.advance(60)

    if first == "old code":
        old.dispatch_all()
    dispatch()

    assert [message.data for message in Message.objects.all()] == [None]
    assert "declares a schedule with the same name" in problems()["s"]
    assert schedules.delete_schedule("s")
    assert (problems(), schedules.status("s").options) == ({}, None)


# Broken schedules


def with_option(**options):
    entry = json.loads(MetaEntry.objects.get(key="runtime-schedule:broken").value)
    return json.dumps({**entry, "options": {**entry["options"], **options}})


BREAKAGES = {
    "There is no task": lambda patch: patch.delattr(schedulable, "report"),
    "customer": lambda _: overwrite("runtime-schedule:broken", with_option(args=[])),
    "no option 'new'": lambda _: overwrite("runtime-schedule:broken", with_option(new=1)),
    "row is damaged": lambda _: overwrite("runtime-schedule:broken", '{"options": 1'),
}


@pytest.mark.parametrize("error", BREAKAGES)
def test_broken_schedule_blocks_nothing_and_is_reported(
    clock, monkeypatch, caplog, django_capture_on_commit_callbacks, error
):
    monkeypatch.setattr(runtime_ticks, "BATCH", 1)
    schedules.create_schedule("broken", **CALL)
    schedules.create_schedule("sound", **MINUTELY)
    BREAKAGES[error](monkeypatch)
    reaper = Reaper("default", Dispatcher.of_project("default"))

    for _ in range(2):
        clock.advance(60)
        with django_capture_on_commit_callbacks(execute=True):
            waits = [reaper.poll() for _ in range(3)]

    assert ticks() == ["sound@01:00", "sound@02:00"]
    assert waits[-1] == MAX_POLL_INTERVAL * engine_of(connection).query_cost
    assert caplog.text.count("schedule broken:") == 1
    assert error in problems()["broken"]
    assert [status.explanation.code for status in schedules.statuses()] == ["failing", "waiting"]
    assert schedules.delete_schedule("broken")
    assert problems() == {}


def test_failed_tick_is_rolled_back_and_tried_again(clock, monkeypatch):
    schedules.create_schedule("s", every=3_600, queue="jobs")
    enqueue = schedule_ticks._enqueue

    def fail_afterwards(*args):
        enqueue(*args)
        raise OperationalError("no such table: \0\ud800")

    clock.advance(3_600)
    with monkeypatch.context() as patched:
        patched.setattr(schedule_ticks, "_enqueue", fail_afterwards)
        dispatch()
    assert (ticks(), list(problems())) == ([], ["s"])
    clock.advance(60)
    dispatch()

    assert (ticks(), problems()) == (["s@00:00"], {})


def test_change_repairs_a_failing_schedule_at_once(clock, make_queue):
    make_queue("gone")
    schedules.create_schedule("s", every=60, queue="gone")
    Queue.objects.filter(name="gone").delete()
    clock.advance(60)
    dispatch()

    schedules.change_schedule("s", queue="jobs")
    dispatch()

    assert (ticks(), problems()) == (["s@01:00"], {})


def test_stray_due_rows_enqueue_nothing_and_are_deleted(clock):
    for name in ("s", "paused", "deleted"):
        schedules.create_schedule(name, **MINUTELY)
    schedules.pause("paused")
    schedules.filter(key="runtime-schedule:deleted").delete()
    clock.advance(60)
    for key in ("000000000000001:s", "000000000000002:s", "000000000000001:paused", "0", "x"):
        overwrite(f"runtime-due:{key}", "")

    dispatch()

    assert ticks() == ["s@01:00"]
    assert [key[-1] for key in runtime_keys() if key.startswith("runtime-due:")] == ["s", "x"]


def test_health_names_some_overdue_schedules_and_counts_the_others(clock):
    schedulable.fill(25)
    clock.advance(3_600 + 60)
    assert problems() == {}
    clock.advance(1)

    reported = health("default").found

    assert len(reported) == 10
    assert reported[-1].text.startswith("Schedule s10009, like 15 more, has been due for 1 min 1 s")


def test_missed_ticks_are_logged_for_their_own_schedule(
    clock, caplog, django_capture_on_commit_callbacks
):
    schedules.create_schedule("skips", catch_up="none", every=3_600, queue="jobs")
    schedules.create_schedule("daily", every=86_400, queue="jobs")
    clock.advance(3.5 * 3_600)

    with django_capture_on_commit_callbacks(execute=True):
        dispatch()

    assert caplog.messages == [schedule_ticks.MISSED % "skips"]


@pytest.mark.parametrize(
    "expression", ["*/90 * * * *", "0 1,0-23/25 * * *", "0 22-2/30 * * *", "*/61 * * * * *"]
)
def test_step_beyond_its_field_is_refused(expression):
    Schedule.objects.create_schedule("s", cron="*/60 */24 * * *", queue="jobs")

    for save, name in (
        (Schedule.objects.create_schedule, "new"),
        (Schedule.objects.change_schedule, "s"),
    ):
        with pytest.raises(ValueError, match="has a step of"):
            save(name, cron=expression, queue="jobs")
    with pytest.raises(ImproperlyConfigured, match="has a step of"):
        periodic(cron=expression)(print)
    with pytest.raises(ImproperlyConfigured, match="has a step of"):
        configured_schedule("declared", {"cron": expression, "queue": "jobs"}, "SCHEDULES")


def test_stored_step_beyond_its_field_keeps_ticking(clock, monkeypatch):
    with monkeypatch.context() as earlier_release:
        earlier_release.setattr("django_mqlite.recurrence.cron.check_steps", lambda *_: None)
        Schedule.objects.create_schedule("s", cron="*/90 * * * *", queue="jobs")

    Schedule.objects.change_schedule("s", cron="*/90 * * * *", data=2)
    clock.advance(3_600)
    dispatch()

    assert Message.objects.get().data == 2
