"""Tasks in a project without USE_TZ, and in tests that freeze the time."""

import sys
from contextlib import nullcontext
from datetime import UTC, datetime, timedelta
from functools import partial

import pytest
import time_machine
from django.utils import timezone
from freezegun import freeze_time

from django_mqlite import task
from django_mqlite.models import Message
from django_mqlite.testing import FakeClock, drain
from django_mqlite.workflows import workflow

from .calls import echo, fail

DAY, MINUTE = timedelta(days=1), timedelta(minutes=1)
PAST, FUTURE = (datetime(year, 6, 1, tzinfo=UTC) for year in (2020, 2090))


def travel(at):
    return time_machine.travel(at.timestamp(), tick=False)  # a datetime would set the time zone


@task(takes_context=True)
def age(context):
    return (timezone.now() - context.task_result.started_at).total_seconds()


@workflow
def nap(flow):
    flow.sleep("nap", timezone.now() + MINUTE)


@pytest.fixture(autouse=True)
def project(settings, make_queue):
    settings.USE_TZ, settings.TIME_ZONE = False, "America/Chicago"
    make_queue("default")


@pytest.mark.parametrize("freeze", [nullcontext, partial(freeze_time, tz_offset=3), travel])
def test_times_of_a_result_can_be_compared_with_now(freeze):
    with freeze(PAST), timezone.override("Asia/Tokyo"):
        new = age.using(run_after=0).enqueue()
        drain("default")
        read = age.get_result(new.id)
        now = timezone.now()

    times = [new.enqueued_at, new.task.run_after, read.task.run_after, read.enqueued_at]
    times += [read.started_at, read.last_attempted_at, read.finished_at]
    assert max(abs(now - at) for at in times) < 10 * MINUTE
    assert abs(read.return_value) < 600


def test_naive_times_ignore_the_active_time_zone():
    with travel(PAST), timezone.override("Asia/Tokyo"), FakeClock(timezone.now()):
        later = echo.using(run_after=timezone.now() + MINUTE)
        result = later.enqueue(7)
        nap.enqueue()
        drain("default")

    assert [message.visible_at for message in Message.objects.all()] == [PAST + MINUTE] * 2
    assert echo.get_result(result.id).task == later


def test_delay_into_a_repeated_hour_keeps_its_length():
    with FakeClock(datetime(2026, 11, 1, 6, 30, tzinfo=UTC)) as clock:
        echo.using(run_after="1h").enqueue(7)

    assert Message.objects.get().visible_at == clock.now + 60 * MINUTE


@pytest.mark.rule("8.4")
@pytest.mark.parametrize("use_tz", [True, False])
@pytest.mark.parametrize("start", [PAST, FUTURE], ids=["past", "future"])
@pytest.mark.parametrize("freeze", [freeze_time, travel])
def test_drain_follows_the_frozen_time(settings, freeze, start, use_tz):
    settings.USE_TZ = use_tz
    with freeze(start) as frozen:
        move = frozen.tick if freeze is freeze_time else frozen.shift
        echo.using(run_after=timezone.now() + DAY).enqueue("datetime")
        echo.using(run_after="1d").enqueue("duration")
        echo.using(ttl=60).enqueue("now")

        assert [message.result for message in drain("default")] == ["now"]
        move(DAY - MINUTE)
        assert drain("default") == []
        move(MINUTE)
        assert [message.result for message in drain("default")] == ["datetime", "duration"]


@pytest.mark.parametrize("freeze", [freeze_time, travel])
def test_wait_retries_and_times_out_in_frozen_time(freeze):
    with freeze(PAST):
        assert fail.enqueue(1).wait(timeout=60).return_value == "at last"
        with pytest.raises(TimeoutError):
            echo.using(run_after=0.01).enqueue(7).wait(timeout=0.05)


@pytest.mark.postgresql_only("SQLite has no clock of its own")
def test_frozen_time_outside_tests_leaves_the_servers_clock(monkeypatch):
    monkeypatch.setattr("django_mqlite.transactions.clocks.is_test_run", lambda: False)
    monkeypatch.delitem(sys.modules, "django_mqlite.testing")

    with travel(FUTURE):
        echo.enqueue(7)

    assert Message.objects.get().enqueued_at < FUTURE
