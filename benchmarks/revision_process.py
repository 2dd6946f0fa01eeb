"""One side of `revisions`: lists its operations, then prints the rate of each requested one."""

import sys
from collections.abc import Callable
from functools import partial
from tempfile import TemporaryDirectory

from benchmarks.__main__ import prepare
from benchmarks.measure import timed

BODY = b"x" * 256


def per_second(operation: Callable[[], object], times: int, each: int = 1) -> float:
    return times * each * 1e6 / sum(timed(operation)[0] for _ in range(times))


def operations() -> dict[str, Callable[[], float]]:
    from benchmarks.handlers import nothing
    from benchmarks.worker import drain
    from django_mqlite import enqueue, enqueue_many
    from django_mqlite.models import Message, Queue
    from django_mqlite.task_backend import Draft

    for queue in ("default", "loop", "noop", "send"):
        Queue.objects.create_queue(queue)
    messages, result = Message.objects, nothing.enqueue()

    def loop() -> float:
        enqueue_many("loop", [BODY] * 64 * 40)
        return per_second(lambda: messages.complete_many(messages.claim("loop", limit=64)), 40, 64)

    return {
        "enqueue a message": lambda: per_second(partial(enqueue, "default", BODY), 300),
        "enqueue a task": lambda: per_second(nothing.enqueue, 200),
        "enqueue tasks by 64": lambda: per_second(
            partial(nothing.enqueue_many, [Draft()] * 64), 10, 64
        ),
        "get_result()": lambda: per_second(partial(nothing.get_result, result.id), 200),
        "claim and complete by 64": loop,
        "a worker of 8 threads": lambda: drain(1, 8, "FULL", backlog=2_000)[0],
        "the same at NORMAL": lambda: drain(1, 8, "NORMAL", backlog=2_000)[0],
        "the broker's Send, 8 connections": partial(send, 8),
        "the broker's Send, 64 connections": partial(send, 64),
    }


def send(connections: int) -> float:
    from benchmarks.broker import TOKEN, Load, run_load, running_server

    with running_server("django", "runbroker", "--skip-checks", MQLITE_TOKENS=TOKEN) as (port, _):
        result = run_load(
            Load(port=port, kind="send", queue="send", batch=1, connections=connections, seconds=1)
        )
    return result.requests / result.seconds


if __name__ == "__main__":
    with TemporaryDirectory(prefix="mqlite-benchmark-") as directory:
        prepare(directory)
        measures = operations()
        print("|".join(measures), flush=True)
        for line in sys.stdin:
            print(measures[line.strip()](), flush=True)
