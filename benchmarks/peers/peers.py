"""How do real and no-op tasks on SQLite compare with Huey, the Django queues and other packages?

`new_project.py` describes the parts "real" and "prefetch". The part "noop" drains no-op jobs at
three levels; "default" uses the settings of a package's documentation. The other Django workers are
timed from their first job to their last, and ours until its table is empty. "failed" means that
jobs were lost or repeated, and a dash that the level cannot be set or was not measured.

To repeat one pair, set MQLITE_BENCHMARK_PARTS=real, MQLITE_BENCHMARK_CONTENDERS=tasks,huey and
MQLITE_BENCHMARK_ROUNDS=1.
"""

import json
import subprocess
import sys
import time
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from django.db import connection

from benchmarks.measure import Row
from benchmarks.peers import contenders, new_project
from benchmarks.peers.contenders import ENVIRONMENT, read_figures, run_script
from benchmarks.peers.packages import PEERS, SCRIPTS, Peer, prepare, versions
from benchmarks.peers.rounds import ROUNDS, cell, selected_keys
from benchmarks.verbs.limits import claim_and_complete
from benchmarks.workers.worker import drain, drain_tasks
from django_mqlite.models import Message, Queue

# django-mqlite runs between the two contenders that matter most, at nearly the same time.
BACKLOGS = {
    "real": {
        "loop": 2_000,
        "tasks": 1_500,
        "huey": 1_200,
        "django-tasks-db": 400,
        "django-ox": 300,
        "dj-queue": 300,
        "django-q2": 300,
        "steady-queue": 200,
    },
    "prefetch": {"huey": 4_000, "prefetch": 10_000, "tasks": 5_000},
}
"""The tasks of each contender, enough for a few seconds."""

DJANGO_PEERS = {
    "dj-queue": (8, (150, 1_000, 1_000)),
    "django-ox": (8, (400, 400, 400)),
    "steady-queue": (8, (300, 400, 400)),
    "django-tasks-db": (1, (500, 1_000, 1_500)),
    "django-q2": (1, (200, 1_000, 1_500)),
}
"""The concurrency in the part "noop", and the jobs at each level."""

