"""Measure the project's tasks on an empty store, and print the figures as JSON.

The arguments are the store, and then the module and the arguments of the worker. The rates of tasks
are those of a backlog, between its first and its last start.
"""

import json
import os
import sys
import time
from contextlib import suppress
from itertools import count, islice
from types import SimpleNamespace

import django
import psutil
from django.core.management import call_command
from django.db import connection
from flows.__main__ import TIMEOUT, running_worker

from . import app
from .tasks import add_one, runs, started_at, without_result

WARM_UP, BACKLOG = 50, 1_000

numbers = count()


def take(size):
    return list(islice(numbers, size))


def check(condition, problem):
    if not condition:
        raise SystemExit(problem)


def wait_for(calls):
    """Return the time of the last start. No figure depends on the interval."""
    deadline = time.monotonic() + TIMEOUT
    while not all(runs[number] for number in calls):
        check(time.monotonic() < deadline, "the tasks have timed out")
        time.sleep(0.05)
    return max(started_at[number] for number in calls)


def rate(calls):
    return (len(calls) - 1) / (wait_for(calls) - min(started_at[number] for number in calls))


def server_of(store):
    """Return the main process of the store's server, or None."""
    if store == "redis":
        return psutil.Process(app.backend.client.info()["process_id"])
    if store == "sqlite":
        return None
    return psutil.Process(connection.connection.info.backend_pid).parent()


def megabytes(process):
    """Return the proportional set size of a process and its children."""
    size = 0
    for member in [process, *process.children(recursive=True)] if process else []:
        with suppress(psutil.NoSuchProcess):
            size += member.memory_full_info().pss
    return size / 1e6


def measure(store, command):
    """Yield columns and their figures."""
    for number in take(WARM_UP):
        add_one.delay(number)
    stored, ignored, called = take(BACKLOG), take(BACKLOG), time.monotonic()
    ids = [add_one.delay(number).id for number in stored]
    yield "delay()/s", BACKLOG / (time.monotonic() - called)
    for number in ignored:
        without_result.delay(number)
    with running_worker(SimpleNamespace(worker=command)) as worker:
        yield "tasks/s", rate(stored)
        yield "without results", rate(ignored)
        yield "worker, MB", megabytes(worker)
        yield "server, MB", megabytes(server_of(store))
    results = [app.backend.get_result(task_id) for task_id in ids]
    check(results == [number + 1 for number in stored], "a result is wrong or missing")
    check(set(runs[: next(numbers)]) == {1}, "a task has not run exactly once")


def main(measure, store, command):
    os.environ["PEER_STORE"] = store
    django.setup()
    if store == "redis":
        app.backend.client.flushall()
    else:
        call_command("migrate", verbosity=0)
    print(json.dumps(dict(measure(store, command))))


if __name__ == "__main__":
    main(measure, *sys.argv[1:])
