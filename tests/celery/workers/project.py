"""A Celery project that the tests share with their workers."""

import json
import os
from pathlib import Path

from celery import Celery

from tests.support.waiting import wait_until
from tests.support.worker_app.waiting import insist_on

SETTINGS = "MQLITE_TEST_CELERY"
"""The variable with a worker's other Celery settings, as JSON. `imports` adds modules of tasks."""

DIRECTORY = "MQLITE_TEST_CELERY_DIRECTORY"

app = Celery("project", broker="mqlite://", backend="mqlite://", set_as_current=False)
app.conf.update(json.loads(os.environ.get(SETTINGS, "{}")))


def task(function=None, **options):
    """Register a task with this app only, under the name of its function."""
    if function is None:
        return lambda function: task(function, **options)
    return app.task(name=function.__name__, shared=False, lazy=False, **options)(function)


def file(name):
    """Return a path in the directory of the test."""
    return Path(os.environ[DIRECTORY], name)


def note(line):
    """Record an effect that no rollback undoes."""
    with file("notes").open("a") as notes:
        notes.write(f"{line}\n")


def notes():
    return file("notes").read_text().splitlines() if file("notes").exists() else []


@task
def add(a, b):
    note(f"add {a} {b}")
    return a + b


@task
def total(numbers):
    note(f"total {numbers}")
    return sum(numbers)


@task
def fail(*args):
    note("fail")
    raise KeyError("boom")


@task
def wait(*args):
    """Run until the test calls `database.go_on()`."""
    note("wait")
    wait_until(file("go-on").exists, "the test to go on")


@task
def insist():
    """Run until `database.go_on()`, even if the task is revoked."""
    note("insist")
    insist_on(file("go-on"))
    note("insisted")


@task
def errback(request, error, traceback):
    note(f"errback {type(error).__name__}")
