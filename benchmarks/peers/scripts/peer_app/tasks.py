"""The jobs as tasks."""

from django.conf import settings
from django.tasks import task
from starts import record_start

from peer_app.models import Customer, Order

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
