"""A task module whose schedulable task has parameters of types that JSON lacks."""

from datetime import date, datetime

from django.contrib.auth.models import Group
from django.tasks import task

from django_mqlite.task_backend import task_options
from tests.integration.admin.runnable import Color


@task(queue_name="jobs")
@task_options(schedulable=True)
def remind(at: datetime, *days: date, colors: set[Color] | None = None, group: Group | None = None):
    return None


@task(queue_name="jobs")
@task_options(schedulable=True)
def note(at: str):
    return None
