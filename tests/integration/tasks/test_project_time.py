"""Tasks in a project without USE_TZ, and in tests that freeze the time."""

import sys
from contextlib import nullcontext
from datetime import UTC, datetime, timedelta
from functools import partial

import pytest
import time_machine
from django.utils import timezone
from freezegun import freeze_time

from django_mqlite import enqueue, enqueue_many, publish, task
from django_mqlite.client import Outgoing
from django_mqlite.message import Draft
from django_mqlite.models import DeadLetter, Message, Subscription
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


def test_time_of_a_result_is_accepted_as_a_due_time(clock):
    Subscription.objects.subscribe("orders", "stock")
    tomorrow = echo.enqueue(7).enqueued_at + DAY

    with timezone.override("Asia/Tokyo"):
        enqueue("default", 1, visible_at=tomorrow)
        enqueue_many("default", [Draft(2, visible_at=tomorrow)])
        publish("orders", 3, visible_at=tomorrow)
        echo.using(run_after=tomorrow).enqueue(4)
        sent = Outgoing(data=5, visible_at=tomorrow).document()

    due = Message.objects.filter(state="scheduled").values_list("visible_at", flat=True)
    assert list(due) == [clock.now + DAY] * 4
    assert sent["scheduled_enqueue_time_ms"] == (clock.now + DAY).timestamp() * 1_000


def test_time_of_a_result_is_accepted_in_searches(clock):
    echo.enqueue(1)
    clock.advance(MINUTE)
    at = echo.enqueue(2).enqueued_at
    first, second = Message.objects.order_by("pk").values_list("pk", flat=True)

    assert list(Message.objects.find(since=at).ids) == [second]
    assert list(Message.objects.find(until=at).ids) == [first]
    assert Message.objects.get(enqueued_at=at).pk == second


@pytest.mark.parametrize(
    ("call", "change"),
    [
        (echo, lambda until: Message.objects.filter(finished_at__lte=until).delete()[0]),
        (fail, lambda until: DeadLetter.objects.filter(finished_at__lte=until).delete()[0]),
        (fail, lambda until: DeadLetter.objects.filter(finished_at__lte=until).retry()),
    ],
    ids=["prune", "purge", "redrive"],
)
def test_time_of_a_result_is_accepted_as_a_limit(clock, call, change):
    results = []
    for _ in range(2):
        results.append(call.using(max_attempts=1).enqueue(1))
        drain("default")
        clock.advance(MINUTE)
    results[0].refresh()

    assert change(results[0].finished_at) == 1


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
@pytest.mark.parametrize(
    ("freeze", "other"), [(freeze_time, "time_machine"), (travel, "freezegun")]
)
def test_time_that_is_frozen_after_an_enqueue_is_followed(monkeypatch, freeze, other):
    monkeypatch.delitem(sys.modules, other)
    echo.enqueue(1)

    with freeze(FUTURE):
        echo.enqueue(2)

    assert Message.objects.latest("id").enqueued_at >= FUTURE


@pytest.mark.postgresql_only("SQLite has no clock of its own")
def test_frozen_time_outside_tests_leaves_the_servers_clock(monkeypatch):
    monkeypatch.setattr("django_mqlite.transactions.is_test_run", lambda: False)
    monkeypatch.delitem(sys.modules, "django_mqlite.testing")

    with travel(FUTURE):
        echo.enqueue(7)

    assert Message.objects.get().enqueued_at < FUTURE
