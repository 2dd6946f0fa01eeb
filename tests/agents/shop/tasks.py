import ctypes
import os

from celery import shared_task
from django.db import connection, transaction

from django_mqlite import task
from tests.support.waiting import HOUR

from .models import Effect

ENDLESS = {
    "postgresql": f"SELECT pg_sleep({HOUR})",
    "sqlite": "WITH r(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM r) SELECT max(n) FROM r",
}


def record(label):
    Effect.objects.create(label=label, pid=os.getpid())
    return label


@task
def plain():
    return record("plain")


@task(atomic=True, takes_context=True, backoff=0)
def atomic(context):
    record(f"atomic {context.attempt}")
    if context.attempt == 1:
        raise ConnectionError("roll back")
    return "atomic"


@task
async def coroutine():
    await Effect.objects.acreate(label="async", pid=os.getpid())
    return "async"


@task(max_attempts=2, backoff=0)
def failing():
    record("failing")
    raise LookupError("out of stock")


@task(timeout=2, max_attempts=1)
def slow_query():
    try:
        with connection.cursor() as cursor:
            cursor.execute(ENDLESS[connection.vendor])
    finally:
        record("cancelled")


@shared_task
def in_celery(label):
    return record(label)


@shared_task(bind=True)
def report_states(self):
    """Keep a connection of the package open, which must not hide the query that follows."""
    with transaction.atomic():
        for step in range(3):
            self.update_state(state="PROGRESS", meta=step)
        return record("states")


@shared_task
def crash():
    record("crash")
    os._exit(3)


@shared_task(time_limit=1)
def hold_the_gil():
    record("hard limit")
    ctypes.PyDLL(None).sleep(HOUR)
