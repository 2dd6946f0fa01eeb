"""Run a measurement on an empty store, and print its figures as JSON.

The rates of tasks are those of a backlog, between its first and its last start.
"""

import json
import os
import time
from contextlib import suppress
from itertools import count, islice

import django
import psutil
from django.core.management import call_command
from flows.__main__ import TIMEOUT

from . import app
from .tasks import runs, started_at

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


def megabytes(process):
    """Return the proportional set size of a process and its children."""
    size = 0
    for member in [process, *process.children(recursive=True)]:
        with suppress(psutil.NoSuchProcess):
            size += member.memory_full_info().pss
    return size / 1e6


def main(measure, store, command):
    os.environ["PEER_STORE"] = store
    django.setup()
    if store == "redis":
        app.backend.client.flushall()
    call_command("migrate", run_syncdb=True, verbosity=0)
    print(json.dumps(dict(measure(store, command))))
