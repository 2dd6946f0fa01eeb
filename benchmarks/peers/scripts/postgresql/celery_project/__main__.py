"""Measure the project's tasks on an empty store, and print the figures as JSON.

The arguments are the store, and then the module and the arguments of the worker. The rates of tasks
are those of a backlog, between its first and its last start. A chain and a chord are timed from
the call until their last task starts, beside an idle worker.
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
from celery import chain, chord
from django.core.management import call_command
from django.db import connection
from flows.__main__ import TIMEOUT, running_worker

from . import app
from .tasks import add_one, runs, started_at, total, without_result

WARM_UP, BACKLOG, LINKS, MEMBERS = 50, 1_000, 100, 1_000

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


def chain_seconds(size):
    links, called = take(size), time.monotonic()
    result = chain(add_one.s() for _ in links).delay(links[0])
    spent = wait_for(links) - called
    check(result.get(timeout=TIMEOUT) == links[-1] + 1, "the chain has a wrong result")
    return spent


def chord_seconds(size):
    members, body, called = take(size), next(numbers), time.monotonic()
    result = chord([add_one.s(number) for number in members])(total.s(body))
    spent = wait_for([body]) - called
    check(result.get(timeout=TIMEOUT) == sum(members) + size, "the chord has a wrong sum")
    return spent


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
        chord_seconds(WARM_UP)
        yield "chain of 100, s", chain_seconds(LINKS)
        yield "chord of 1,000, s", chord_seconds(MEMBERS)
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
