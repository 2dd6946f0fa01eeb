"""A process that evaluates the tests' expressions, and the functions that those call."""

import asyncio
import json
import multiprocessing
import sys
import traceback
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from importlib import import_module

import django
from asgiref.sync import async_to_sync
from celery import chord
from celery.contrib.testing.worker import start_worker
from django.apps import apps
from django.db import DatabaseError, connection, transaction

from tests.support.waiting import PATIENCE, wait_until

from . import tasks
from .celery import app
from .events import record
from .guard import watched  # noqa: F401 - for the expressions


def outcome(task_id):
    result = app.AsyncResult(task_id)
    wait_until(result.ready, "the result")
    return [result.state, result.result if result.successful() else type(result.result).__name__]


def inspect(*nodes):
    return app.control.inspect(list(nodes), timeout=PATIENCE)


def is_refused(function, *arguments, **options):
    with suppress(Exception):
        function(*arguments, **options)
        return False
    return True


def create_tenant(name):
    tenant = apps.get_model("customers.Customer").objects.create(schema_name=name)
    tenant.domains.create(domain=f"{name}.localhost")


def queue_lengths(queue):
    with app.connection_or_acquire() as broker, broker.SimpleQueue(queue) as simple:
        channel = broker.default_channel
        return {
            "passive": channel.queue_declare(queue=queue, passive=True).message_count,
            "declare": channel.queue_declare(queue, durable=True, auto_delete=False)[1],
            "bound": app.amqp.queues[queue](channel).queue_declare(passive=True).message_count,
            "qsize": simple.qsize(),
            "llen": channel.client.llen(queue),
        }


def redis_client():
    return app.broker_connection().channel().client


def receive_events():
    with app.connection() as broker, suppress(TimeoutError):
        app.events.Receiver(broker).capture(limit=1, timeout=1, wakeup=False)


def large_chord():
    return chord(tasks.repeat.s("x", 11_000) for _ in range(100))(tasks.total_length.s()).id


def call_second_app():
    return import_module("proj.second").name_apps.delay().get(timeout=PATIENCE)


def add_with_embedded_worker(**options):
    import_module("celery.contrib.testing.tasks")
    with start_worker(app, shutdown_timeout=PATIENCE, **options):
        return tasks.add.delay(1, 2).get(timeout=PATIENCE)


async def delay(task, key):
    task.delay(key)


def in_event_loop(task, key):
    asyncio.run(delay(task, key))


def in_async_to_sync(task, key):
    async_to_sync(delay)(task, key)


def in_thread(task, key):
    with ThreadPoolExecutor() as pool:
        pool.submit(task.delay, key).result()


def in_forked_child(task, key):
    tasks.add.delay(0, 0)  # the child inherits this connection to the broker
    child = multiprocessing.get_context("fork").Process(target=task.delay, args=[key])
    child.start()
    child.join()


def in_rolled_back_savepoint(task, key):
    with transaction.atomic():
        in_rolled_back_transaction(task, key)


@transaction.atomic
def in_rolled_back_transaction(task, key):
    task.delay(key)
    transaction.set_rollback(True)


@transaction.atomic
def in_broken_transaction(task, key):
    try:
        apps.get_model("contenttypes.ContentType").objects.create(model=None)
    except DatabaseError:
        task.delay(key)


@transaction.atomic
def on_commit(task, key):
    task.delay_on_commit(key)


def after_lost_connection(task, key):
    connection.ensure_connection()
    if connection.vendor == "postgresql":
        with connection.copy().temporary_connection() as cursor:
            pid = connection.connection.info.backend_pid
            cursor.execute("SELECT pg_terminate_backend(%s, 60000)", [pid])
    task.delay(key)
    connection.close()


if __name__ == "__main__":
    django.setup()
    for line in sys.stdin:
        reply, expression = json.loads(line)
        try:
            record(reply, value=eval(expression))
        except Exception:  # noqa: BLE001 - the test fails with it
            record(reply, error=traceback.format_exc())
            connection.close()
