"""How fast does `runworker` drain no-op messages, and with how many commits?"""

import os
import statistics
import struct
import subprocess
import sys
import time

from django.db import connection

from benchmarks.measure import Row, spread
from benchmarks.processes import count_workers, running_worker, wait_until
from django_mqlite.models import Message, Queue
from django_mqlite.task_backend import Draft

BACKLOG = int(os.environ.get("MQLITE_BENCHMARK_BACKLOG", "5000"))
ROUNDS = 3
SETUPS = ((1, 1), (1, 8), (1, 64), (2, 8))
"""Processes and threads of each setup."""

# Not through the ORM, which would take processor time from the worker.
LEFT = """
    SELECT 1 FROM mqlite_messages WHERE queue = %(queue)s AND state = 'active'
     UNION ALL
    SELECT 1 FROM mqlite_messages WHERE queue = %(queue)s AND state = 'locked'
     LIMIT 1
"""

# SQLite counts the commits in the index of its WAL: the second word of the header's first copy.
COUNT_COMMITS = "import sys; sys.stdout.buffer.write(open(sys.argv[1], 'rb').read(12)[8:])"


def run() -> list[Row]:
    """Measure alternating rounds of each setup; `commits/1,000` is per 1,000 messages."""
    Queue.objects.create_queue("noop")
    setups = [(*setup, level) for level in ("FULL", "NORMAL") for setup in SETUPS]
    drained = {setup: [] for setup in setups}
    for _ in range(ROUNDS):
        for setup in setups:
            drained[setup].append(drain(*setup))
    return [row(*setup, rounds) for setup, rounds in drained.items()]


def row(processes: int, threads: int, level: str, rounds: list[tuple[float, float]]) -> Row:
    rates = [rate for rate, _ in rounds]
    return {
        "name": f"{processes} × {threads}, {level}",
        "messages/s": round(statistics.median(rates)),
        "spread": spread(rates),
        "commits/1,000": round(statistics.median(commits for _, commits in rounds)),
    }


def drain(
    processes: int, threads: int, synchronous: str, *, backlog: int = BACKLOG, sleep_ms: int = 0
) -> tuple[float, float]:
    """Drain a backlog; return messages per second and commits per 1,000 messages."""
    Message.objects.enqueue_many(
        "noop", [b"x" * 256] * backlog, subject=str(sleep_ms) if sleep_ms else None
    )
    spent, committed = drain_queue("noop", processes, threads, synchronous)
    return backlog / spent, committed * 1000 / backlog


def drain_tasks(threads: int, synchronous: str) -> float:
    """Drain a backlog of tasks, whose results are kept; return tasks per second."""
    from benchmarks.handlers import nothing  # noqa: PLC0415 - the import registers handlers

    nothing.enqueue_many([Draft()] * BACKLOG)
    return BACKLOG / drain_queue("default", 1, threads, synchronous)[0]


def drain_queue(name: str, processes: int, threads: int, synchronous: str) -> tuple[float, int]:
    """Return the seconds and the commits that a running worker needs to empty the queue."""
    os.environ["MQLITE_BENCHMARK_SYNCHRONOUS"] = synchronous
    queue = Queue.objects.get(name=name)
    queue.pause()
    analyze()
    options = (f"--threads={threads}", f"--processes={processes}", f"--queues={name}")
    with running_worker(*options) as worker:
        wait_until(count_workers, worker)
        before = commits()
        started = time.perf_counter()
        queue.resume()
        wait_until(lambda: is_empty(name), worker)
        spent = time.perf_counter() - started
        committed = commits() - before - 1  # without the commit of resume()
    os.environ["MQLITE_BENCHMARK_SYNCHRONOUS"] = "FULL"
    return spent, committed


def analyze() -> None:
    """On PostgreSQL, vacuum and analyze now, so that no round depends on autovacuum's timing."""
    if connection.vendor == "postgresql":
        with connection.cursor() as cursor:
            cursor.execute("VACUUM ANALYZE")


def is_empty(queue: str) -> bool:
    if connection.vendor == "postgresql":
        time.sleep(0.01)  # each query takes processor time from the worker's server
    with connection.cursor() as cursor:
        return not cursor.execute(LEFT, {"queue": queue}).fetchall()


def commits() -> int:
    """Return the number of commits since the file was first opened, or 0 on PostgreSQL.

    Another process reads it, because closing the file here would drop SQLite's locks.
    """
    if connection.vendor == "postgresql":
        return 0
    index = f"{connection.settings_dict['NAME']}-shm"
    header = subprocess.run(
        [sys.executable, "-c", COUNT_COMMITS, index], capture_output=True, check=True
    )
    (count,) = struct.unpack("=I", header.stdout)
    return int(count)


def claim_and_complete(queue: str, size: int) -> int:
    """Claim and complete messages; return their number."""
    claimed = Message.objects.claim(queue, limit=size)
    if len(claimed) < size:
        raise RuntimeError(f"queue {queue} has too few messages")
    return sum(Message.objects.complete_many(claimed))
