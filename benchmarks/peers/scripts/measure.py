"""Measure one contender on an empty database, and print its figures as JSON.

The arguments are the measurement, the contender's class as `module.Class`, and its backlog. libpq's
environment variables name the database; without them, it is a SQLite file. A contender has:

- `worker`: the module and the arguments of its worker;
- optionally a number of `processes`, and a `launcher`, which is a command that starts the worker;
- `fill(count)` and `durability()`;
- for `real`, `persistent` and `bulk`, `fill_real(count)` and `written_numbers()`;
- for `view`, whose backlog is the number of requests, the name of its `app`;
- `count_unfinished()`: the number of jobs whose completion is not yet stored.
"""

import json
import os
import pkgutil
import subprocess
import sys
import time
from collections import Counter
from contextlib import ExitStack, contextmanager, suppress
from tempfile import TemporaryFile

import psutil
from starts import DIRECTORY, count_lists, read_starts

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
    command = [*getattr(contender, "launcher", ()), sys.executable, "-m", *contender.worker.split()]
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


def bulk(contender, backlog):
    """Drain real tasks, and add the mean length of the lists if the contender makes any."""
    figures = real(contender, backlog)
    lists = count_lists()
    return {**figures, "list length": backlog / lists} if lists else figures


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


def view(contender, requests):
    """Time a web process of the contender's site, beside its idle worker and alone."""
    others = ["idle read", "asgi read", "asgi save"]
    if not contender.app:
        figures = web_process(contender, requests, "read", "save", *others)
        return {**figures, "save beside worker": figures["save"]}
    contender.fill(1)
    with running_worker(contender):
        wait_until(lambda: contender.count_unfinished() == 0)
        beside = web_process(contender, requests, "read", "save")
        workers = psutil.Process().children(recursive=True)
        memory = sum(worker.memory_full_info().pss for worker in workers) / 1e6
        for worker in workers:
            with suppress(psutil.NoSuchProcess):  # it may have exited with its parent
                worker.kill()
    figures = web_process(contender, requests, "read", "save", "enqueue", *others)
    if (count := contender.count_unfinished()) != requests:
        raise SystemExit(f"{count} tasks were enqueued instead of {requests}")
    figures["enqueue"] -= figures["save"]
    return {**figures, "save beside worker": beside["save"], "worker memory": memory}


def web_process(contender, requests, *views):
    contender.durability()  # closes this process's connection, which would keep the WAL
    command = [sys.executable, "-m", "peer_app.web", str(requests), *views]
    return json.loads(subprocess.check_output(command))


def start_site():
    """Create a project for `peer_app.site_settings`, which this process and its children use."""
    command = [sys.executable, "-m", "django", "startproject", "shop", DIRECTORY]
    subprocess.run(command, check=True)
    sys.path.append(str(DIRECTORY))
    os.environ["PYTHONPATH"] += f"{os.pathsep}{DIRECTORY}"
    os.environ["DJANGO_SETTINGS_MODULE"] = "peer_app.site_settings"


def main(measurement, class_name, backlog):
    if measurement == "view":
        start_site()
    elif measurement in ("persistent", "bulk"):
        os.environ["PEER_REUSE"] = "1"
    contender = pkgutil.resolve_name(class_name)()
    measures = {"real": real, "persistent": real, "bulk": bulk, "noop": noop, "view": view}
    print(json.dumps(measures[measurement](contender, int(backlog))))


if __name__ == "__main__":
    main(*sys.argv[1:])
