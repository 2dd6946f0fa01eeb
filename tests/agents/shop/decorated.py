"""A unique task, a workflow and a step, each with the decorator that the setting TRACE names."""

from pkgutil import resolve_name

from django.conf import settings

from django_mqlite import task
from django_mqlite.workflows import workflow

from .tasks import record

trace = resolve_name(settings.TRACE)


@task(unique=True)
@trace()
def traced(label):
    return record(label)


@trace()
def traced_step(label):
    return record(label)


@workflow
@trace()
def traced_flow(flow, label):
    return flow.step("record", traced_step, label)
