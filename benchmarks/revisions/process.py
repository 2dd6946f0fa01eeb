"""One side of `revisions`: lists its operations, then prints the microseconds of requested ones."""

import statistics
import sys
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory

import django_mqlite
from benchmarks.__main__ import prepare

BODY = b"x" * 256


def mean_us(
    operation: Callable[[], object], times: int, clock: Callable[[], float] = time.perf_counter
) -> float:
    started = clock()
    for _ in range(times):
        operation()
    return (clock() - started) * 1e6 / times


def operations() -> dict[str, Callable[[], float]]:
    from django.db import connection

    from benchmarks.handlers import nothing
    from benchmarks.workers.latency import measure_worker
    from benchmarks.workers.rates import OPTIONS, drain_limited
    from benchmarks.workers.worker import analyze, claim_and_complete, drain, drain_tasks
    from django_mqlite import enqueue, enqueue_many
    from django_mqlite.models import Queue
    from django_mqlite.task_backend import Draft

    for queue in ("default", "enqueue", "loop", "noop", "stamp"):
        Queue.objects.create_queue(queue)
    result = nothing.enqueue()
    enqueue_one = partial(enqueue, "enqueue", BODY)

    def loop(limit: int, times: int) -> float:
        enqueue_many("loop", [BODY] * limit * times)
        analyze()
        return mean_us(partial(claim_and_complete, "loop", limit), times) / limit

    def latency() -> float:
        starts, commits = measure_worker(25)
        return (statistics.median(starts) - statistics.median(commits)) * 1e3

    def reconnect_and_enqueue() -> None:
        connection.close()
        enqueue_one()

    on_sqlite = {
        "a worker of 8 threads, NORMAL": lambda: 1e6 / drain(1, 8, "NORMAL")[0],
        "commit to handler start, beyond a bare commit": latency,
    }
    return {
        "a worker of 8 threads": lambda: 1e6 / drain(1, 8, "FULL")[0],
        # Before other operations fill its queue.
        "a worker of 8 threads, tasks": lambda: 1e6 / drain_tasks(8, "FULL"),
        **{
            f"a worker of 8 threads, {name}": lambda name=name: 1e6 / drain_limited(OPTIONS[name])
            for name in ("rate", "rate_per_key", "max_in_flight_per_key")
        },
        **(on_sqlite if connection.vendor == "sqlite" else {}),
        "enqueue a message": partial(mean_us, enqueue_one, 300),
        "enqueue a message, processor time": partial(mean_us, enqueue_one, 300, time.process_time),
        "enqueue a message on a new connection": partial(mean_us, reconnect_and_enqueue, 50),
        "enqueue a task": partial(mean_us, nothing.enqueue, 200),
        "enqueue tasks by 64": lambda: (
            mean_us(partial(nothing.enqueue_many, [Draft()] * 64), 10) / 64
        ),
        "get_result()": partial(mean_us, partial(nothing.get_result, result.id), 200),
        "claim and complete by 1": partial(loop, 1, 200),
        "claim and complete by 64": partial(loop, 64, 40),
    }


if __name__ == "__main__":
    if Path(django_mqlite.__file__).parent.parent != Path.cwd():
        raise SystemExit(f"{django_mqlite.__file__} is not the revision in {Path.cwd()}.")
    with TemporaryDirectory(prefix="mqlite-benchmark-") as directory:
        prepare(directory)
        measures = operations()
        print("|".join(measures), flush=True)
        for line in sys.stdin:
            print(measures[line.strip()](), flush=True)
