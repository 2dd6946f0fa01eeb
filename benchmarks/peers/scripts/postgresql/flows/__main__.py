"""Measure one contender's workflows on an empty database, and print its figures as JSON.

The arguments are the contender's module, its database, its concurrency, and the seconds that
the larger fan-out may be expected to take. The module has a class `Client` with:

- `worker`: the module and the arguments of its worker;
- `steps(count)`, which starts a run whose steps each add 1 to the value of the previous step;
- `calls(count)`, which does the same, but sends each step through a queue;
- `fan_out(count)`, which starts a run whose children each add 1 to their position;
- `result(handle)`: the stored result of such a run, which is its last value or all values.

A run calls `record_start()` when it has that result. The time of a case is from the first call
until then, beside a worker that is already running.
"""

import json
import os
import re
import subprocess
import sys
import time
from contextlib import contextmanager
from importlib import import_module
from pathlib import Path
from tempfile import TemporaryFile

import psutil
from starts import read_starts

TIMEOUT = 40.0


@contextmanager
def running_worker(client, **environment):
    command = [sys.executable, "-m", *client.worker.split()]
    # The caller of this script kills the worker's children. They must not inherit its pipes.
    with (
        TemporaryFile("w+") as log,
        subprocess.Popen(command, stdout=log, stderr=log, env=os.environ | environment) as worker,
    ):
        try:
            yield psutil.Process(worker.pid)
        finally:
            worker.kill()
            log.seek(0)
            sys.stderr.write(log.read())


def seconds(client, kind, *, size, runs=1, timeout=TIMEOUT):
    """Return the time until all runs have their result, and check the results."""
    ended = read_starts().count + runs
    called = time.monotonic()
    handles = [getattr(client, kind)(size) for _ in range(runs)]
    while read_starts().count < ended:
        if time.monotonic() - called > timeout:
            raise SystemExit(f"{kind}({size}) has timed out")
        time.sleep(0.05)
    spent = read_starts().last - called
    expected = list(range(1, size + 1)) if kind == "fan_out" else size
    if any(client.result(handle) != expected for handle in handles):
        raise SystemExit(f"{kind}({size}) has a wrong result")
    if read_starts().count != ended:
        raise SystemExit(f"{kind}({size}) has ended more than once")
    return spent


def peak_mb(worker):
    """Return the peak resident memory of the worker's largest process."""
    processes = [worker, *worker.children(recursive=True)]
    statuses = (Path(f"/proc/{process.pid}/status").read_text() for process in processes)
    return max(int(re.search(r"VmHWM:\s*(\d+)", status)[1]) for status in statuses) / 1024


def measure(client, worker, budget):
    """Yield columns and their figures."""
    for kind in ("steps", "fan_out"):  # until the worker has started and warmed up
        seconds(client, kind, size=4, runs=8)
    yield "1 run, steps/s", 500 / seconds(client, "steps", size=500)
    yield "100 runs, steps/s", 1_000 / seconds(client, "steps", size=10, runs=100)
    yield "1 run, calls/s", 50 / seconds(client, "calls", size=50)
    for size in (1_000, 10_000):
        spent = seconds(client, "fan_out", size=size, timeout=TIMEOUT + budget)
        yield f"{size:,} children, s", spent
        yield f"{size:,} children, MB", peak_mb(worker)
        if spent * 10 > budget:
            return


def main(measure, module, database, concurrency, budget):
    os.environ.update(PEER_DATABASE=database, PEER_CONCURRENCY=concurrency)
    client = import_module(f"flows.{module}").Client(int(concurrency))
    with running_worker(client) as worker:
        print(json.dumps(dict(measure(client, worker, float(budget)))))


if __name__ == "__main__":
    main(measure, *sys.argv[1:])
