"""How many requests per second does the broker answer, on 1, 8 and 64 connections?"""

import json
import statistics
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import asdict

from benchmarks.measure import Row, spread
from benchmarks.processes import ROOT, running_broker
from benchmarks.web.http_load import TOKEN, Load, Result
from django_mqlite import enqueue_many
from django_mqlite.models import Message, Queue

ROUNDS = 3
SECONDS = 1.0
CONNECTIONS = (1, 8, 64)
SINGLE = {"Send": ("send", 1), "Receive + Complete": ("cycle", 1)}
QUIET_SEND = "Send without the access log"
BATCHES = {"Send of 64": ("send", 64), "Receive + CompleteBatch of 64": ("cycle", 64)}
BACKLOG = {1: 4_000, 64: 20_000}
"""More messages than a load receives, by its batch."""


def run() -> list[Row]:
    """Measure both durabilities with httptools, and single requests also with h11."""
    for queue in ("send", "cycle-1", "cycle-64"):
        Queue.objects.create_queue(queue)
    return [
        *measure("FULL", "httptools", SINGLE | BATCHES),
        *measure("NORMAL", "httptools", SINGLE | BATCHES),
        *measure("FULL", "h11", SINGLE),
        *measure("FULL", "httptools", {QUIET_SEND: ("send", 1)}, log_level="WARNING"),
    ]


def measure(
    level: str, parser: str, operations: dict[str, tuple[str, int]], *, log_level: str = "NOTSET"
) -> Iterator[Row]:
    """Measure every operation in rounds."""
    environment = {
        "MQLITE_TOKENS": TOKEN,
        "MQLITE_BENCHMARK_SYNCHRONOUS": level,
        "MQLITE_BENCHMARK_PARSER": parser,
        "MQLITE_BENCHMARK_LOG_LEVEL": log_level,
    }
    results: dict[tuple[str, int], list[Result]] = {}
    with running_broker(**environment) as port:
        for _ in range(ROUNDS):
            for connections in CONNECTIONS:
                for name, (kind, batch) in operations.items():
                    load = Load(
                        port=port,
                        kind=kind,
                        queue=queue_of(kind, batch),
                        batch=batch,
                        connections=connections,
                        seconds=SECONDS,
                    )
                    results.setdefault((name, connections), []).append(run_load(load))
    for (name, connections), loads in results.items():
        _, batch = operations[name]
        yield row(f"{name}, {level}, {parser}", connections, batch, loads)


def row(name: str, connections: int, batch: int, loads: list[Result]) -> Row:
    rates = [load.requests / load.seconds for load in loads]
    # Half of the requests of a cycle settle what the others received.
    each = batch / 2 if name.startswith("Receive") else batch
    client = statistics.median(load.cpu_seconds / load.seconds for load in loads)
    return {
        "name": name,
        "connections": connections,
        "requests/s": round(statistics.median(rates)),
        "spread": spread(rates),
        "messages/s": round(statistics.median(rates) * each),
        "client's CPU %": round(client * 100),
    }


def queue_of(kind: str, batch: int) -> str:
    """Return the queue of a load, filled for loads that receive."""
    if kind == "send":
        return "send"
    queue = f"cycle-{batch}"
    missing = BACKLOG[batch] - Message.objects.filter(queue=queue, state="active").count()
    for _ in range(0, missing, 1_000):
        enqueue_many(queue, [b"x" * 256] * 1_000)
    return queue


def run_load(load: Load) -> Result:
    """Run the load in a process of its own."""
    ended = subprocess.run(
        [sys.executable, "-m", "benchmarks.web.http_load"],
        cwd=ROOT,
        input=json.dumps(asdict(load)),
        capture_output=True,
        text=True,
        check=True,
    )
    return Result(**json.loads(ended.stdout))
