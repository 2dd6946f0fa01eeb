"""Measure one contender on an empty database, and print its figures as JSON.

The arguments are the measurement, the contender's class as `module.Class`, its concurrency, its
backlog, its limit per key, and its level of tuning. libpq's environment variables name the
database; without them, it is a SQLite file. A contender has:

- `worker`: the module and the arguments of its worker, and optionally a number of `processes`;
- `enqueue(count)`, which commits each job, and `fill(count)`, which may commit all at once;
- `count_unfinished()`: the number of jobs whose completion is not yet stored;
- for `real` and `noop`, `durability()`; for `real`, `fill_real(count)` and `written_numbers()`.
"""

import json
import os
import pkgutil
import random
import statistics
import subprocess
import sys
import time
from collections import Counter
from contextlib import ExitStack, contextmanager
from tempfile import TemporaryFile

import psycopg
from starts import read_peak, read_starts

ENQUEUE_SECONDS = 0.8
DRAIN_SECONDS = 3.0
"""The time after which the measurement of a drain ends early."""
TIMEOUT = 20.0
CALLS = 25


def wait_until(condition):
    """Poll slowly, to leave the processor to the contender. No figure depends on the interval."""
    deadline = time.monotonic() + TIMEOUT
    while not condition():
        if time.monotonic() > deadline:
            raise SystemExit(f"timed out after {read_starts().count:.0f} jobs")
        time.sleep(0.02)


@contextmanager
def running_worker(contender, processes=1):
    if "PGDATABASE" in os.environ:
        with psycopg.connect(autocommit=True) as connection:
            connection.execute("VACUUM ANALYZE")
            connection.execute("CHECKPOINT")
    command = [sys.executable, "-m", *contender.worker.split()]
    # The caller of this script kills the worker's children. They must not inherit its pipes.
    with TemporaryFile("w+") as log, ExitStack() as stack:
        for _ in range(processes):
            worker = stack.enter_context(subprocess.Popen(command, stdout=log, stderr=log))
            stack.callback(worker.kill)
        try:
            yield
        finally:
            log.seek(0)
            sys.stderr.write(log.read())


def enqueue_rate(contender):
    """Return the enqueues per second while no worker runs, and the number of enqueued jobs."""
    warm_up = batch = 20
    contender.enqueue(warm_up)
    count, started = 0, time.monotonic()
    while (spent := time.monotonic() - started) < ENQUEUE_SECONDS:
        contender.enqueue(batch)
        count += batch
    return count / spent, warm_up + count


def drain_rate(contender, unfinished, ready):
    """Return the stored completions per second, from the first start until 90% have started.

    The last jobs are left out, because a contender may buffer their completions until a timeout.
    The contender's tables are queried only once, at the end.
    """

    def is_over():
        count, first, _ = read_starts()
        return count >= 0.9 * ready or (count and time.monotonic() - first > DRAIN_SECONDS)

    wait_until(is_over)
    ended = time.monotonic()
    return (unfinished - contender.count_unfinished()) / (ended - read_starts().first)


def call_to_start(contender):
    """Return the milliseconds from the call that enqueues a job until an idle worker starts it."""
    before = read_starts().count
    time.sleep(random.uniform(0.01, 0.03))  # out of step with a worker that polls
    called = time.monotonic()
    contender.enqueue(1)
    time.sleep(0.02)
    wait_until(lambda: read_starts().count > before)
    return (read_starts().last - called) * 1_000


def real(contender, backlog):
    """Drain tasks that read a row and write one; exit unless each has written exactly one."""
    contender.fill_real(backlog)
    figures = first_to_last(contender, backlog)
    written, expected = Counter(contender.written_numbers()), Counter(range(backlog))
    if written != expected:
        missing, extra = (expected - written).total(), (written - expected).total()
        raise SystemExit(f"{missing} of {backlog} rows are missing, and {extra} are duplicates")
    return figures


def noop(contender, backlog):
    """Drain tasks that do nothing."""
    contender.fill(backlog)
    return first_to_last(contender, backlog)


def first_to_last(contender, backlog):
    """Return the rate from the first job to the last, which leaves out the worker's startup."""
    durability = contender.durability()
    with running_worker(contender, getattr(contender, "processes", 1)):
        while (count := read_starts().count) < backlog:
            wait_until(lambda: read_starts().count > count)
            time.sleep(0.05)
        wait_until(lambda: contender.count_unfinished() == 0)
    count, first, last = read_starts()
    if count != backlog:
        raise SystemExit(f"{count:.0f} jobs have run instead of {backlog}")
    return {"jobs/s": (backlog - 1) / (last - first), "durability": durability}


def enqueues(contender, _):
    return {"enqueues/s": enqueue_rate(contender)[0]}


def throughput(contender, backlog):
    """Measure enqueues, and then the drain of the backlog."""
    with draining(contender, backlog) as figures:
        return figures


def basics(contender, backlog):
    """Measure enqueues, the drain of the backlog, and then the latency of the idle worker."""
    with draining(contender, backlog) as figures:
        wait_until(lambda: contender.count_unfinished() == 0)
        latency = statistics.median(call_to_start(contender) for _ in range(CALLS))
        return {**figures, "call to start, ms": latency}


@contextmanager
def draining(contender, backlog):
    """Yield the rates of enqueues and jobs, while the worker still runs."""
    rate, enqueued = enqueue_rate(contender)
    if enqueued < backlog:
        contender.fill(backlog - enqueued)
    jobs = contender.count_unfinished()
    with running_worker(contender):
        yield {"enqueues/s": rate, "jobs/s": drain_rate(contender, jobs, jobs)}


def large(contender, backlog):
    """Run the first jobs of a large backlog."""
    contender.enqueue(1)
    contender.copy_newest_job(backlog - 1)
    with running_worker(contender):
        return {"jobs/s": drain_rate(contender, backlog, backlog)}


def blocked(contender, backlog):
    """Run 10,000 jobs behind the backlog of a group whose first job is not due."""
    ready = 10_000
    contender.enqueue_blocked()
    contender.copy_newest_job(backlog - 1)
    contender.enqueue(1)
    contender.copy_newest_job(ready - 1)
    unfinished = contender.count_unfinished()
    with running_worker(contender):
        return {"jobs/s": drain_rate(contender, unfinished, ready)}


def keyed(contender, backlog):
    """Run the jobs of 400 keys in two workers, behind the backlog of another key."""
    keys, each = 400, 10
    if backlog:
        contender.fill_key("saturated", backlog)
    for key in range(keys):
        contender.fill_key(str(key), each)
    with running_worker(contender, processes=2):
        rate = drain_rate(contender, backlog + keys * each, keys * each)
    return {"jobs/s": rate, "peak": read_peak()}


def main(measurement, class_name, concurrency, backlog, limit, level):
    os.environ.update(PEER_LIMIT=limit, PEER_LEVEL=level)
    contender = pkgutil.resolve_name(class_name)(int(concurrency))
    functions = (real, noop, enqueues, throughput, basics, large, blocked, keyed)
    measurements = {function.__name__: function for function in functions}
    print(json.dumps(measurements[measurement](contender, int(backlog))))


if __name__ == "__main__":
    main(*sys.argv[1:])
