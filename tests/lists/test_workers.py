"""Lists in real workers of every pool."""

from collections import Counter

import pytest

from django_mqlite.monitoring.statistics.delivery_stats import counted_deliveries, delivery_totals
from django_mqlite.worker.claiming.poison_messages import MAX_WAIT
from django_mqlite.worker.running.watcher import CANCEL_GRACE_MS, STOP_MS
from tests.support.waiting import HOUR, wait_until
from tests.support.workers import ALIAS

from . import jobs, real_workers
from .real_workers import cases, each_pool_with
from .support import enqueue, statuses

site = real_workers.site

EACH_TASK = each_pool_with("plain", "atomic", "coroutine")
NOT_ATOMIC = each_pool_with("plain", "coroutine")

CANCELLATIONS = "SELECT updated_at FROM mqlite_meta WHERE key > 'hold:' AND key < 'hold;'"
"""The deadlines of the cancellation leases."""


@pytest.mark.parametrize(
    ("pool", "task"),
    cases("threads coroutine", "children plain", "processes atomic", among=EACH_TASK),
)
@pytest.mark.rule("33.2")
def test_each_call_gets_its_own_outcome_and_signals(site, database, pool, task):
    items = [1, "reject", 2, "unpicklable", 3]
    results = enqueue(getattr(jobs, task).using(max_attempts=2), items)

    worker = site.start(pool)
    database.wait_empty()
    worker.stop()

    (first, pid), (second, retry_pid) = site.noted("lists")
    assert (first, second) == (items, ["unpicklable"])
    assert statuses(results) == ["SUCCESSFUL", "FAILED", "SUCCESSFUL", "FAILED", "SUCCESSFUL"]
    assert [result.return_value for result in results[::2]] == [2, 4, 6]
    assert [len(result.errors) for result in results] == [0, 1, 0, 2, 0]
    assert results[3].errors[0].exception_class is jobs.Unpicklable
    totals = delivery_totals(counted_deliveries(ALIAS), "lists")
    assert totals.outcomes[:3] == [3, 1, 2]  # completed, retried and failed
    assert site.noted("started") == [*([item, pid] for item in items), ["unpicklable", retry_pid]]
    assert sorted(site.noted("finished"), key=str) == [
        ["reject", "Reject", pid],
        ["unpicklable", "Unpicklable", retry_pid],
        *([item, item * 2, pid] for item in (1, 2, 3)),
    ]
    assert sorted(site.noted("dead")) == [[2, pid], [4, retry_pid]]
    assert database.handled() == ([1, 2, 3] if task == "atomic" else [])


@pytest.mark.parametrize(
    ("pool", "queue", "last"),
    cases(
        "children events reject",
        "threads atomic-events raise",
        among=each_pool_with(
            "events reject", "events raise", "atomic-events reject", "atomic-events raise"
        ),
    ),
)
def test_handler_may_settle_some_messages_itself(site, database, pool, queue, last):
    database.queue(queue, backoff_base=0, retain_completed=3_600, max_attempts=2)
    items = ["complete", 1, "defer", last]
    for item in items:
        database.enqueue(queue, {"item": item})

    worker = site.start(pool)
    states = ["completed", "completed", "deferred", "dead_lettered"]
    wait_until(lambda: site.column("state") == states, "the outcomes")
    worker.stop()

    again = [] if last == "reject" else items if queue == "atomic-events" else [1, "raise"]
    assert Counter(item for own in site.lists() for item in own) == Counter(items + again)
    assert [id for id, _ in site.noted("dead")] == [4]
    assert worker.output.count("will be delivered again") == (last == "raise")
    assert "taken from" not in worker.output


@pytest.mark.parametrize(
    ("pool", "task"), cases("processes plain", "threads coroutine", among=EACH_TASK)
)
def test_timeout_fails_only_the_slow_item(site, database, shared_clock, pool, task):
    database.queue("lists", backoff_base=0, lock_duration=HOUR, max_in_flight=1)
    results = enqueue(getattr(jobs, task).using(max_attempts=2, timeout=60), [1, 2, "wait"])
    worker = site.start(pool)

    for count in (1, 4):
        wait_until(lambda count=count: len(site.lists()) == count, "the slow item to start")
        shared_clock.advance(61 + CANCEL_GRACE_MS / 1_000)
    database.wait_empty()
    worker.stop()

    assert statuses(results) == ["SUCCESSFUL", "SUCCESSFUL", "FAILED"]
    assert [result.errors[0].exception_class for result in results] == [TimeoutError] * 3
    assert Counter(facts[1] for facts in site.noted("finished")) == Counter([2, 4, "TimeoutError"])
    assert worker.output.count("will be retried") == 1
    assert database.handled() == ([1, 2] if task == "atomic" else [])


@pytest.mark.parametrize("pool", cases("threads", among=["children"]))
def test_retries_wait_for_a_list_that_overruns(site, database, shared_clock, pool):
    database.queue("lists", backoff_base=0, lock_duration=HOUR)
    results = enqueue(jobs.plain.using(timeout=60), [1, "block", 2])
    worker = site.start(pool)
    site.wait_for_list()

    shared_clock.advance(61 + CANCEL_GRACE_MS / 1_000)
    wait_until((database.beside / "interrupted").exists, "the interruption")
    shared_clock.advance(STOP_MS / 1_000)
    wait_until(lambda: site.column("state") == ["scheduled"] * 3, "the retries to wait")
    assert len(site.lists()) == 1
    database.go_on()
    database.wait_empty()

    assert statuses(results) == ["SUCCESSFUL"] * 3
    assert [len(result.errors) for result in results] == [1] * 3
    assert "taken from" not in worker.output


