"""--prefetch in real workers. Their clock stands still, so that no waiting message is overdue."""

import os

import pytest
from django.core.management import CommandError, call_command
from django.test import override_settings

from tests.support.waiting import wait_until
from tests.support.worker_app.tasks import double
from tests.support.workers import WorkerRouter

pytestmark = pytest.mark.skipif(not hasattr(os, "fork"), reason="NOT TESTED: they need signals")

POOLS = {
    "threads": ("--threads=1",),
    "child": ("--pool=processes", "--processes=1"),
}

each_pool = pytest.mark.parametrize("pool", POOLS.values(), ids=POOLS)


def locked(database):
    return database.scalar("SELECT count(*) FROM mqlite_messages WHERE state = 'locked'")


@pytest.fixture
def blocked(database, shared_clock, pool):
    """A worker whose second message blocks its only slot while five others wait."""
    database.queue("jobs")
    database.enqueue("jobs")
    database.enqueue_waiting()
    database.enqueue_many("jobs", 8)
    worker = database.start(*pool, "--prefetch=5")
    database.wait_started()
    assert locked(database) == 6
    return worker


@each_pool
def test_shutdown_returns_waiting_messages_at_once_and_uncounted(database, blocked):
    blocked.terminate()

    wait_until(lambda: locked(database) == 1, "the waiting messages to return")
    database.go_on()
    assert blocked.ended_well()
    assert len(database.effects()) == 2
    left = "SELECT state, delivery_count, interruptions, uncounted_retries FROM mqlite_messages"
    assert database.rows(left) == [("active", 0, 0, 0)] * 8


@pytest.mark.parametrize("pool", [POOLS["threads"]], ids=["threads"])
def test_other_worker_gets_the_messages_behind_a_slow_handler(database, blocked, shared_clock):
    database.start("--threads=1")

    shared_clock.advance(1)

    wait_until(lambda: database.left() == 1, "the other worker to handle the rest")
    assert database.deliveries() == [1] * 9


@pytest.mark.parametrize(
    ("queue", "pool"),
    [
        ("atomic", ("--threads=3",)),
        ("async", ("--threads=3",)),
        ("jobs", ("--processes=2", "--threads=2", "--max-messages=100")),
    ],
    ids=["atomic", "async", "children"],
)
def test_flood_is_handled_exactly_once(database, shared_clock, queue, pool):
    database.queue(queue)
    ids = database.enqueue_many(queue, 200)

    assert database.start(*pool, "--prefetch=32", "--burst").ended_well()

    assert sorted(database.handled()) == ids
    assert set(database.deliveries()) == {1}


def test_crash_of_a_child_costs_the_waiting_messages_no_attempt(database, shared_clock):
    database.queue("jobs")
    database.enqueue_many("jobs", 3)
    killer = database.enqueue("jobs", {"kill": True, "deliveries": 1})
    database.enqueue_many("jobs", 8)

    database.start(*POOLS["child"], "--prefetch=8")

    database.wait_empty()
    assert [id for id, delivery, _ in database.effects() if delivery > 1] == [killer.pk]
    assert len(database.effects()) == 13


def test_receivers_still_run_between_the_tasks_of_a_child(database, shared_clock):
    database.queue("default")
    with override_settings(DATABASE_ROUTERS=[WorkerRouter()]):
        for number in range(3):
            double.enqueue(number, kill_attempts=int(number == 2))
    observed = {"MQLITE_TEST_IMPORT": "tests.support.worker_app.observed"}

    worker = database.start(*POOLS["child"], "--prefetch=8", **observed)

    worker.wait_said("exited with code")
    assert worker.output.partition("exited with code")[0].count("the receiver has returned") == 2


@pytest.mark.parametrize(
    ("arguments", "options", "error"),
    [
        (["--prefetch=1001"], {}, "from 0 to 1000"),
        (["--prefetch=-1"], {}, "from 0 to 1000"),
        ([], {"prefetch": -1}, "--prefetch must be from 0 to 1,000, not -1"),
        (["--prefetch=8", "--queues=jobs:2"], {}, "leave out the numbers in --queues"),
    ],
)
def test_invalid_prefetch_is_refused(arguments, options, error):
    with pytest.raises(CommandError, match=error):
        call_command("runworker", *arguments, **options)
