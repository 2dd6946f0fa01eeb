"""How fast are enqueues and a worker on libSQL, with 20 ms of round trip to the server?

It starts `sqld` from the PATH with its default settings, behind a relay that delays each request.
"""

import os
import time
from collections import defaultdict

from django.core.management import call_command
from django.db import connections

from benchmarks.handlers import nothing
from benchmarks.measure import Row, timed
from benchmarks.network.postgresql_network import ROUNDS, row
from benchmarks.processes import count_workers, running_worker, wait_until
from benchmarks.workers.backlogs import enqueue_tasks
from django_mqlite.libsql.base import DatabaseWrapper
from django_mqlite.models import Message
from tests.libsql.relay import Relay, relaying
from tests.support import sqld

ROUND_TRIP = 0.02
IDLE_SECONDS = 30


def run() -> list[Row]:
    measured = defaultdict(list)
    with relaying(sqld.create_database()) as relay:
        os.environ["MQLITE_BENCHMARK_LIBSQL"] = relay.url
        settings = {**connections["default"].settings_dict, "NAME": relay.url, "OPTIONS": {}}
        connections["default"] = DatabaseWrapper(settings)
        call_command("migrate", verbosity=0, skip_checks=True)
        relay.choose_fault = lambda statements: time.sleep(ROUND_TRIP)
        for _ in range(ROUNDS):
            for name, value in measure(relay).items():
                measured[name].append(value)
    return [row(name, rounds) for name, rounds in measured.items()]


def measure(relay: Relay) -> dict[str, float]:
    figures = {"enqueues/s": 50e6 / timed(lambda: [nothing.enqueue() for _ in range(50)])[0]}
    figures["enqueues/s, 1,000 per call"] = 1e9 / timed(lambda: enqueue_tasks(1_000))[0]
    Message.objects.filter(queue="noop").delete()
    for threads in (8, 64):
        with running_worker(f"--threads={threads}", "--queues=noop") as worker:
            wait_until(count_workers, worker)
            figures[f"tasks/s, {threads} threads"] = drain_rate(50 * threads)
            if threads == 8:
                time.sleep(5)  # until the polls have slowed down
                relay.requests.clear()
                time.sleep(IDLE_SECONDS)
                figures["requests/s of an idle worker"] = len(relay.requests) / IDLE_SECONDS
    return figures


def drain_rate(backlog: int) -> float:
    enqueue_tasks(backlog)
    unfinished = Message.objects.filter(queue="noop", state__in=["active", "locked"])
    return backlog * 1e6 / timed(lambda: wait_until(lambda: not unfinished.exists()))[0]
