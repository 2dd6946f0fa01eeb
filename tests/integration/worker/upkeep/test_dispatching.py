"""Real workers and reapers dispatch schedules."""

import json
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from datetime import datetime

import pytest
from django.db.transaction import set_rollback

from django_mqlite.models import Message, MetaEntry
from tests.support.waiting import wait_until
from tests.support.workers import ALIAS

pytestmark = pytest.mark.django_db

EVERY_SECOND = json.dumps({"SCHEDULES": {"s": {"every": 1, "queue": "nobody", "catch_up": "all"}}})


def ticks():
    messages = Message.objects.using(ALIAS).filter(queue="nobody").order_by("pk")
    return [datetime.fromisoformat(message.properties["scheduled_for"]) for message in messages]


def has_started():
    return MetaEntry.objects.using(ALIAS).filter(key="schedule:s").exists()


def wait_for_ticks(count):
    return wait_until(lambda: ticks() if len(ticks()) >= count else [], f"{count} ticks")


def assert_each_second_once(found):
    assert set(Counter(found).values()) == {1}
    assert [(at - found[0]).total_seconds() for at in found] == list(range(len(found)))


@pytest.mark.parametrize("arguments", [[], ["--processes=2"]], ids=["one process", "two processes"])
def test_workers_dispatch_each_tick_once(database, shared_clock, arguments):
    options = {"MQLITE_TEST_OPTIONS": EVERY_SECOND}
    workers = [database.start(*arguments, **options) for _ in range(2)]
    for worker in workers:
        worker.wait_ready(2 if arguments else 1)
    wait_until(has_started, "the schedule to start")

    shared_clock.advance(3)

    assert_each_second_once(wait_for_ticks(3))

    for worker in workers:
        worker.terminate()
        assert worker.ended_well()


def test_reaper_dispatches_and_a_worker_without_reaper_does_not(database, shared_clock):
    options = {"MQLITE_TEST_OPTIONS": EVERY_SECOND}
    worker = database.start("--no-reaper", **options)
    database.wait_gone(database.enqueue("jobs"))  # a worker dispatches before its first claim
    assert not has_started()

    reaper = database.run("runreaper", **options)
    wait_until(has_started, "the schedule to start")
    shared_clock.advance(2)

    assert_each_second_once(wait_for_ticks(2))
    for process in (worker, reaper):
        process.terminate()
        assert process.ended_well()


def test_reaper_that_runs_once_dispatches_what_is_due(database, shared_clock):
    options = {"MQLITE_TEST_OPTIONS": EVERY_SECOND}
    assert database.run("runreaper", "--once", **options).ended_well()
    assert ticks() == []

    shared_clock.advance(2)
    assert database.run("runreaper", "--once", **options).ended_well()

    assert len(ticks()) == 2
    assert_each_second_once(ticks())


def test_handler_receives_the_message_of_a_tick(database):
    schedules = {"SCHEDULES": {"s": {"every": 1, "queue": "jobs", "data": {}}}}
    worker = database.start(MQLITE_TEST_OPTIONS=json.dumps(schedules))

    wait_until(lambda: len(database.handled()) >= 2, "two ticks to be handled")

    worker.terminate()
    assert worker.ended_well()


@pytest.mark.parametrize("command", ["runworker", "runreaper"])
def test_invalid_schedule_is_refused_at_the_start(database, command):
    schedules = {"SCHEDULES": {"s": {"cron": "* * *", "queue": "jobs"}}}

    worker = database.run(command, MQLITE_TEST_OPTIONS=json.dumps(schedules))

    assert worker.exit_code() == 1
    assert "MQLITE['SCHEDULES']['s']['cron'] is not a valid cron expression" in worker.output


@pytest.mark.rule("12.10")
def test_worker_takes_its_schedule_back_from_one_that_was_killed(
    database, shared_clock, set_constants
):
    set_constants({"schedules.dispatcher.CHECK_INTERVAL": 0.1})
    new = database.start(MQLITE_TEST_OPTIONS=EVERY_SECOND)
    wait_until(has_started, "the schedule to start")
    shared_clock.advance(1)
    wait_for_ticks(1)
    older = {"SCHEDULES": {"s": {"every": 10**9, "queue": "nobody"}}}
    old = database.start(MQLITE_TEST_OPTIONS=json.dumps(older))
    new.wait_said("decides, because it was started last")
    shared_clock.advance(2)

    old.kill()

    assert_each_second_once(wait_for_ticks(3))
    new.stop()


@pytest.mark.rule("12.11")
@pytest.mark.postgresql_only("SQLite has one lock for all writers")
def test_worker_handles_other_queues_while_the_group_of_a_tick_is_held(database, shared_clock):
    schedules = {"SCHEDULES": {"s": {"every": 1, "queue": "nobody", "group_id": "g"}}}
    worker = database.start(MQLITE_TEST_OPTIONS=json.dumps(schedules))
    wait_until(has_started, "the schedule to start")

    with database.transaction(), ThreadPoolExecutor() as pool:
        database.enqueue("nobody", group_id="g")
        shared_clock.advance(1)
        worker.wait_said("schedule s: a tick is postponed")
        database.wait_gone(pool.submit(enqueue_and_close, database).result())
        set_rollback(True, ALIAS)

    assert len(wait_for_ticks(1)) == 1
    worker.stop()
    assert "the database failed" not in worker.output


def enqueue_and_close(database):
    with closing(database):
        return database.enqueue("jobs")
