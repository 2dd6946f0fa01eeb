"""Measure a worker with eight children. The arguments and the output are those of `__main__`."""

import sys
from types import SimpleNamespace

from flows.__main__ import running_worker

from . import app
from .__main__ import check, main, megabytes, numbers, rate, server_of, take, wait_for
from .tasks import add_one, occupy_child, record_start, runs, without_result

CHILDREN, WARM_UP, BACKLOG = 8, 50, 750


def drain(task):
    """Enqueue a backlog while every child is occupied; return its rate and expected results."""
    gate, occupants = next(numbers), take(CHILDREN)
    for number in occupants:
        occupy_child.delay(number, gate)
    wait_for(occupants)
    calls = take(WARM_UP + BACKLOG)
    expected = {task.delay(number).id: number + 1 for number in calls}
    record_start(gate)
    return rate(calls[WARM_UP:]), expected


def measure(store, command):
    """Yield columns and their figures."""
    with running_worker(SimpleNamespace(worker=command)) as worker:
        per_second, expected = drain(add_one)
        yield "tasks/s", per_second
        yield "without results", drain(without_result)[0]
        yield "worker, MB", megabytes(worker)
        yield "server, MB", megabytes(server_of(store))
    results = {task_id: app.backend.get_result(task_id) for task_id in expected}
    check(results == expected, "a result is wrong or missing")
    check(set(runs[: next(numbers)]) == {1}, "a task has not run exactly once")


if __name__ == "__main__":
    main(measure, *sys.argv[1:])
