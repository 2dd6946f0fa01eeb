"""The recipes of schedules.md. Both tenants have a customer with the id 1."""

from contextlib import suppress
from types import SimpleNamespace
from unittest.mock import patch

from django.utils import timezone
from django_tenants.utils import schema_context
from schedules_shop.tasks import nightly, report

from django_mqlite import ScheduleNotFound
from django_mqlite.models import Message, Schedule
from tests.neighbors.isolation.steps import (
    assert_equal,
    assert_in,
    assert_not_in,
    assert_raises,
    finished,
    in_each_tenant,
    mqlite,
    only_in_acme,
    pause,
    recipe,
)
from tests.neighbors.isolation.tasks import echo, fail, report_for
from tests.support.waiting import wait_until

NEW_YEAR = "0 0 1 1 *"


def create(name="report-1", customer=1):
    return Schedule.objects.create_schedule(name, cron=NEW_YEAR, task=report_for, args=[customer])


def result_of(message):
    (result,) = Message.objects.filter(pk=message.pk).results()
    return finished(result)


def run_recipe():
    recipe("schedules.md", "create_schedule", customer=SimpleNamespace(pk=1), report_for=report_for)


def check_recipe_at_run_time():
    with schema_context("globex"):
        create()

    with only_in_acme():
        with patch.object(type(Schedule.objects), "delete_schedule"):  # stop before its last line
            run_recipe()
        status = Schedule.objects.status("report-1")
        assert_equal((status.name, status.options["cron"]), ("report-1", "0 8 * * mon"))
        assert_equal(status.options["timezone"], "Europe/Berlin")
        assert_equal(result_of(Schedule.objects.run_now("report-1")).return_value, ["acme", 1])

        run_recipe()
        assert_raises(ScheduleNotFound, Schedule.objects.status, "report-1")

    with schema_context("globex"):
        assert_equal(result_of(Schedule.objects.run_now("report-1")).return_value, ["globex", 1])


def check_schedules_of_one_name_both_tick():
    def first_tick(name):
        ticks = report_for.calls.filter(state="completed")
        return result_of(wait_until(ticks.first, f"a tick in {name}")).return_value

    options = {"every": 1, "overlap": "skip", "task": report_for, "args": [1]}
    in_each_tenant(lambda _: Schedule.objects.create_schedule("report-1", **options))

    assert_equal(in_each_tenant(first_tick), {"globex": ["globex", 1], "acme": ["acme", 1]})


def check_tick_has_the_plain_name():
    in_each_tenant(lambda _: create())

    with only_in_acme():
        tick = Schedule.objects.run_now("report-1")
        assert_equal(tick.properties["schedule"], "report-1")
        assert_equal(report_for.calls.filter(properties__schedule="report-1").count(), 1)


def check_commands_take_the_plain_name():
    in_each_tenant(lambda _: create())

    with only_in_acme():
        assert_equal(mqlite("schedules", "report-1", "pause").code, 0)
        assert_in('"code": "paused"', mqlite("why", "report-1", "--json").text)
        assert_equal(mqlite("schedules", "report-1", "run").code, 0)
        assert_equal(result_of(report_for.calls.get()).return_value, ["acme", 1])
        assert_equal(mqlite("schedules", "report-1", "resume").code, 0)
        assert not Schedule.objects.status("report-1").paused
        assert_equal(mqlite("schedules", "report-1", "delete").code, 0)
        assert_not_in("report-1", mqlite("schedules").text)


def check_another_tenants_schedule_is_not_found():
    in_each_tenant(lambda name: create(f"report-of-{name}"))
    stored = [status.name for status in Schedule.objects.statuses(search="report-of-")]
    (stored_name,) = (name for name in stored if "globex" in name)
    assert_equal(len(stored), 2, "the public schema sees both")

    with only_in_acme():
        names = [status.name for status in Schedule.objects.statuses(search="report-of-")]
        assert_equal(names, ["report-of-acme"])
        assert_not_in("globex", str(list(Schedule.objects.values())))
        assert_not_in("globex", mqlite("schedules").text)
        assert_not_in("globex", mqlite("schedules", "report-of-globey").text, "as a suggestion")
        for name in {"report-of-globex", stored_name}:
            for action in ([], ["pause"], ["run"], ["delete"]):
                assert_not_in("report_for", mqlite("schedules", name, *action).text)
            assert_equal(mqlite("why", name).code, 1)
            with assert_raises((ScheduleNotFound, ValueError)):
                Schedule.objects.change_schedule(name, timezone="Europe/Berlin")


def check_declared_schedules_belong_to_no_tenant():
    names = ("nightly-report", "weekly", "schedules_shop.tasks.open_day")

    nightly, weekly, day = (result_of(Schedule.objects.run_now(name)) for name in names)

    assert_equal((nightly.kwargs, weekly.kwargs), ({"days": 1}, {"days": 7}))
    assert_equal(day.return_value, f"public {timezone.localdate(day.enqueued_at)}")
    assert_equal(in_each_tenant(lambda _: Message.objects.count()), {"globex": 0, "acme": 0})


def check_tenant_cannot_pause_a_declared_schedule():
    with schema_context("acme"), suppress(ScheduleNotFound, ValueError):
        Schedule.objects.pause("weekly")

    assert not Schedule.objects.resume("weekly"), "acme has paused the schedule for everyone"


def check_recipe_for_every_tenant():
    assert_equal(finished(nightly.enqueue()).status, "SUCCESSFUL")

    assert_equal(in_each_tenant(lambda _: report.calls.count()), {"globex": 1, "acme": 1})
    assert_equal(report.calls.count(), 2)


def check_recipe_that_removes_a_tenant():
    in_each_tenant(
        lambda name: [create(), *(finished(task.enqueue(name)) for task in (echo, fail))]
    )
    pause()
    in_each_tenant(echo.enqueue)

    with only_in_acme():
        recipe("tenants.md", "Schedule.objects.all().delete()")

    counts = in_each_tenant(lambda _: (Schedule.objects.count(), Message.objects.count()))
    assert_equal(counts, {"globex": (1, 3), "acme": (0, 0)})
