"""A real worker of the previous release, with earlier settings, starts beside a current one."""

import json

import pytest

from django_mqlite.models import Message, Schedule
from tests.releases.releases import (
    PREVIOUS,
    check_out,
    environment_for,
    manage,
    restored,
)
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.exhaustive, pytest.mark.usefixtures("subprocesses", "routed")]

NEW = {
    name: {"every": 1, "queue": "ticks", "catch_up": "all"}
    for name in ("hourly", "added", "paused")
}


def stored_names():
    return map(str, Schedule.objects.filter(key__startswith="schedule:"))


def ticks(name):
    properties = Message.objects.filter(queue="ticks").order_by("pk").values_list("properties")
    return [tick["scheduled_for"] for (tick,) in properties if tick["schedule"] == name]


@pytest.mark.rule("12.10")
def test_schedules_are_taken_back_from_a_worker_of_the_previous_release(tmp_path, settings):
    settings.MQLITE = {"SCHEDULES": NEW}
    with restored(PREVIOUS, tmp_path) as database:
        assert manage(database, "migrate").ended_well()
        Schedule.objects.resume("hourly")
        Schedule.objects.pause("paused")
        environment = {**environment_for(), "MQLITE_TEST_SCHEDULES": json.dumps(NEW)}
        new = database.run("runworker", **environment).wait_ready()
        wait_until(lambda: ticks("added"), "the first tick")

        old = manage(database, "runworker", code=check_out(PREVIOUS, tmp_path)).wait_ready()
        kept = ["hourly", "paused"]
        wait_until(lambda: sorted(stored_names()) == kept, "the old worker's schedules")
        old.stop()
        before = {name: len(ticks(name)) for name in ("hourly", "added")}
        new.wait_said("schedules taken back")
        wait_until(lambda: all(len(ticks(name)) > before[name] for name in before), "more ticks")
        new.stop()

        assert len(set(ticks("added"))) == len(ticks("added"))
        assert Schedule.objects.status("paused").paused
        assert ticks("paused") == []
