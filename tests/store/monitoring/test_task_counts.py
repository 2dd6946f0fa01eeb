"""The counts of tasks' runs: what workers write, its bounds, and what is read."""

import json
from random import Random
from types import SimpleNamespace

import pytest
from django.db import connection
from django.test.utils import CaptureQueriesContext

from django_mqlite.models import Message, Task
from django_mqlite.monitoring.statistics import task_counter
from django_mqlite.monitoring.statistics.task_counter import OTHER, TaskCounter
from django_mqlite.monitoring.statistics.task_counts import DAY, HOUR, LAST_RUNS
from django_mqlite.monitoring.statistics.task_stats import counted_runs, task_stats
from django_mqlite.monitoring.store.statistics import statistics_store
from django_mqlite.worker.claiming.pending_settles import PendingSettles
from django_mqlite.worker.options import WorkerOptions
from django_mqlite.worker.running.result import DeliveryResult
from tests.integration.admin.pages import read_only
from tests.support.task_runs import deliver, enqueue_call, new_entry, record, record_jump, write

pytestmark = pytest.mark.usefixtures("queue")

ONE_RUN = [(0, 20, False)]


def totals():
    counted = counted_runs("default", lambda task, queue: True)
    return {key: sum(counts.outcomes) for key, counts in counted.items()}


def counter_of(clock, *tasks):
    counter = TaskCounter()
    for task in tasks:
        counter.add(task, "jobs", (clock.now_ms(), 1, "completed", 0, 1))
    return counter


def test_workers_add_up_runs_by_task(clock):
    first, second = new_entry(), new_entry()
    ids = [enqueue_call("shop.mail").pk for _ in range(3)]
    clock.advance(2)
    deliver(first, clock, ms=100)
    deliver(second, clock, ms=100, error=ValueError())
    deliver(first, clock, ms=3_000)

    first.remove()
    second.refresh(in_flight=0)
    second.remove()

    (task,) = task_stats("default")
    total = task.counts.total(HOUR, now=clock.now_ms())
    assert (task.name, task.queues, total.runs, total.failed) == ("shop.mail", ("jobs",), 3, 1)
    assert (total.run.median_ms, total.run.p95_ms) == pytest.approx((100, 3_000), rel=0.1)
    assert total.wait.median_ms == pytest.approx(2_100, rel=0.1)
    assert [run[1:] for run in task.counts.last_runs] == [
        (ids[2], "completed", 2_200, 3_000),
        (ids[1], "retried", 2_100, 100),
        (ids[0], "completed", 2_000, 100),
    ]
    assert (task.counts.last_failure.id, task.counts.run.sum_ms) == (ids[1], 3_200)


def test_wait_for_the_settle_is_not_run_time(clock):
    enqueue_call("shop.mail")
    (message,) = Message.objects.claim("jobs")
    clock.advance(2)
    entry, finished = new_entry(), [DeliveryResult(message, None).settlement()]
    pool, options = (
        SimpleNamespace(overruns=(), take_finished=lambda: finished),
        WorkerOptions(using="default", queues=("jobs",)),
    )
    settles = PendingSettles(
        options, pool, handlers={}, observer=entry.observer, on_retry=lambda: None
    )

    clock.advance(5)
    settles.collect()
    settles.write()
    entry.remove()

    assert task_stats("default")[0].counts.run.sum_ms == 2_000


def test_plain_messages_and_idle_workers_touch_no_task(clock):
    entry = new_entry()
    Message.objects.enqueue("jobs", 1, subject="shop.mail")
    deliver(entry, clock)

    with CaptureQueriesContext(connection) as queries:
        entry.remove()

    of_counts = [query["sql"] for query in queries if "mqlite_meta" in query["sql"]]
    assert [sql for sql in of_counts if "task" in sql.replace("unknown_tasks", "")] == []
    assert of_counts
    assert totals() == {}


def test_deferral_counts_in_the_totals_only(clock):
    entry = new_entry()
    enqueue_call("shop.mail")
    (message,) = Message.objects.claim("jobs")
    message.defer()
    entry.observer.delivery_ended(message)

    entry.remove()

    (task,) = task_stats("default")
    assert (task.counts.outcomes, task.counts.periods) == ([0, 0, 0, 1], [])
    assert task.counts.last_failure is None


def test_runs_stay_in_memory_if_the_write_fails(clock):
    counter = counter_of(clock, "shop.mail")

    with pytest.raises(Exception, match=r"read.?only"), read_only():
        write(counter)
    write(counter)

    assert (totals(), bool(counter)) == ({("shop.mail", "jobs"): 1}, False)


