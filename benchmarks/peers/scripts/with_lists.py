"""The contenders that pass lists to the real task of `list_app`."""

import json
import os

import with_django
from django.conf import settings
from starts import DIRECTORY

CUSTOMERS = 1_000
"""Enough customers for each item of a list to read a row of its own."""


class Lists(with_django.Project):
    """A project that also has `list_app`. A subclass has `send_items(items)`."""

    def __init__(self):
        os.environ["PEER_LISTS"] = "1"
        super().__init__()

    @property
    def task(self):
        from list_app.tasks import real

        return real

    def fill_real(self, count):
        from peer_app.models import Customer

        customers = Customer.objects.bulk_create(Customer(name="Ada") for _ in range(CUSTOMERS))
        self.backlog = count
        self.send_items([[customers[number % CUSTOMERS].pk, number] for number in range(count)])


class Loop(Lists):
    """The real task without a queue: see `list_app/loop.py`."""

    def send_items(self, items):
        (DIRECTORY / "items.json").write_text(json.dumps(items), encoding="utf-8")
        self.worker = "list_app.loop"

    def count_unfinished(self):
        return 0


class Tasks(Lists, with_django.Tasks):
    command = "runworker"

    def send_items(self, items):
        from django_mqlite.task_backend import Draft

        self.task.enqueue_many([Draft(item) for item in items])

    def count_unfinished(self):
        """Return the number of items without a stored result."""
        from django_mqlite.models import Message

        return self.backlog - Message.objects.filter(state="completed").count()


class BatchesWithoutResults(Lists, with_django.Celery):
    """celery-batches, which stores no results unless the task does."""

    def send_items(self, items):
        for item in items:
            self.task.delay(item)


class Batches(BatchesWithoutResults):
    """The task stores each result in Redis, as the documentation of celery-batches shows."""

    def __init__(self):
        os.environ["PEER_RESULTS"] = "1"
        super().__init__()

    def count_unfinished(self):
        return super().count_unfinished() + self.backlog - self.task.backend.client.dbsize()


class Vtasks(Lists):
    """django-vtasks deletes the rows of a list after it has run. It cannot store results."""

    app = "django_vtasks"
    backend = "django_vtasks.backends.db.DatabaseTaskBackend"
    command = "runworker --concurrency={}"
    table = "db_queuedtask"
    unfinished = "true"

    def send_items(self, items):
        from django.tasks import default_task_backend

        default_task_backend.enqueue_many([(self.task, (item,), {}) for item in items])


class VtasksOnRedis(Vtasks):
    """The backend for Valkey deletes a list before it runs, so a crash loses the list."""

    backend = "django_vtasks.backends.valkey.ValkeyTaskBackend"

    def __init__(self):
        from redis import Redis

        super().__init__()
        self.redis = Redis.from_url(settings.REDIS_URL)
        self.redis.flushall()

    def count_unfinished(self):
        return self.redis.llen("{vt}:q:default")

    def durability(self):
        return f"{super().durability()}; queue: not synced"
