"""The tasks. Each call has a number, under which it records its start in shared memory."""

import mmap
import os
import time

from celery import shared_task
from celery.signals import task_postrun
from django.db import connection

MAX_CALLS = 10_000


def shared_numbers(name):
    with open(os.path.join(os.environ["PEER_DIRECTORY"], name), "a+b") as file:
        file.truncate(MAX_CALLS * 8)
        return memoryview(mmap.mmap(file.fileno(), 0)).cast("d")


runs, started_at, postruns = map(shared_numbers, ("runs", "times", "postruns"))


def record_start(number):
    started_at[number] = time.monotonic()
    runs[number] += 1


def record_postrun(args, **_):
    postruns[args[0]] += 1


if "PEER_RECEIVER" in os.environ:
    task_postrun.connect(record_postrun)


@shared_task
def add_one(number):
    record_start(number)
    return number + 1


@shared_task
def place_order(number):
    """Read a row and write one. The start is recorded after the commit."""
    from peer_app.models import Customer, Order

    Order.objects.create(customer=Customer.objects.get(pk=1), number=number)
    record_start(number)
    return number + 1


@shared_task
def total(values, number):
    record_start(number)
    return sum(values)


@shared_task(ignore_result=True)
def occupy_child(number, gate, query):
    if query:
        with connection.cursor() as cursor:
            cursor.execute("SELECT 1")
    record_start(number)
    while not runs[gate]:
        time.sleep(0.01)
