"""How much longer does a task take because its attempt collects its log?

Each record is also written to a file. For comparison, the same task logs outside its context.
"""

import logging
import os
import statistics
import time
from contextvars import Context
from functools import cache
from typing import Any

from benchmarks.measure import ROUNDS, Row
from benchmarks.processes import running_worker
from django_mqlite import task
from django_mqlite.task_backend import Draft

POOLS = {
    "threads": ["--threads=1", "--processes=1"],
    "children": ["--pool=processes", "--processes=1"],
}


@cache
def logger() -> logging.Logger:
    own = logging.getLogger("shop")
    own.setLevel(logging.INFO)
    own.addHandler(handler := logging.FileHandler(os.devnull))
    handler.setFormatter(logging.Formatter("%(asctime)s %(levelname)s %(message)s"))
    return own


def write(records: int) -> None:
    for number in range(records):
        logger().info("order %d has been sent to the warehouse", number)


@task
def uncollected(records: int) -> None:
    Context().run(write, records)


@task
def collected(records: int) -> None:
    write(records)


@task(keep_log=True)
def kept(records: int) -> None:
    write(records)


CASES = {
    "3 records": (collected, 3, 300),
    "3 records, keep_log": (kept, 3, 300),
    "100 records, keep_log": (kept, 100, 100),
    "20,000 records, keep_log": (kept, 20_000, 1),
}


def seconds_of(own: Any, records: int, calls: int) -> float:
    started = time.perf_counter()
    own.enqueue_many([Draft(records)] * calls)[-1].wait()
    return (time.perf_counter() - started) / calls


def compare(pool: str, case: str) -> Row:
    own, *sizes = CASES[case]
    pairs = [(seconds_of(uncollected, *sizes), seconds_of(own, *sizes)) for _ in range(ROUNDS)]
    return {
        "name": f"{pool}, {case}",
        "more µs per call": round(statistics.median(b - a for a, b in pairs) * 1e6),
        "ratio": round(statistics.median(b / a for a, b in pairs), 2),
    }


def run() -> list[Row]:
    rows = []
    for pool, arguments in POOLS.items():
        with running_worker("--queues=default", *arguments):
            rows += [compare(pool, case) for case in CASES]
    return rows
