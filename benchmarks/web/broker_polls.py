"""How soon does a long poll answer after a commit elsewhere, and what do idle polls cost?"""

import json
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import asdict
from functools import partial
from subprocess import Popen
from threading import Event

import psutil

from benchmarks.measure import Row, percentiles
from benchmarks.processes import ROOT, running_broker, wait_until
from benchmarks.web.http_load import TOKEN, Load
from benchmarks.workers.idle import cost
from benchmarks.workers.latency import bare_commits, measure_start
from django_mqlite import enqueue
from django_mqlite.models import Queue

POLLS = (1, 200)
TIMES = 300
IDLE_SECONDS = 15.0
COMMITS_PER_SECOND = 20


def run() -> list[Row]:
    """Measure the answers and the processor time of the broker with few and many polls."""
    Queue.objects.create_queue("stamp")
    Queue.objects.create_queue("other")
    rows: list[Row] = []
    with (
        bare_commits() as commit,
        running_broker(MQLITE_TOKENS=TOKEN) as (port, pid),
    ):
        broker = psutil.Process(pid)
        for polls in POLLS:
            with waiting_polls(port, polls) as client:
                wait_until(partial(has_connections, broker, polls), client)
                Event().wait(1.0)
                waiting = busy(broker, rate=0)  # before the first poll times out
                pairs = [(measure_start(client), commit()) for _ in range(TIMES)]
                answers, commits = map(list, zip(*pairs, strict=True))
                rows += [
                    {"name": f"commit to answer, {polls} polls", **percentiles(answers)},
                    {"name": "a bare commit at FULL, measured alternately", **percentiles(commits)},
                    {"name": f"{polls} idle polls, while they wait", "CPU %": waiting},
                    {
                        "name": f"{polls} idle polls, each repeated after 20 s",
                        "CPU %": busy(broker, rate=0),
                    },
                    {
                        "name": f"{polls} idle polls, {COMMITS_PER_SECOND} other commits/s",
                        "CPU %": busy(broker, rate=COMMITS_PER_SECOND),
                    },
                ]
    columns = ("name", "p50 ms", "p99 ms", "max ms", "CPU %")
    return [{column: row.get(column, "") for column in columns} for row in rows]


def busy(broker: psutil.Process, *, rate: int) -> float:
    """Return the percent of a core that the broker uses, beside commits for another queue."""
    started, used = time.monotonic(), cost(broker)[0]
    while (spent := time.monotonic() - started) < IDLE_SECONDS:
        if rate:
            enqueue("other", b"")
        Event().wait(1 / max(rate, 1))
    return round((cost(broker)[0] - used) * 100 / spent, 2)


def has_connections(process: psutil.Process, count: int) -> bool:
    connections = process.net_connections("tcp")
    return sum(item.status == psutil.CONN_ESTABLISHED for item in connections) >= count


@contextmanager
def waiting_polls(port: int, count: int) -> Iterator[Popen[str]]:
    """Run a client with this number of polls on the queue "stamp" inside the block."""
    load = Load(port=port, kind="poll", queue="stamp", batch=1, connections=count, seconds=600)
    with Popen(
        [sys.executable, "-m", "benchmarks.web.http_load"],
        cwd=ROOT,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    ) as client:
        assert client.stdin is not None
        client.stdin.write(json.dumps(asdict(load)))
        client.stdin.close()
        try:
            yield client
        finally:
            client.kill()
