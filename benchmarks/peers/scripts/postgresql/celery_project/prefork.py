"""Measure one part of `postgresql_prefork` on an empty store, and print the figures as JSON.

The arguments are the store and the part. The figures come from the worker's process tree, from
PostgreSQL and from the tasks, so they do not depend on how the worker is built.
"""

import os
import sys
import time
from contextlib import contextmanager, suppress
from types import SimpleNamespace

import psutil
from django.db import connection
from flows.__main__ import TIMEOUT, running_worker

from . import app
from .measuring import check, main, megabytes, numbers, rate, take, wait_for
from .tasks import add_one, occupy_child, place_order, postruns, record_start, runs

CELERY = "celery -A celery_project worker -c {}"
RUNWORKER = "django runworker --pool=processes --processes={}"

CHILDREN, WARM_UP, DELAYS = 8, 100, 500
BACKLOG = int(os.environ.get("MQLITE_BENCHMARK_BACKLOG", "1500"))
DRAIN_SECONDS = 4
"""The time after which the measurement of a backlog ends early."""
SETTLE_SECONDS, IDLE_SECONDS = 2, 10


@contextmanager
def started_worker(command=CELERY, children=CHILDREN, **environment):
    """Yield the main process when every child has started a task."""
    client = SimpleNamespace(worker=command.format(children))
    with running_worker(client, **environment) as worker:
        with occupied(children):
            pass
        yield worker
    check(max(runs) == 1, "a task has run more than once")


@contextmanager
def occupied(children=CHILDREN, *, query=False):
    """Keep a task running in every child until the block ends."""
    gate, occupants = next(numbers), take(children)
    for number in occupants:
        occupy_child.delay(number, gate, query)
    wait_for(occupants)
    yield
    record_start(gate)


def drain(size, task=add_one):
    """Enqueue a backlog while every child is occupied, and return the calls that have run."""
    with occupied():
        warm_up, calls = take(WARM_UP), take(size)
        ids = {number: task.delay(number).id for number in warm_up + calls}
    deadline = wait_for(warm_up) + DRAIN_SECONDS
    while not runs[calls[-1]] and time.monotonic() < deadline:
        time.sleep(0.05)
    started = [number for number in calls if runs[number]]
    check_results({number: ids[number] for number in started})
    return started


def check_results(ids):
    deadline = time.monotonic() + TIMEOUT
    for number, task_id in ids.items():
        while app.backend.get_result(task_id) != number + 1:
            check(time.monotonic() < deadline, "a result is wrong or missing")
            time.sleep(0.05)


def peak_connections():
    """Return the most connections of other processes within two seconds."""
    sql = """
        SELECT count(*) FROM pg_stat_activity
         WHERE backend_type = 'client backend' AND pid <> pg_backend_pid()
    """
    counts = []
    with connection.cursor() as cursor:
        for _ in range(20):
            counts.append(cursor.execute(sql).fetchone()[0])
            time.sleep(0.1)
    return max(counts)


def cpu_seconds(worker):
    """Return the CPU time of the process tree, including children that have ended."""
    seconds = 0
    for member in [worker, *worker.children(recursive=True)]:
        with suppress(psutil.NoSuchProcess):
            seconds += sum(member.cpu_times()[:4])
    return seconds


def real_rate(**environment):
    from peer_app.models import Customer, Order

    Customer.objects.create(pk=1, name="Ada")
    with started_worker(**environment):
        finished = drain(BACKLOG, place_order)
        written = list(Order.objects.values_list("number", flat=True))
    check(len(written) == len(set(written)), "a row was written twice")
    check(set(finished) <= set(written), "a row is missing")
    return rate(finished)


def real():
    yield "real tasks/s", real_rate()


def persistent():
    measured = real_rate(PEER_DATABASE="postgresql", PEER_REUSE="1")
    yield "real tasks/s with persistent connections", measured


def tasks():
    with started_worker() as worker:
        yield "no-op tasks/s", rate(drain(BACKLOG))
        yield "worker, MB", megabytes(worker)
        with occupied():
            called = time.monotonic()
            for number in take(DELAYS):
                add_one.delay(number)
            yield "delay()/s", DELAYS / (time.monotonic() - called)


def receiver():
    with started_worker(PEER_RECEIVER="1"):
        yield "no-op tasks/s with a receiver", rate(drain(BACKLOG))
    check(sum(postruns) >= WARM_UP, "the receiver has not run")


def connections():
    with started_worker():
        time.sleep(SETTLE_SECONDS)
        yield "connections, idle", peak_connections()
        with occupied(query=True):
            yield "connections, every task querying", peak_connections()


def idle():
    with started_worker(children=32) as worker:
        time.sleep(SETTLE_SECONDS)
        used, started = cpu_seconds(worker), time.monotonic()
        time.sleep(IDLE_SECONDS)
        share = (cpu_seconds(worker) - used) / (time.monotonic() - started)
        yield "idle -c 32, % of a core", share * 100
        yield "idle -c 32, connections", peak_connections()


def memory():
    with started_worker(RUNWORKER) as worker:
        drain(200 - WARM_UP)
        yield "runworker with 8 processes, MB", megabytes(worker)


PARTS = {
    part.__name__: part for part in (real, persistent, tasks, receiver, connections, idle, memory)
}

if __name__ == "__main__":
    check(10 <= BACKLOG <= 9_000, f"{BACKLOG} is not a valid backlog: use 10 to 9000.")
    os.environ["PEER_DATABASE"] = "postgresql-0"
    main(lambda _, part: PARTS[part](), *sys.argv[1:])
