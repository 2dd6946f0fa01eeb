"""How do tasks on PostgreSQL compare with procrastinate, django-ox and dj-queue?"""

import json
import os
import statistics
from collections import defaultdict
from tempfile import TemporaryDirectory

from django.db import connection

from benchmarks.measure import Row
from benchmarks.peers.packages import SCRIPTS, Peer, prepare, versions
from benchmarks.peers.peers import ROUNDS, run_and_kill_children
from benchmarks.processes import ROOT

PEERS = ("procrastinate", "django-ox", "dj-queue")
JOBS = 800

ENVIRONMENT = Peer(
    name="one environment for all",
    script="on_postgresql",
    packages=(*PEERS, "Django~=6.1.0", "psycopg[binary]", f"--editable={ROOT}"),
    jobs=(0, 0, 0),
    note="",
    min_python=(3, 12),
)


def run() -> list[Row]:
    """Measure the basics in alternating rounds, and each large table once."""
    if reason := prepare(ENVIRONMENT):
        raise SystemExit(f"The environment of the peers {reason}.")
    samples = {package: defaultdict(list) for package in ("django-mqlite", *PEERS)}
    for measurement in [*["basics"] * ROUNDS, "blocked", "backlog"]:
        for package, figures in samples.items():
            for name, value in measure(package, measurement).items():
                figures[name].append(value)
    return [
        {
            "name": package,
            "version": versions(ENVIRONMENT.python, package),
            **dict.fromkeys(samples["django-mqlite"], "–"),
            **{name: round(statistics.median(values), 1) for name, values in figures.items()},
        }
        for package, figures in samples.items()
    ]


def measure(package: str, measurement: str) -> dict[str, float]:
    with connection.cursor() as cursor:
        cursor.execute("DROP DATABASE IF EXISTS peer WITH (FORCE)")
        cursor.execute("CREATE DATABASE peer")
    with TemporaryDirectory(prefix="mqlite-benchmark-peer-") as directory:
        script = [ENVIRONMENT.python, SCRIPTS / "on_postgresql.py"]
        arguments = [directory, str(JOBS), "postgresql", package, measurement]
        done = run_and_kill_children([*script, *arguments], dict(os.environ))
    if done.returncode:
        raise SystemExit(f"{package} failed in {measurement}:\n{done.stderr[-2000:]}")
    return json.loads(done.stdout.splitlines()[-1])