def test_periods_age_while_totals_and_last_runs_stay(clock):
    record("shop.mail", [(30, 20, True), *ONE_RUN])
    seen = []

    for hours in (0, 2, 23):
        clock.advance(hours * 3_600)
        (task,) = task_stats("default")
        seen.append([task.counts.total(window, now=clock.now_ms()).runs for window in (HOUR, DAY)])
    record("shop.mail", ONE_RUN)

    assert seen == [[2, 2], [0, 2], [0, 0]]
    assert (len(task.counts.last_runs), task.counts.last_failure.outcome) == (2, "retried")
    assert totals() == {("shop.mail", "jobs"): 3}


def test_jump_ends_when_its_day_has_passed(clock):
    record_jump()
    jumps = []

    for hours in (12, 12):
        clock.advance(hours * 3_600)
        record("shop.tasks.resize", [(0, 800, n < 3) for n in range(10)] * 3)
        jumps.append(len(task_stats("default")[0].jumps))

    assert jumps == [2, 0]


def test_jump_within_one_minute_shows_and_outlasts_the_merging_of_periods(clock):
    clock.advance(3_600 - clock.now_ms() % 3_600_000 / 1000)
    counter, now = TaskCounter(), clock.now_ms()
    for at, ms in [(now, 20)] * 30 + [(now + 2_000, 800)] * 60:
        counter.add("shop.mail", "jobs", (at, 1, "completed", 0, ms))
    clock.advance(15)
    write(counter)

    for seconds in (0, 60, 600, 7_200):
        clock.advance(seconds)
        record("shop.mail", [(0, 800, False)] * 5)
        assert list(map(str, task_stats("default")[0].jumps)) == [
            "median run time rose from ~20 ms to ~800 ms"
        ]


def test_task_that_slows_down_its_neighbors_is_first():
    for task, ms, runs in [("shop.mail", 100, 99), ("shop.resize", 800, 30)]:
        record(task, [(2, 20, False), (0, ms, False)] * runs)

    assert [(task.name, len(task.jumps)) for task in task_stats("default")] == [
        ("shop.resize", 1),
        ("shop.mail", 1),
    ]


def test_row_of_a_busy_task_stays_small():
    random = Random(1)
    minutes = [ago for ago in range(-30, 3_000) for _ in range(40 if ago < 70 else 2)]

    record("shop.mail", [(ago, round(random.lognormvariate(5, 1.5)), False) for ago in minutes])

    text = Task.objects.get().value
    assert len(json.loads(text)["periods"]) <= 50
    assert len(json.loads(text)["last_runs"]) == LAST_RUNS
    assert len(text) < 8_000


def test_write_is_bounded_and_tasks_take_turns(clock, monkeypatch):
    monkeypatch.setattr(task_counter, "ROWS_PER_WRITE", 2)
    counter = counter_of(clock, *"abcd")

    write(counter, is_last=False)
    counter.add("a", "jobs", (clock.now_ms(), 1, "completed", 0, 1))
    write(counter, is_last=False)

    assert totals() == {(task, "jobs"): 1 for task in "abcd"}
    assert counter


def test_tasks_beyond_the_limit_are_counted_together(clock, monkeypatch):
    monkeypatch.setattr(task_counter, "MAX_TASKS", 2)

    write(counter_of(clock, "a", "b", "c", "a"))
    write(counter_of(clock, "d", "b"))

    assert totals() == {("a", "jobs"): 2, ("b", "jobs"): 2, OTHER: 2}


def test_task_that_was_idle_for_a_day_makes_room(clock, monkeypatch):
    monkeypatch.setattr(task_counter, "MAX_TASKS", 2)
    write(counter_of(clock, "a", "b"))
    clock.advance(86_400)

    write(counter_of(clock, "a", "c"))

    assert totals() == {("a", "jobs"): 2, ("c", "jobs"): 1}


def test_odd_names_are_kept_or_counted_together(clock):
    write(counter_of(clock, "", "x" * 256, "with a space", "größe"))

    assert totals() == {OTHER: 2, ("with a space", "jobs"): 1, ("größe", "jobs"): 1}


@pytest.mark.parametrize(
    "damage",
    [
        lambda text: "[",
        lambda text: "[]",
        lambda text: text.replace('"outcomes":[1', '"outcomes":["1"'),
        lambda text: text.replace(",1,0],", ",-1,0],"),
        lambda text: text.replace(",0,0,5,20]", ",0,9,5,20]"),
    ],
    ids=["no JSON", "no object", "text", "negative", "unknown outcome"],
)
def test_damaged_row_starts_again(damage):
    record("shop.mail", ONE_RUN)
    store = statistics_store(connection)
    text = damage(store.task_counts("shop.mail", "jobs"))
    store.write_task_counts("shop.mail", "jobs", text, now=0)

    assert task_stats("default") == []
    record("shop.mail", ONE_RUN)
    assert totals() == {("shop.mail", "jobs"): 1}
