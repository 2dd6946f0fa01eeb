"""How soon after a commit does an idle worker start the handler, and how long is a commit?"""

import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from subprocess import Popen
from threading import Event

from django.db import connection, transaction

from benchmarks.measure import Row, percentiles, timed
from benchmarks.processes import count_workers, running_worker, wait_until
from django_mqlite.models import Message, Queue

TIMES = 500


def run() -> list[Row]:
    Queue.objects.create_queue("stamp")
    starts, commits = measure_worker(TIMES)
    return [
        {"name": f"commit to handler start, {TIMES} times", **percentiles(starts)},
        {"name": "a bare commit at FULL, measured alternately", **percentiles(commits)},
    ]


def measure_worker(times: int) -> tuple[list[float], list[float]]:
    """Return the milliseconds until each start, and those of the bare commits between them."""
    with running_worker("--queues=stamp", quiet=False) as worker:
        wait_until(count_workers, worker)
        with bare_commits() as commit:
            pairs = [(measure_start(worker), commit()) for _ in range(times)]
    return [start for start, _ in pairs], [commit for _, commit in pairs]


@contextmanager
def bare_commits() -> Iterator[Callable[[], float]]:
    """Yield a function that commits a row to another file and returns the milliseconds."""
    name = Path(connection.settings_dict["NAME"]).with_name("bare.sqlite3")
    with closing(connection.Database.connect(name, isolation_level=None)) as bare:
        bare.execute("PRAGMA journal_mode = WAL")
        bare.execute("PRAGMA synchronous = FULL")
        bare.execute("CREATE TABLE IF NOT EXISTS commits (value)")

        def commit() -> float:
            Event().wait(0.05)
            return timed(lambda: bare.execute("INSERT INTO commits VALUES (1)"))[0] / 1000

        yield commit


def measure_start(worker: Popen[str]) -> float:
    committed: list[int] = []
    Event().wait(0.05)  # until the worker has settled the previous message
    with transaction.atomic():
        transaction.on_commit(lambda: committed.append(time.time_ns()))
        message = Message.objects.enqueue("stamp", b"")
    assert worker.stdout is not None
    id, started = worker.stdout.readline().split()
    if int(id) != message.pk:
        raise RuntimeError(f"got message {id}, expected {message.pk}")
    return (int(started) - committed[0]) / 1e6


def call_to_start(worker: Popen[str]) -> float:
    """Return the milliseconds from `enqueue()` until an idle worker of "noop" starts the task."""
    from benchmarks.handlers import print_start  # noqa: PLC0415 - the import registers handlers

    Event().wait(0.02)  # until the worker has settled the previous task
    called = time.time_ns()
    print_start.enqueue()
    return (int(worker.stdout.readline()) - called) / 1e6
