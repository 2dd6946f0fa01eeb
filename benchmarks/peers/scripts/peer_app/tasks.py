"""The jobs as tasks."""

from django.conf import settings
from starts import hold_key, record_start

from peer_app.models import Customer, Order

try:
    from django.tasks import task
except ImportError:  # before Django 6.0
    from django_tasks import task

database_task = task
if settings.APP == "procrastinate.contrib.django":
    from procrastinate.contrib.django import app

    task = database_task = app.task
elif settings.APP == "celery":
    from peer_app.celery import app

    task = database_task = app.task
elif settings.APP == "huey.contrib.djhuey":
    from huey.contrib.djhuey import db_task as database_task
    from huey.contrib.djhuey import task
elif settings.APP in ("django_q", ""):  # they call plain functions

    def task():
        return lambda function: function

    database_task = task


@database_task()
def real(customer_id, number):
    customer = Customer.objects.get(pk=customer_id)
    Order.objects.create(customer=customer, number=number)
    record_start()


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
