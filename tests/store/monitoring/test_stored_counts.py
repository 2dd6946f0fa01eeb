"""Counts as workers have stored them. Never change these rows: databases still have them.

They count six attempts of one task, and seven messages that a broker's clients have completed:

    ended        outcome         waited   ran
    2 h ago      completed       10 ms    100 ms
    90 s ago     completed       10 ms    100 ms
    90 s ago     retried         20 ms    400 ms
    now          completed       40 ms    100 ms
    now          deferred        10 ms    50 ms
    now          dead-lettered   (its worker died)
"""

import pytest
from django.db import connection

from django_mqlite.http.metrics import render
from django_mqlite.models import Queue
from django_mqlite.monitoring.statistics.task_counts import DAY, HOUR
from django_mqlite.monitoring.statistics.task_stats import task_stats
from django_mqlite.monitoring.store.statistics import statistics_store
from django_mqlite.types import DeliveryTimes
from tests.support.task_runs import record

NOW = 1_767_225_600_000

TASK = (
    '{"periods":[[[1767218400000,1,0],[14,1],[27,1]],[[1767225480000,1,1],[14,1,0,0,0,1],'
    "[27,1,0,0,0,0,0,0,0,1]],[[1767225600000,1,1],[22,1],[27,1]]],"
    '"last_runs":[[1767225600000,6,2,0,5000],[1767225600000,5,3,10,50],[1767225600000,4,0,40,100],'
    "[1767225510000,3,1,20,400],[1767225510000,2,0,10,100],[1767218400000,1,0,10,100]],"
    '"last_failure":[1767225600000,6,2,0,5000],"outcomes":[3,1,1,1],'
    '"classes":[[14,3,0,0,0,1,0,0,0,1],[23,1,0,0,0,3,0,0,0,0,0,0,0,1]],"ms":[90,750],'
    '"streak":[1767225600000,0]}'
)

DELIVERIES = (
    '{"outcomes": {"jobs": [[0, 2, 1], [0, 0, 3], [0, 1, 1], [0, 3, 1], [0, -1, 7]]}, '
    '"flow": {"jobs": [[117815040, 1, 1], [117815039, 2, 2], [117815034, 0, 1], '
    "[117815033, 2, 2], [117815034, 1, 1], [117815040, 0, 1]]}, "
    '"minutes": {"jobs": [[29453760, 1, 1], [29453759, 2, 2], [29453758, 0, 1], [29453758, 2, 2], '
    '[29453758, 1, 1], [29453760, 0, 1]]}, "half_hours": {"jobs": [[981792, 1, 1], '
    "[981788, 0, 1], [981791, 0, 1], [981791, 1, 1], [981792, 0, 1]]}, "
    '"wait_classes": {"jobs": [[0, 14, 3], [0, 18, 1], [0, 22, 1]]}, '
    '"wait_ms": {"jobs": [[0, 0, 90]]}, "run_classes": {"jobs": [[0, 27, 3], [0, 35, 1], '
    '[0, 23, 1]]}, "run_ms": {"jobs": [[0, 0, 750]]}, "waits": {"jobs": [[2945375, 14, 1], '
    '[2945375, 18, 1], [2945376, 22, 1]]}, "runs": {"jobs": [[2945375, 27, 1], [2945375, 35, 1], '
    "[2945376, 27, 1]]}}"
)

DELIVERIES_OF_0_8 = (
    '{"outcomes": {"jobs": [[0, 2, 1], [0, 0, 3], [0, 1, 1], [0, 3, 1], [0, -1, 7]]}, '
    '"flow": {"jobs": [[117815040, 1, 1], [117815039, 2, 2], [117815034, 0, 1], '
    "[117815033, 2, 2], [117815034, 1, 1], [117815040, 0, 1]]}, "
    '"minutes": {"jobs": [[29453760, 1, 1], [29453759, 2, 2], [29453760, 3, 2], [29453758, 0, 1], '
    "[29453758, 2, 2], [29453758, 3, 2], [29453758, 1, 1], [29453760, 0, 1]]}, "
    '"half_hours": {"jobs": [[981792, 1, 1], [981788, 0, 1], [981791, 0, 1], [981791, 1, 1], '
    '[981792, 0, 1]]}, "wait_classes": {"jobs": [[0, 14, 3], [0, 18, 1], [0, 22, 1]]}, '
    '"wait_ms": {"jobs": [[0, 0, 90]]}, "run_classes": {"jobs": [[0, 27, 3], [0, 35, 1], '
    '[0, 23, 1]]}, "run_ms": {"jobs": [[0, 0, 750]]}, "waits": {"jobs": [[2945375, 14, 1], '
    '[2945375, 18, 1], [2945376, 22, 1]]}, "runs": {"jobs": [[2945375, 27, 1], [2945375, 35, 1], '
    "[2945376, 27, 1]]}}"
)


