"""Tasks with an effect that must not be repeated: each appends to the file `paid`."""

import asyncio
import time
from contextlib import suppress
from pathlib import Path

from django.db import OperationalError, connection, transaction

from django_mqlite import task
from tests.support.worker_app.models import Effect
from tests.support.worker_app.tasks import ENDLESS
from tests.support.worker_app.waiting import wait_for, wait_for_condition


def pay(directory, payee):
    with Path(directory, "paid").open("a") as file:
        file.write(f"{payee}\n")


@task(max_attempts=1)
def pay_and_wait(directory, payee):
    pay(directory, payee)
    wait_for(Path(directory, "go-on"))


@task(max_attempts=1, atomic=True)
def pay_and_wait_atomically(directory, payee):
    pay_and_wait.call(directory, payee)


@task(max_attempts=1)
async def pay_and_await(directory, payee):
    pay(directory, payee)
    while not Path(directory, "go-on").exists():  # noqa: ASYNC110, ASYNC240
        await asyncio.sleep(0.01)


@task
async def pay_and_ignore_a_cancellation(directory, payee):
    with suppress(asyncio.CancelledError):
        await pay_and_await.acall(directory, payee)


@task(takes_context=True, timeout=60, max_attempts=2, backoff=0)
def pay_late(context, directory, how):
    """Outlast the timeout in the first attempt, until the worker has noticed that."""
    Effect.objects.create(message=0, delivery_count=context.attempt)
    if context.attempt == 1:
        if how == "catches a cancelled query":
            with suppress(OperationalError), transaction.atomic(), connection.cursor() as cursor:
                Path(directory, "started.1").touch()
                cursor.execute(ENDLESS[connection.vendor])
            return
        Path(directory, "started.1").touch()
        wait_for_condition(lambda: context.message.delivery.claim.is_lost)
        if how == "reads should_stop" and context.should_stop:
            return
    pay(directory, context.attempt)


@task(takes_context=True, timeout=60, max_attempts=2, backoff=0, atomic=True)
def pay_late_atomically(context, directory, how):
    pay_late.func(context, directory, how)


@task(backoff=0)
def pay_and_record(directory, number):
    pay(directory, number)
    with transaction.atomic():
        Effect.objects.filter(message=number).exists()
        time.sleep(0.005)  # so that other threads write between this read and the write
        Effect.objects.update_or_create(message=number, defaults={"delivery_count": 1})


@task
def transaction_mode():
    connection.ensure_connection()
    return connection.transaction_mode