LEVELS = ("default", "FULL", "NORMAL")
"""The package's own settings, then tuned settings at a level of `synchronous`, if possible."""
LOOP = 12_800
"""Messages drained by the loop of claim and complete."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Drained:
    """Jobs per second, 0 after a failure, and the number of "database is locked" errors."""

    rate: float
    locked: int = 0


@dataclass(slots=True, kw_only=True)
class Contender:
    """A measured package with its results."""

    name: str
    drain: Callable[[str], Drained]
    note: str = "leases, retries, receipts"
    version: str = ""
    levels: set[str] = field(default_factory=lambda: set(LEVELS))
    """The levels that can be set."""
    rates: dict[str, list[float]] = field(default_factory=dict)
    locked: int = 0

    def measure(self, level: str) -> None:
        """Measure one round, unless the level cannot be set or failed before."""
        rates = self.rates.get(level, [])
        if level not in self.levels or 0.0 in rates:
            return
        drained = self.drain(level)
        self.rates[level] = [*rates, drained.rate]
        self.locked += drained.locked

    def row(self) -> Row:
        locked = f"; {self.locked} × “database is locked”" if self.locked else ""
        cells = {f"{level}, jobs/s": rate_cell(self.rates.get(level, [])) for level in LEVELS}
        return {"name": self.name, "version": self.version, **cells, "notes": self.note + locked}


def rate_cell(rates: list[float]) -> str:
    return "failed" if 0.0 in rates else cell(rates, 0)


def run() -> list[Row]:
    keys = selected_keys([*new_project.CONTENDERS, *(peer.packages[0] for peer in PEERS)])
    if reason := prepare(ENVIRONMENT):
        raise SystemExit(f"The environment of the peers {reason}.")
    rows = new_project.rows(BACKLOGS, keys, measure_on_sqlite)
    if "noop" in new_project.selected_parts():
        rows += noop_rows(keys)
    return new_project.as_one_table(rows)


def measure_on_sqlite(contender: contenders.Contender) -> dict[str, Any]:
    return read_figures(contender.name, run_script(contender.command()))


def noop_rows(keys: list[str]) -> list[Row]:
    for name in ("noop", "claim", "default"):
        Queue.objects.create_queue(name)
    selected = [
        *(own_contenders() if "tasks" in keys else []),
        *(django_contender(key) for key in DJANGO_PEERS if key in keys),
        *(peer_contender(peer) for peer in PEERS if peer.packages[0] in keys),
    ]
    for _ in range(ROUNDS):
        for level in LEVELS:
            for contender in selected:
                contender.measure(level)
    return [contender.row() for contender in selected]


def own_contenders() -> list[Contender]:
    drains = {
        "runworker, 8 threads": partial(worker, 8),
        "runworker, 64 threads": partial(worker, 64),
        "runworker, 8 threads, tasks with results": task_worker,
        "a loop of claim(limit=64) and complete_many()": loop,
    }
    version = versions(sys.executable, "django-mqlite")
    return [
        Contender(name=f"django-mqlite, {name}", drain=drain, version=version)
        for name, drain in drains.items()
    ]


def django_contender(key: str) -> Contender:
    concurrency, jobs = DJANGO_PEERS[key]
    return Contender(
        name=f"{key}, {concurrency} at a time",
        drain=lambda level: drain_django_peer(key, jobs[LEVELS.index(level)], level),
        note="",
        version=versions(ENVIRONMENT.python, key),
    )


def peer_contender(peer: Peer) -> Contender:
    """Install a peer and return its contender; after a failure, it has the reason and no level."""
    contender = Contender(name=peer.name, drain=partial(drain_peer, peer), note=peer.note)
    if reason := prepare(peer):
        contender.note, contender.levels = reason, set()
    else:
        contender.version = versions(peer.python, peer.packages[0])
        contender.levels = {level for level, jobs in zip(LEVELS, peer.jobs, strict=True) if jobs}
    return contender


def worker(threads: int, level: str) -> Drained:
    """Drain with a real `runworker`; FULL is the default."""
    return Drained(rate=drain(1, threads, "FULL" if level == "default" else level)[0])


def task_worker(level: str) -> Drained:
    return Drained(rate=drain_tasks(8, "FULL" if level == "default" else level))


def loop(level: str) -> Drained:
    for start in range(0, LOOP, 1_000):
        Message.objects.enqueue_many("claim", [b"x" * 256] * min(1_000, LOOP - start))
    with connection.cursor() as cursor:
        cursor.execute(f"PRAGMA synchronous = {'FULL' if level == 'default' else level}")
        started = time.perf_counter()
        done = sum(claim_and_complete("claim", 64) for _ in range(LOOP // 64))
        spent = time.perf_counter() - started
        cursor.execute("PRAGMA synchronous = FULL")
    return Drained(rate=done / spent)


def drain_django_peer(key: str, jobs: int, level: str) -> Drained:
    peer = new_project.contender(key, "noop", jobs)
    command = replace(peer, concurrency=DJANGO_PEERS[key][0], level=level).command()
    return run_drain(f"{key} at {level}", command, lambda line: json.loads(line)["jobs/s"])


def drain_peer(peer: Peer, level: str) -> Drained:
    jobs = peer.jobs[LEVELS.index(level)]
    with TemporaryDirectory(prefix="mqlite-benchmark-peer-") as directory:
        command = [peer.python, SCRIPTS / f"{peer.script}.py", directory, str(jobs), level]
        return run_drain(f"{peer.script} at {level}", command, float)


def run_drain(name: str, command: list[str | Path], read_rate: Callable[[str], float]) -> Drained:
    """Run a script that prints the rate last, and its worker's log to standard error."""
    try:
        done = run_script(command)
    except subprocess.TimeoutExpired:
        print(f"{name} took too long", file=sys.stderr)
        return Drained(rate=0.0)
    locked = done.stderr.count("sqlite3.OperationalError: database is locked")
    if done.returncode:
        if not locked:  # the table reports that reason
            print(f"{name} failed:\n{done.stderr[-2000:]}", file=sys.stderr)
        return Drained(rate=0.0, locked=locked)
    return Drained(rate=read_rate(done.stdout.splitlines()[-1]), locked=locked)
