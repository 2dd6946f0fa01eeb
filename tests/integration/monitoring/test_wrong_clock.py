"""After a clock that ran ahead is corrected, stopped schedules are reported, with advice."""

import re
from email import message_from_string, policy

import pytest
from django.test import RequestFactory

from django_mqlite import enqueue
from django_mqlite.http import health as view
from django_mqlite.models import Message, Schedule
from django_mqlite.monitoring.health import find_problems
from django_mqlite.queue.workers import register, unregister
from django_mqlite.timing import moment
from tests.conformance.schedules.test_12_rewind import HOURS, YEAR, ahead, start  # noqa: F401
from tests.integration.mqlite_command.calls import mqlite
from tests.support import task_runs
from tests.support.operations import claim_one, record
from tests.support.waiting import wait_until
from tests.support.workers import WorkerRouter

from .test_problems import TASK, codes, fail, problems, succeed
from .test_production import open_shop  # noqa: F401 - a fixture

# ruff: noqa: F811 - the fixtures above

pytestmark = pytest.mark.rule("29.1")


@pytest.fixture
def jobs(db, clock, make_queue):
    make_queue("jobs")


def command_in(advice):
    return re.search("`manage.py mqlite (.*?)`", advice)[1].split()


def follow_advice():
    (problem,) = problems()
    assert "clock was set back" in problem.text
    command = command_in(problem.advice)
    mqlite(*command, *["--yes"] * ("release" in command))
    assert codes() == []
    return problem


@pytest.mark.parametrize("error", [HOURS, YEAR])
def test_stopped_schedule_is_a_problem_until_it_is_resumed(start, clock, error):
    dispatcher = start(every=60)
    with ahead(clock, error):
        dispatcher.dispatch_all()
    Schedule.objects.pause("s")
    assert codes() == []
    Schedule.objects.resume("s")

    assert follow_advice().code == "clock_set_back"


@pytest.mark.parametrize(
    ("ticks", "error"),
    [({"every": 1}, 60), ({"cron": "0 5 * * *"}, HOURS), ({"cron": "0 1 * * *"}, HOURS)],
    ids=["small step", "no tick", "one early tick"],
)
def test_harmless_correction_is_silent(start, clock, settings, ticks, error):
    settings.TIME_ZONE = "UTC"
    dispatcher = start(**ticks)
    with ahead(clock, error):
        dispatcher.dispatch_all()
        Schedule.objects.pause("s")
        Schedule.objects.resume("s")

    assert codes() == []
    assert not Schedule.objects.rewind("s")


def test_stopped_schedule_is_found_behind_healthy_ones(start, clock):
    dispatcher = start(every=60)
    with ahead(clock):
        dispatcher.dispatch_all()
        claim_one("jobs").complete()
    for number in range(12):
        Schedule.objects.create_schedule(f"daily-{number}", every="1d", queue="jobs")

    assert follow_advice().schedule == "s"


def test_end_of_daylight_saving_time_is_silent(start, clock):
    clock.advance(297 * 86_400)  # October 25, an hour before the change
    dispatcher = start(cron="*/30 * * * *", timezone="Europe/Berlin")

    for _ in range(4):
        clock.advance(1_800)
        dispatcher.dispatch_all()
        claim_one("jobs").complete()
        assert codes() == []


def test_work_that_the_clock_does_not_stop_is_silent(jobs, clock):
    enqueue("jobs", {}, delay=YEAR)
    with ahead(clock, HOURS):
        for delay in (0, 0, 86_400):
            enqueue("jobs", {}, delay=delay)
        Message.objects.claim("jobs", worker="w1")

    assert codes() == []


def test_starts_of_a_key_in_the_future_hide_no_unserved_queue(db, clock, make_queue):
    make_queue("jobs", rate_per_key="1/s")
    clock.advance(3_600)
    enqueue("jobs", None, limit_key="a")
    Message.objects.claim("jobs")[0].complete()
    clock.advance(-3_600)
    enqueue("jobs", None, limit_key="a")

    clock.advance(61)

    assert [problem.code for problem in find_problems("default")] == ["unserved"]


@pytest.mark.parametrize("rate", [None, "1/s"])
def test_activity_in_the_future_hides_no_unserved_queue(db, clock, make_queue, rate):
    make_queue("jobs", rate=rate)
    with ahead(clock):
        register("default", record())
        enqueue("jobs", {})
        claim_one("jobs").complete()
        unregister("default", "w1")

    enqueue("jobs", {})
    clock.advance(61)

    assert [problem.code for problem in find_problems("default")] == ["unserved"]


def test_activity_in_the_future_hides_no_frozen_worker(jobs, clock):
    with ahead(clock):
        enqueue("jobs", {})
        Message.objects.claim("jobs", worker="w1")

    enqueue("jobs", {})
    clock.advance(61)

    assert codes() == ["late"]


def test_success_in_the_future_hides_no_failing_task(jobs, clock):
    with ahead(clock):
        succeed()

    fail()
    task_runs.record(TASK, [(0, 20, True)] * 3)
    clock.advance(61)

    assert codes() == ["task_fails"]


@pytest.mark.any_database
def test_real_worker_mails_the_cause_and_resumes(open_shop, shared_clock, settings, monkeypatch):
    def status():
        monkeypatch.setattr(view, "verdict", view.Verdict())
        return view.health(RequestFactory().get("/")).status_code

    def wait_for_tick():
        shared_clock.advance(1)
        now = moment(shared_clock.now_ms())
        wait_until(lambda: Schedule.objects.status("s").last_run == now, "a tick")
        shop.database.wait_empty()

    shop = open_shop(max_age=4)
    shop.mail_server.start()
    shop.environment["DJANGO_SETTINGS_MODULE"] = f"{__package__}.shop.clock_settings"
    settings.DATABASE_ROUTERS = [WorkerRouter()]
    settings.MQLITE = {"SCHEDULES": {"s": {"every": 1, "queue": "noop"}}}
    with ahead(shared_clock):
        shop.start()
        wait_until(Schedule.objects.exists, "the schedule to start")
        wait_for_tick()
        assert status() == 200

    (mail,) = wait_until(lambda: shop.inbox.to("ops@example.com"), "a mail to the admins")
    body = message_from_string(mail, policy=policy.default).get_content()
    assert "The clock was set back" in body
    assert status() == 503

    shop.manage("mqlite", *command_in(body))
    wait_for_tick()
    assert (status(), len(shop.inbox)) == (200, 1)
