"""Measure one contender on an empty database, and print its figures as JSON.

The arguments are the measurement, the contender's class as `module.Class`, and its backlog. libpq's
environment variables name the database; without them, it is a SQLite file. A contender has:

- `worker`: the module and the arguments of its worker, and optionally a number of `processes`;
- `fill(count)` and `durability()`; for `real`, also `fill_real(count)` and `written_numbers()`;
- `count_unfinished()`: the number of jobs whose completion is not yet stored.
"""

import json
import os
import pkgutil
import subprocess
import sys
import time
from collections import Counter
from contextlib import ExitStack, contextmanager
from tempfile import TemporaryFile

from starts import read_starts

TIMEOUT = 20.0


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
        import psycopg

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


def main(measurement, class_name, backlog):
    contender = pkgutil.resolve_name(class_name)()
    print(json.dumps({"real": real, "noop": noop}[measurement](contender, int(backlog))))


if __name__ == "__main__":
    main(*sys.argv[1:])
