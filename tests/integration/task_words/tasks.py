"""Tasks that fail in different ways."""

import asyncio
import time

from django_mqlite import Reject, task
from django_mqlite.workflows import workflow

once = task(queue_name="reports", max_attempts=1)


def open_photo(photo_id):
    raise OSError(f"photo {photo_id} is damaged")


@once
def thumbnail(photo_id):
    open_photo(photo_id)


@once
async def upload(photo_id):
    open_photo(photo_id)


@task(queue_name="reports", max_attempts=1, atomic=True)
def book(photo_id):
    open_photo(photo_id)


@workflow(queue_name="reports", max_attempts=1)
def publish(flow, photo_id):
    flow.step("open", open_photo, photo_id)


@once
def charge_card(order_id):
    raise Reject("Fraud", "the card was stolen")


@once
def return_object(number):
    return object()


@task(queue_name="reports", max_attempts=1, timeout=0.05)
async def time_out(number):
    await asyncio.Event().wait()


@task(queue_name="reports", max_attempts=1, timeout=0.05, takes_context=True)
def stop_late(context, number):
    while not context.should_stop:
        time.sleep(0.01)


@task(queue_name="reports", takes_context=True)
def run_until_stopped(context):
    while True:
        context.set_progress(0.5)
        time.sleep(0.05)


FAILING = (thumbnail, upload, book, publish, charge_card, return_object, time_out, stop_late)
