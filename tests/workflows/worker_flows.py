"""Workflows for the real workers of test_workers.py."""

import time
from pathlib import Path

from django_mqlite import Reject
from django_mqlite.task_backend.compat import task
from django_mqlite.workflows import Call, StepFailed, workflow
from tests.support.waiting import HOUR, wait_until
from tests.support.worker_app.tasks import double, double_async
from tests.support.worker_app.waiting import insist_on


@task
def refuse():
    raise Reject("Refused")


@workflow
def tree(flow, depth):
    if depth == 0:
        return sum(flow.gather("leaves", [Call(double, 1), Call(double_async, 2)]))
    return sum(flow.gather("branches", [Call(tree, depth - 1), Call(tree, depth - 1)]))


@workflow
def compensate(flow):
    for number in range(3):
        try:
            flow.call(f"refuse {number}", Call(refuse))
        except StepFailed:
            flow.step(f"undo {number}", time.time)
    return "undone"


@workflow
def order(flow):
    parcel = flow.wait("packed")
    shipped = flow.call("ship", Call(double, parcel))
    flow.sleep("pause", HOUR)
    return shipped


def append(path, line):
    with Path(path).open("a") as file:
        file.write(f"{line}\n")


def first_step(context, directory, until):
    append(f"{directory}/steps", "first")
    Path(f"{directory}/started.1").touch()
    wait_until(lambda: context.attempt > 1 or getattr(context.message.delivery, until), until)


def slow_write(directory):
    append(f"{directory}/steps", "begin")
    insist_on(Path(directory, "go-on"))
    append(f"{directory}/steps", "end")


@workflow
def one_slow_step(flow, directory):
    flow.step("write", slow_write, directory)


@workflow
def two_steps(flow, directory, until):
    """In attempt 1, the first step lasts until the attribute `until` of the delivery is true."""
    flow.step("first", first_step, flow.context, directory, until)
    flow.step("second", append, f"{directory}/steps", f"second in attempt {flow.context.attempt}")


@workflow
def with_key(flow, key):
    return flow.gather("parts", [Call(double.using(limit_key=key), number) for number in range(3)])
