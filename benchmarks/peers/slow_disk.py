"""How fast are the workers of all packages on a disk that needs 2 or 10 ms per sync?

It needs Linux and a C compiler, for a library that delays the syncs of the workers.
"""

import os
import subprocess
from collections import defaultdict
from dataclasses import replace
from itertools import product
from pathlib import Path

from django.conf import settings

from benchmarks.measure import Row
from benchmarks.peers.contenders import ENVIRONMENT
from benchmarks.peers.packages import PEERS, prepare
from benchmarks.peers.peers import DJANGO_PEERS, drain_django_peer, drain_peer, rate_cell
from benchmarks.peers.rounds import ROUNDS
from benchmarks.workers.worker import drain, drain_tasks
from django_mqlite.models import Queue

JOBS = {2: 200, 10: 80}
"""The jobs of a peer, and of each of our threads, by the milliseconds of a sync."""

HUEY = PEERS[0]


def run() -> list[Row]:
    for name in ("noop", "default"):
        Queue.objects.create_queue(name)
    library = settings.DIRECTORY / "slow_sync.so"
    source = Path(__file__).with_name("slow_sync.c")
    subprocess.run(["cc", "-shared", "-fPIC", "-o", library, source], check=True)
    if reason := prepare(HUEY) or prepare(ENVIRONMENT):
        raise SystemExit(f"The environment of the peers {reason}.")
    measured = defaultdict(lambda: defaultdict(list))
    for _, (ms, jobs) in product(range(ROUNDS), JOBS.items()):
        os.environ.update(LD_PRELOAD=str(library), MQLITE_BENCHMARK_SYNC_MS=str(ms))
        for name, rate in rates(jobs).items():
            measured[name][f"{ms} ms, jobs/s"].append(rate)
    return [
        {"name": name, **{column: rate_cell(rounds) for column, rounds in columns.items()}}
        for name, columns in measured.items()
    ]


def rates(jobs: int) -> dict[str, float]:
    ours = {
        f"django-mqlite, {threads} threads": drain(1, threads, "FULL", backlog=jobs * threads)[0]
        for threads in (8, 64)
    }
    ours["django-mqlite, 8 threads, tasks with results"] = drain_tasks(8, "FULL", backlog=jobs * 8)
    huey = {HUEY.name: drain_peer(replace(HUEY, jobs=(0, jobs, 0)), "FULL").rate}
    return ours | huey | {key: drain_django_peer(key, jobs, "FULL").rate for key in DJANGO_PEERS}
