"""Which changes of a task are jumps, and which are noise."""

from random import Random

import pytest

from django_mqlite.monitoring.statistics.counting import duration_class
from django_mqlite.monitoring.statistics.task_counts import CLASSES, Period
from django_mqlite.monitoring.statistics.task_jumps import jumps

SLOWER, FAILING = ["run_time"], ["failure_rate"]


def period(minute, durations, failed):
    classes = [0] * CLASSES
    for ms in durations:
        classes[duration_class(ms)] += 1
    return Period(minute * 60_000, len(durations) - failed, failed, classes, classes)


# A period is a number of runs, their duration in milliseconds, and how many of them failed.
CASES = {
    "slower and failing": ([(100, 20, 0), (30, 800, 9)], SLOWER + FAILING),
    "five slow runs": ([(20, 20, 0), (5, 800, 0)], SLOWER),
    "1 ms becomes 40 ms": ([(100, 1, 0), (100, 40, 0)], SLOWER),
    "slow for most of the day": ([(50, 20, 0), *[(500, 800, 0)] * 20], SLOWER),
    "five failures in a row": ([(20, 20, 0), (5, 20, 5)], FAILING),
    "a flaky task breaks": ([(100, 20, 30), (50, 20, 50)], FAILING),
    "a second outage": ([(500, 20, 0), (50, 20, 50), (900, 20, 0), (50, 20, 25)], FAILING),
    "no runs": ([], []),
    "few runs after": ([(1000, 20, 0), (4, 800, 4)], []),
    "few runs before": ([(19, 20, 0), (100, 800, 100)], []),
    "2 ms become 10 ms": ([(1000, 2, 0), (1000, 10, 0)], []),
    "twice as slow": ([(1000, 1000, 0), (1000, 2400, 0)], []),
    "always slow": ([(100, 60_000, 0)] * 5, []),
    "always failing": ([(100, 20, 30), (100, 20, 33), (20, 20, 10)], []),
    "a new task": ([(200, 800, 60)], []),
    "1 % become 5 %": ([(10_000, 20, 100), (10_000, 20, 500)], []),
    "could be chance": ([(20, 20, 1), (20, 20, 6)], []),
    "faster and more reliable": ([(100, 800, 30), (100, 20, 0)], []),
    "recovered": ([(100, 20, 0), (100, 800, 30), (20, 20, 0)], []),
}


@pytest.mark.parametrize(("history", "kinds"), CASES.values(), ids=CASES)
def test_jump_is_large_clear_and_current(history, kinds):
    periods = [period(n, [ms] * runs, failed) for n, (runs, ms, failed) in enumerate(history)]

    assert [jump.kind for jump in jumps(periods)] == kinds


def test_jump_has_its_time_and_both_figures():
    periods = [period(n, [800 if n > 6 else 20] * 20, 6 * (n > 6)) for n in range(10)]

    assert [(jump.since_ms, str(jump)) for jump in jumps(periods)] == [
        (7 * 60_000, "median run time rose from ~20 ms to ~800 ms"),
        (7 * 60_000, "failure rate rose from 0 % to 30 %"),
    ]


def test_hiccup_of_a_busy_task_is_no_jump():
    periods = [period(n / 12, [20] * 500, 0) for n in range(12)]

    assert jumps([*periods, period(1, [800] * 8, 8)]) == []


@pytest.mark.parametrize(
    "duration",
    [lambda r: round(r.lognormvariate(5, 1.5)), lambda r: r.choice([2, 2_000])],
    ids=["widely spread", "fast or slow"],
)
def test_unchanged_task_with_varying_runs_has_no_jump(duration):
    random = Random(1)

    def day():
        for minute in range(30):
            runs = range(random.randint(1, 12))
            failed = sum(random.random() < 0.1 for _ in runs)
            yield period(minute, [duration(random) for _ in runs], failed)

    assert [found for _ in range(100) if (found := jumps(list(day())))] == []
