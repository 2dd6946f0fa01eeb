"""A slow atomic task, and two tasks that charge a card and then write."""

import time
from pathlib import Path

from django.core.mail import EmailMessage

from django_mqlite import task
from django_mqlite.mail import EmailBackend
from tests.support.worker_app.models import Effect
from tests.support.worker_app.waiting import wait_for

VERSION = 1


@task(queue_name="jobs", atomic=True)
def call_slow_service(directory):
    Effect.objects.create(message=0, queue="slow", delivery_count=0, worker="")
    Path(directory, "writing").touch()
    time.sleep(25)


def charge(directory, customer):
    Path(directory, customer).touch()
    wait_for(Path(directory, "writing"))
    with Path(directory, "charges").open("a") as charges:
        charges.write(f"{customer}\n")


@task
def ship(): ...


@task(queue_name="jobs")
def charge_and_enqueue(directory):
    charge(directory, "Ada")
    ship.enqueue()


@task(queue_name="jobs", max_attempts=1)
def charge_and_mail(directory):
    charge(directory, "Alan")
    EmailMessage("Receipt", to=["alan@example.com"], connection=EmailBackend()).send()