@pytest.mark.parametrize(("pool", "task"), cases("children plain", among=EACH_TASK))
def test_shutdown_waits_for_a_list(site, database, pool, task):
    results = enqueue(getattr(jobs, task), [1, "wait", 2])
    worker = site.start(pool, "--shutdown-timeout=600")
    site.wait_for_list()

    worker.terminate()
    worker.wait_said("waiting for 1 running attempt")
    database.go_on()

    assert worker.ended_well()
    assert statuses(results) == ["SUCCESSFUL"] * 3
    assert len(site.noted("finished")) == 3


@pytest.mark.parametrize(
    ("pool", "task", "item"),
    cases(
        "threads atomic wait",
        "processes plain wait",
        among=each_pool_with("plain wait", "atomic wait", "coroutine wait", "plain block"),
    ),
)
def test_interrupted_list_uses_no_attempt(site, database, pool, task, item):
    enqueue(getattr(jobs, task).using(max_attempts=2), [1, item, 2])
    worker = site.start(pool, "--shutdown-timeout=0")
    site.wait_for_list()

    worker.stop()

    assert (site.column("state"), site.column("delivery_count")) == (["active"] * 3, [0] * 3)
    assert database.handled() == site.noted("finished") == []
    database.go_on()
    assert site.start("threads", "--burst").ended_well()
    assert (site.lists(), site.column("state")) == ([[1, item, 2]] * 2, ["completed"] * 3)


@pytest.mark.parametrize(("pool", "task"), cases("children plain", among=NOT_ATOMIC))
def test_heartbeats_renew_each_lease_of_a_list(site, database, shared_clock, pool, task):
    results = enqueue(getattr(jobs, task), [1, "wait", 2])
    site.start(pool)
    site.wait_for_list()

    for _ in range(3):
        before = max(site.column("locked_until"))
        shared_clock.advance(20)
        wait_until(lambda at=before: min(site.column("locked_until")) > at, "the heartbeat")
    database.go_on()
    database.wait_empty()

    assert (statuses(results), len(site.lists())) == (["SUCCESSFUL"] * 3, 1)


@pytest.mark.parametrize(
    ("pool", "attempts"),
    cases("threads 2", "children 2", among=each_pool_with("2", "3", "4")),
)
def test_item_that_crashes_its_process_fails_alone(site, database, shared_clock, pool, attempts):
    results = enqueue(jobs.plain.using(max_attempts=int(attempts)), ["slow", "crash", "slow", 1])
    worker = site.start(pool)

    def has_ended():
        nonlocal worker
        if worker.popen.poll() is not None:
            shared_clock.advance(MAX_WAIT)  # for the calls that have waited to run alone
            worker = site.start(pool)
        return not database.left()

    wait_until(has_ended, "all calls to end")

    assert statuses(results) == ["SUCCESSFUL", "FAILED", "SUCCESSFUL", "SUCCESSFUL"]


@pytest.mark.parametrize(
    ("pool", "task", "index"),
    cases("children plain 0", among=each_pool_with("plain 0", "plain 2", "coroutine 0")),
)
def test_discard_of_one_call_leaves_its_list_running(
    site, database, shared_clock, pool, task, index
):
    results = enqueue(getattr(jobs, task), [1, "wait", 2])
    worker = site.start(pool)
    site.wait_for_list()

    (discarded := results.pop(int(index))).discard()
    deadline = database.scalar(CANCELLATIONS)
    shared_clock.advance(20)
    wait_until(lambda: database.scalar(CANCELLATIONS) > deadline, "the worker to notice")
    database.go_on()
    database.wait_empty()
    worker.stop()

    assert statuses([discarded, *results]) == ["FAILED", "SUCCESSFUL", "SUCCESSFUL"]
    assert (len(site.lists()), len(site.noted("finished"))) == (1, 2)
    assert worker.output.count("taken from") == 1
    assert database.rows(CANCELLATIONS) == []


@pytest.mark.parametrize(
    ("pool", "task"),
    cases("threads coroutine", "processes plain", among=["children coroutine", "children plain"]),
)
def test_discard_of_all_calls_stops_their_list(site, database, pool, task):
    results = enqueue(getattr(jobs, task), [1, "wait", 2])
    worker = site.start(pool, "--shutdown-timeout=600")
    site.wait_for_list()

    for result in results:
        result.discard()
    worker.stop()

    assert worker.output.count("taken from") == 1


@pytest.mark.postgresql_only("only a server can end a connection")
@pytest.mark.parametrize("pool", cases("children", among=["threads", "processes"]))
def test_atomic_list_that_loses_its_connection_is_written_once(site, database, pool):
    results = enqueue(jobs.atomic, [1, "wait", 2])
    worker = site.start(pool)
    site.wait_for_list()

    database.rows(
        "SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity"
        " WHERE datname = current_database() AND pid <> pg_backend_pid()"
    )
    database.go_on()
    database.wait_empty()
    worker.stop()

    assert (statuses(results), sorted(database.handled())) == (["SUCCESSFUL"] * 3, [1, 2])
    assert len(site.noted("finished")) == 3
