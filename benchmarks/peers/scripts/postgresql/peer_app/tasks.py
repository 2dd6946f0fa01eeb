"""The jobs as tasks."""

from django.conf import settings
from django.tasks import task
from starts import hold_key, record_start

if settings.APP == "procrastinate.contrib.django":
    from procrastinate.contrib.django import app

    task = app.task


@task()
def noop(body):
    record_start()


def keyed(key):
    hold_key(key)


if settings.LIMIT and settings.APP == "dj_queue":
    from dj_queue.api import concurrency

    keyed = concurrency(key="{key}", limit=settings.LIMIT)(keyed)
elif settings.LIMIT and settings.APP == "django_mqlite":
    from django_mqlite.task_backend import task_options

    keyed = task_options(limit_key="{key}")(keyed)
keyed = task()(keyed)
