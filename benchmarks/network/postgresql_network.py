"""How fast are workers and enqueues with 1 ms of round trip to the server?

The server, this process and up to four workers of eight threads each have a network namespace,
which needs Linux and root. They share the machine's processors, which limit the no-op rates.
"""

import os
import socket
import statistics
from collections import defaultdict
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from uuid import uuid4

from django.contrib.auth.models import Group
from django.core.management import call_command
from django.db import connection

from benchmarks.handlers import nothing
from benchmarks.measure import Row, timed
from benchmarks.network.hosts import (
    CLIENT,
    SERVER,
    WORKERS,
    Network,
    missing_requirement,
    running_network,
)
from benchmarks.processes import count_workers, running_worker, wait_until
from benchmarks.workers.backlogs import drain_rate, enqueue_messages, enqueue_tasks, execute
from benchmarks.workers.latency import call_to_start
from django_mqlite.models import Message, Queue

ROUNDS = int(os.environ.get("MQLITE_BENCHMARK_ROUNDS", "3"))
BACKLOG = int(os.environ.get("MQLITE_BENCHMARK_BACKLOG", "6000"))
MAX_SECONDS = 2

BACKLOGS = {
    "messages/s": enqueue_messages,
    "tasks/s": enqueue_tasks,
    "messages/s with 10 ms handlers": partial(enqueue_messages, sleep_ms=10),
}


def run() -> list[Row]:
    if reason := missing_requirement():
        raise SystemExit(reason)
    measured = defaultdict(list)
    with running_network() as network, network.running_server(), network.on(CLIENT):
        connection.close()
        connection.settings_dict["HOST"] = os.environ["MQLITE_BENCHMARK_POSTGRESQL"] = SERVER
        call_command("migrate", verbosity=0, skip_checks=True)
        for name in ("noop", "default"):
            Queue.objects.create_queue(name)
        for _ in range(ROUNDS):
            for name, value in (measure_client() | measure_workers(network)).items():
                measured[name].append(value)
        connection.close()
    return [row(name, rounds) for name, rounds in measured.items()]


def row(name: str, rounds: list[float]) -> Row:
    digits = 0 if min(rounds) >= 100 else 2
    low, median, high = (f"{pick(rounds):,.{digits}f}" for pick in (min, statistics.median, max))
    return {"name": name, "median": median, "spread": f"{low}–{high}"}


def measure_client() -> dict[str, float]:
    creates, messages, tasks = median_ms(
        lambda: Group.objects.create(name=uuid4().hex),
        lambda: Message.objects.enqueue("default", b"x" * 256),
        nothing.enqueue,
    )
    return {
        "round trip, ms": median_ms(round_trip)[0],
        "`Model.objects.create()`/s": 1_000 / creates,
        "message enqueues/s": 1_000 / messages,
        "task enqueues/s": 1_000 / tasks,
        "task enqueues per `create()`": creates / tasks,
    }


def median_ms(*operations: Callable[[], object]) -> list[float]:
    """Run the operations in turn, and return the median time of each."""
    samples = [[timed(operation)[0] / 1_000 for operation in operations] for _ in range(200)]
    return [statistics.median(times) for times in zip(*samples, strict=True)]


def round_trip() -> None:
    """Connect to a closed port of the server, whose kernel refuses at once."""
    with socket.socket() as client:
        client.connect_ex((SERVER, 1))


def measure_workers(network: Network) -> dict[str, float]:
    figures = {}
    with ExitStack() as stack:
        for count, host in enumerate(WORKERS, start=1):
            with network.on(host):
                worker = stack.enter_context(
                    running_worker("--threads=8", "--queues=noop", quiet=False)
                )
            if count == 3:
                continue
            wait_until(lambda count=count: count_workers() == count, worker)
            if count == 1:
                starts = [call_to_start(worker) for _ in range(30)]
                figures["call to start, ms"] = statistics.median(starts)
            for name, enqueue in BACKLOGS.items():
                execute("VACUUM ANALYZE mqlite_messages")
                rate = drain_rate(enqueue, BACKLOG, max_seconds=MAX_SECONDS)
                figures[f"{count} × 8 threads, {name}"] = rate
    return figures
