"""One side of `revisions`: lists its operations, then prints the microseconds of requested ones."""

import statistics
import sys
import time
from collections.abc import Callable
from functools import partial
from tempfile import TemporaryDirectory

from benchmarks.__main__ import prepare

BODY = b"x" * 256
BACKLOG = 5_000


def mean_us(
    operation: Callable[[], object], times: int, clock: Callable[[], float] = time.perf_counter
) -> float:
    started = clock()
    for _ in range(times):
        operation()
    return (clock() - started) * 1e6 / times


def operations() -> dict[str, Callable[[], float]]:
    from benchmarks.handlers import nothing
    from benchmarks.latency import measure_worker
    from benchmarks.worker import DRAFT, drain, drain_tasks
    from django_mqlite import enqueue, enqueue_many
    from django_mqlite.models import Message, Queue

    for queue in ("default", "enqueue", "loop", "noop", "stamp"):
        Queue.objects.create_queue(queue)
    messages, result = Message.objects, nothing.enqueue()
    enqueue_one = partial(enqueue, "enqueue", BODY)

    def loop() -> float:
        enqueue_many("loop", [BODY] * 64 * 40)
        return mean_us(lambda: messages.complete_many(messages.claim("loop", limit=64)), 40) / 64

    def latency() -> float:
        starts, commits = measure_worker(25)
        return (statistics.median(starts) - statistics.median(commits)) * 1e3

    return {
        "a worker of 8 threads, FULL": lambda: 1e6 / drain(1, 8, "FULL", backlog=BACKLOG)[0],
        "a worker of 8 threads, NORMAL": lambda: 1e6 / drain(1, 8, "NORMAL", backlog=BACKLOG)[0],
        # Before other operations fill its queue.
        "a worker of 8 threads, tasks": lambda: 1e6 / drain_tasks(8, "FULL", backlog=BACKLOG),
        "commit to handler start, beyond a bare commit": latency,
        "enqueue a message": partial(mean_us, enqueue_one, 300),
        "enqueue a message, processor time": partial(mean_us, enqueue_one, 300, time.process_time),
        "enqueue a task": partial(mean_us, nothing.enqueue, 200),
        "enqueue tasks by 64": lambda: (
            mean_us(partial(nothing.enqueue_many, [DRAFT] * 64), 10) / 64
        ),
        "get_result()": partial(mean_us, partial(nothing.get_result, result.id), 200),
        "claim and complete by 64": loop,
    }


if __name__ == "__main__":
    with TemporaryDirectory(prefix="mqlite-benchmark-") as directory:
        prepare(directory)
        measures = operations()
        print("|".join(measures), flush=True)
        for line in sys.stdin:
            print(measures[line.strip()](), flush=True)
