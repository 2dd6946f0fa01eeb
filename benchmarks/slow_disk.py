"""How fast are the workers of all packages on a disk that needs 2 or 10 ms per sync?

It needs Linux and a C compiler, for a library that delays the syncs of the workers.
"""

import os
import subprocess
from dataclasses import replace
from pathlib import Path

from django.conf import settings

from benchmarks.measure import Row
from benchmarks.peer_packages import PEERS, Peer, prepare
from benchmarks.peers import drain_peer
from benchmarks.worker import drain
from django_mqlite.models import Queue

JOBS = {2: 200, 10: 80}
"""The jobs of a peer, and of each of our threads, by the milliseconds of a sync."""

WITH_WORKERS = PEERS[:6]


def run() -> list[Row]:
    Queue.objects.create_queue("noop")
    library = settings.DIRECTORY / "slow_sync.so"
    source = Path(__file__).with_name("slow_sync.c")
    subprocess.run(["cc", "-shared", "-fPIC", "-o", library, source], check=True)
    peers = [peer for peer in WITH_WORKERS if not prepare(peer)]
    rows: dict[str, Row] = {}
    for ms, jobs in JOBS.items():
        os.environ.update(LD_PRELOAD=str(library), MQLITE_BENCHMARK_SYNC_MS=str(ms))
        for name, rate in rates(peers, jobs).items():
            rows.setdefault(name, {"name": name})[f"{ms} ms, jobs/s"] = round(rate) or "failed"
    return list(rows.values())


def rates(peers: list[Peer], jobs: int) -> dict[str, float]:
    ours = {
        f"django-mqlite, {threads} threads": drain(1, threads, "FULL", backlog=jobs * threads)[0]
        for threads in (8, 64)
    }
    return ours | {
        peer.name: drain_peer(replace(peer, jobs=(0, jobs, 0)), "FULL").rate for peer in peers
    }
