"""How do limits per key compare with dj-queue's concurrency controls and procrastinate's locks?

Two workers of 4 threads run tasks that sleep for 5 ms, so 1,600 jobs/s is the maximum. Each key has
ten tasks in a row. A lock of procrastinate allows only one at a time, but also keeps their order.
The peak is the most tasks of one key that ran together, by the times that the tasks recorded.
A cell has the median and the spread of MQLITE_BENCHMARK_ROUNDS rounds, by default one.
"""

import os
from dataclasses import replace
from itertools import product

from benchmarks.measure import Row
from benchmarks.peers.postgresql_contenders import running_servers, select
from benchmarks.peers.rounds import cell

ROUNDS = int(os.environ.get("MQLITE_BENCHMARK_ROUNDS", "1"))
LIMITS = {"tasks": (1, 3), "dj-queue": (1, 3), "procrastinate": (1,)}
BACKLOGS = {"jobs/s": 0, "jobs/s behind 10,000 of one key": 10_000}


def run() -> list[Row]:
    contenders = select(LIMITS)
    cases = [(key, limit) for key in contenders for limit in LIMITS[key]]
    measured = {case: {column: [] for column in BACKLOGS} for case in cases}
    with running_servers(redis=False) as servers:
        for _, (column, backlog), (key, limit) in product(range(ROUNDS), BACKLOGS.items(), cases):
            contender = replace(
                contenders[key], measurement="keyed", concurrency=4, backlog=backlog, limit=limit
            )
            measured[key, limit][column].append(servers.measure(contender))
    return [
        {
            "name": f"{contenders[key].package}, {limit} per key",
            "version": contenders[key].version(),
            **{name: cell([run["jobs/s"] for run in runs], 0) for name, runs in columns.items()},
            "peak": max(run["peak"] for runs in columns.values() for run in runs),
        }
        for (key, limit), columns in measured.items()
    ]
