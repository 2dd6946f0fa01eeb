"""Workflows for the tests of the pages and commands that show runs."""

from datetime import timedelta

from django.tasks import task

from django_mqlite import Reject
from django_mqlite.models import Message
from django_mqlite.testing import drain
from django_mqlite.workflows import Call, StepFailed, workflow

broken = set()
"""The values that echo() rejects."""


def echo(value):
    if str(value) in broken:
        raise Reject("Broken", f"cannot handle {value}")
    return value


@task
def child(value):
    return echo(value)


@task(queue_name="elsewhere")
def log_in(password):
    return f"logged in with {password}"


@workflow
def order(flow, value="paid", timeout=3_600):
    flow.step("charge", echo, value)
    parcel = flow.wait("packed", timeout=timeout)
    flow.sleep("pause", timedelta(days=7))
    return parcel


@workflow
def fan_out(flow, count, late=0):
    calls = [Call(child, f"item-{n}") for n in range(count)]
    calls += [Call(child.using(queue_name="elsewhere"), "late") for _ in range(late)]
    return flow.gather("load", calls)


@workflow
def saga(flow):
    try:
        flow.step("charge", echo, "paid")
    except StepFailed:
        flow.step("refund", echo, "refunded")
        raise


@workflow(max_attempts=1)
def divide(flow):
    flow.step("divide", divmod, 1, 0)


@workflow
def named(flow, *names):
    for name in names:
        flow.step(name, echo, f"value of {name}")
    flow.wait("end")


@workflow
def delegate(flow):
    flow.call("session", Call(log_in, "hunter" + "22"))


def message_of(result) -> Message:
    return Message.objects.get(message_id=result.id)


def started(result) -> Message:
    """Run the default queue until nothing is due; return the message of the result."""
    drain("default", raise_errors=False)
    return message_of(result)