@pytest.fixture(autouse=True, params=[DELIVERIES, DELIVERIES_OF_0_8], ids=["current", "0.8.0"])
def stored_rows(request, queue, clock):
    clock.ms = NOW
    store = statistics_store(connection)
    store.write_unregistered_counters(request.param, now=NOW)
    store.write_task_counts("shop.mail", "jobs", TASK, now=NOW)


def tallies(periods):
    """Return the counts of the periods that have any, by their age in minutes."""
    counts = {(NOW - p.began_ms) // 60_000: (p.completed, p.failed) for p in periods}
    return {age: count for age, count in counts.items() if any(count)}


def test_stored_deliveries_give_the_periods_and_times_of_a_queue():
    (overview,) = Queue.objects.overview()

    assert tallies(overview.minutes) == {2: (1, 1), 0: (1, 1)}
    assert tallies(overview.half_hours) == {120: (1, 0), 30: (1, 1), 0: (1, 1)}
    assert overview.wait == DeliveryTimes(median_ms=21, p95_ms=41)
    assert overview.run == DeliveryTimes(median_ms=99, p95_ms=395)


def test_stored_runs_give_the_periods_and_times_of_a_task():
    (task,) = task_stats("default")
    counts, day = task.counts, task.counts.total(DAY, now=NOW)

    assert tallies(counts.trend(HOUR, now=NOW)) == {5: (1, 1), 0: (1, 1)}
    assert tallies(counts.trend(DAY, now=NOW)) == {120: (1, 0), 60: (1, 1), 0: (1, 1)}
    assert day.wait == DeliveryTimes(median_ms=10, p95_ms=41)
    assert day.run == DeliveryTimes(median_ms=99, p95_ms=395)
    assert [run.id for run in counts.last_runs] == [6, 5, 4, 3, 2, 1]
    assert counts.last_failure == (NOW, 6, "dead_lettered", 0, 5_000)
    assert counts.last_success_ms == NOW


@pytest.mark.parametrize(
    ("runs", "prefix", "task"),
    [("deliveries", "", ""), ("task_runs", "task_", ',task="shop.mail"')],
    ids=["queue", "task"],
)
def test_stored_totals_give_the_metrics(runs, prefix, task):
    labels = f'queue="jobs"{task}'

    lines = {line.removeprefix("django_mqlite_") for line in render("default").decode().split("\n")}

    assert lines >= {
        'mqlite_messages_completed_total{queue="jobs"} 10',
        f'{runs}_total{{outcome="completed",{labels}}} 3.0',
        f'{runs}_total{{outcome="retried",{labels}}} 1.0',
        f'{runs}_total{{outcome="dead_lettered",{labels}}} 1.0',
        f'{runs}_total{{outcome="deferred",{labels}}} 1.0',
        f'{prefix}wait_seconds_bucket{{le="0.016",{labels}}} 3.0',
        f"{prefix}wait_seconds_sum{{{labels}}} 0.09",
        f'{prefix}run_seconds_bucket{{le="0.064",{labels}}} 1.0',
        f'{prefix}run_seconds_bucket{{le="0.256",{labels}}} 4.0',
        f"{prefix}run_seconds_count{{{labels}}} 5.0",
        f"{prefix}run_seconds_sum{{{labels}}} 0.75",
    }


def test_worker_adds_to_the_stored_runs():
    record("shop.mail", [(0, 100, False)])

    (task,) = task_stats("default")

    assert tallies(task.counts.trend(DAY, now=NOW)) == {120: (1, 0), 60: (1, 1), 0: (2, 1)}
