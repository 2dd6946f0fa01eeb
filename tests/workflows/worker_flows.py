"""Workflows for the real workers of test_workers.py."""

import os
import subprocess
import sys
import time
from pathlib import Path

from django.tasks import task

from django_mqlite import Reject
from django_mqlite.workflows import Call, StepFailed, workflow
from django_mqlite.workflows.steps.attempts import is_worker_stopping
from tests.support.waiting import HOUR, wait_until
from tests.support.worker_app.tasks import double, double_async
from tests.support.worker_app.waiting import LONGEST_WAIT, insist_on, wait_for, wait_for_condition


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


def first_step(context, directory):
    append(f"{directory}/steps", "first")
    Path(f"{directory}/started.1").touch()
    wait_until(lambda: is_worker_stopping(context.message), "the worker to stop")


def slow_write(directory):
    append(f"{directory}/steps", "begin")
    insist_on(Path(directory, "go-on"))
    append(f"{directory}/steps", "end")


@workflow
def one_slow_step(flow, directory):
    flow.step("write", slow_write, directory)


@workflow
def two_steps(flow, directory):
    flow.step("first", first_step, flow.context, directory)
    flow.step("second", append, f"{directory}/steps", f"second in attempt {flow.context.attempt}")


@workflow
def with_key(flow, key):
    return flow.gather("parts", [Call(double.using(limit_key=key), number) for number in range(3)])


def work(context, directory, end):
    """Ship, and then end in the way that the test has chosen."""
    append(f"{directory}/steps", "ship")
    started = Path(directory, "started.1")
    if end == "subprocess":
        code = f"import time; open({str(started)!r}, 'w'); time.sleep({LONGEST_WAIT})"
        subprocess.run([sys.executable, "-c", code], check=False)
    elif end == "go-on":
        insist_on(Path(directory, "go-on"))
    elif end == "blocks":
        os.mkfifo(pipe := Path(directory, "pipe"))
        started.touch()
        pipe.read_bytes()
    else:
        started.touch()
        wait_for_condition(
            lambda: (
                context.should_stop if end == "gives up" else context.message.delivery.claim.is_lost
            )
        )


@task(takes_context=True)
def ship(context, directory, end):
    work(context, directory, end)


@workflow(timeout=60, max_attempts=1)
def saga(flow, directory, how, end):
    try:
        if how == "step":
            flow.step("ship", work, flow.context, directory, end)
        else:
            flow.call("ship", Call(ship.using(timeout=60, max_attempts=1), directory, end))
    except StepFailed:
        flow.step("refund", append, f"{directory}/steps", "refund")
        raise
    flow.step("mail", append, f"{directory}/steps", "mail")


@task
def member(directory):
    append(f"{directory}/steps", "member")
    wait_for(Path(directory, "go-on"))


@workflow
def many_children(flow, directory, count):
    flow.gather("all", [Call(member, directory)] * count)


def take_turn(directory, number):
    append(f"{directory}/steps", number)
    Path(directory, f"started.{number}").touch()
    wait_for(Path(directory, f"end.{number}"))


@workflow(timeout=60, max_attempts=1)
def long_steps(flow, directory):
    for number in (1, 2, 3):
        flow.step(f"step {number}", take_turn, directory, number)


@workflow(max_attempts=1, compensates=False)
def one_attempt(flow, directory):
    try:
        flow.step("write", slow_write, directory)
    except StepFailed:
        return "failed"
    return "written"
