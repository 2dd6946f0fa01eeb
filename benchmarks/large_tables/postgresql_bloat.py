"""How fast is a worker beside a transaction that has been open while millions of messages passed?

Two databases get the same traffic, and one of them has a REPEATABLE READ transaction open, so that
vacuum removes nothing from it. A worker with eight threads then serves each in alternating rounds.

MQLITE_BENCHMARK_PASSED is the number of messages that pass; the default is ten minutes of traffic.
MQLITE_BENCHMARK_BACKLOG is the number that a round drains. For a run of 20 s, set them to 100000
and 4000, and MQLITE_BENCHMARK_ROUNDS to 1.
"""

import os
import statistics
import time
from collections import defaultdict
from contextlib import closing
from subprocess import Popen

from django.db import connection

from benchmarks.measure import Row
from benchmarks.processes import count_workers, running_worker, wait_until
from benchmarks.workers.backlogs import drain_rate, enqueue_messages, enqueue_tasks, execute
from benchmarks.workers.latency import call_to_start
from django_mqlite.models import Queue

RATE = 4_000
"""Messages per second of the simulated traffic."""

PASSED = int(os.environ.get("MQLITE_BENCHMARK_PASSED", 600 * RATE))
BACKLOG = int(os.environ.get("MQLITE_BENCHMARK_BACKLOG", 15 * RATE))
ROUNDS = int(os.environ.get("MQLITE_BENCHMARK_ROUNDS", "3"))
BATCH = 20_000

MAX_SECONDS = 3 * BACKLOG / RATE
"""The time after which a slow drain is cut short. Call to start is sampled for a third of it."""

# These statements write the row versions and index entries of an enqueue, a claim and a completion,
# in a fraction of the time. Receipts are left out: they are live for 30 minutes in either database.
STORE = f"""
    INSERT INTO mqlite_messages (queue, enqueued_at, body)
    SELECT 'noop', mqlite_now() - ({PASSED} - number) * 1000 / {RATE}, repeat('x', 256)::bytea
      FROM generate_series(%(first)s::bigint, %(last)s::bigint) AS number
"""
LOCK = """
    UPDATE mqlite_messages
       SET state = 'locked', lock_token = lpad(to_hex(id), 48, '0'), locked_by = 'host:1234:abcd',
           locked_at = enqueued_at, locked_until = enqueued_at + 30000, delivery_count = 1
     WHERE id BETWEEN %(first)s AND %(last)s
"""
DELETE = "DELETE FROM mqlite_messages WHERE id BETWEEN %(first)s AND %(last)s"
SIZE = "SELECT pg_total_relation_size('mqlite_messages') / 1e6"


def run() -> list[Row]:
    Queue.objects.create_queue("noop")
    databases = ("without", "beside")
    for name in databases:
        execute(f"CREATE DATABASE {name} TEMPLATE postgres")
    use("without")
    pass_messages(vacuum=True)
    use("beside")
    measured = defaultdict(lambda: defaultdict(list))
    with closing(connection.copy()) as other:
        other.cursor().execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1")
        pass_messages(vacuum=False)
        for name in databases * ROUNDS:
            use(name)
            for figure, value in measure_worker().items():
                measured[figure][name].append(value)
    return [row(figure, **rounds) for figure, rounds in measured.items()]


def row(name: str, without: list[float], beside: list[float]) -> Row:
    ratios = [old / usual for old, usual in zip(beside, without, strict=True)]
    return {
        "name": name,
        "no open transaction": round(statistics.median(without), 1),
        "old open transaction": round(statistics.median(beside), 1),
        "ratio": round(statistics.median(ratios), 2),
    }


def use(database: str) -> None:
    """Point this process and new workers at the database."""
    connection.close()
    connection.settings_dict["NAME"] = os.environ["MQLITE_BENCHMARK_DATABASE"] = database


def pass_messages(*, vacuum: bool) -> None:
    """Simulate the traffic; with `vacuum`, also autovacuum's run after each minute of it."""
    execute("SET session_replication_role = replica")  # skips the check of the foreign key
    for done in range(0, PASSED, BATCH):
        for sql in (STORE, LOCK, DELETE):
            execute(sql, first=done + 1, last=min(done + BATCH, PASSED))
        if vacuum and (done + BATCH) % (60 * RATE) == 0:
            execute("VACUUM mqlite_messages")
    for sql in ("RESET session_replication_role", "VACUUM ANALYZE mqlite_messages", "CHECKPOINT"):
        execute(sql)


def measure_worker() -> dict[str, float]:
    size = float(execute(SIZE))
    with running_worker("--threads=8", "--queues=noop", quiet=False) as worker:
        wait_until(count_workers, worker)
        starts = sample_starts(worker)
        return {
            "messages/s": drain_rate(enqueue_messages, BACKLOG, max_seconds=MAX_SECONDS),
            "tasks/s": drain_rate(enqueue_tasks, BACKLOG, max_seconds=MAX_SECONDS),
            "call to start, median, ms": statistics.median(starts),
            "call to start, maximum, ms": max(starts),
            "table and indexes, MB": size,
        }


def sample_starts(worker: Popen[str]) -> list[float]:
    call_to_start(worker)  # the first call opens connections
    deadline = time.monotonic() + MAX_SECONDS / 3
    starts = []
    while time.monotonic() < deadline:
        starts.append(call_to_start(worker))
    return starts
