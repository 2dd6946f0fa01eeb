"""The workflows of django-mqlite."""

from django.tasks import task
from starts import record_start

from django_mqlite.task_backend import Call
from django_mqlite.workflows import workflow


@task()
def add_one(number):
    return number + 1


@workflow
def steps(flow, count):
    value = 0
    for number in range(count):
        value = flow.step(f"step-{number}", add_one.func, value)
    record_start()
    return value


@workflow
def calls(flow, count):
    value = 0
    for number in range(count):
        value = flow.call(f"call-{number}", Call(add_one, value))
    record_start()
    return value


@workflow
def fan_out(flow, count):
    values = flow.gather("children", [Call(add_one, number) for number in range(count)])
    record_start()
    return values
