"""The job as a task."""

from django.conf import settings
from django.tasks import task
from starts import record_start

if settings.APP == "procrastinate.contrib.django":
    from procrastinate.contrib.django import app

    task = app.task


@task()
def noop(body):
    record_start()
