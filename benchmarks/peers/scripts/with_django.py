"""The contenders that are Django apps. Each runs in a project without the others."""

import json
import os
from contextlib import closing
from importlib import import_module
from types import MappingProxyType

import django
from django.conf import settings
from django.core.management import call_command
from django.db import connection, transaction
from starts import BODY

CONCURRENCY = 8


def sqlite_durability(cursor):
    version = cursor.execute("SELECT sqlite_version()").fetchone()[0]
    journal_mode = cursor.execute("PRAGMA journal_mode").fetchone()[0]
    level = ("OFF", "NORMAL", "FULL", "EXTRA")[cursor.execute("PRAGMA synchronous").fetchone()[0]]
    return f"SQLite {version}, {journal_mode.upper()}, {level}"


class Project:
    """A project with the contender's app and `peer_app`."""

    app = ""
    backend = "django.tasks.backends.dummy.DummyBackend"
    command = ""
    """The worker's management command, with a placeholder for the concurrency."""
    table = ""
    """The table that has every job."""
    unfinished = ""
    """The condition for an unfinished job in that table."""
    database_settings = MappingProxyType({})
    """Further keys of the site's database."""

    def __init__(self):
        os.environ.setdefault("DJANGO_SETTINGS_MODULE", "peer_app.settings")
        os.environ.update(
            PEER_DATABASE_SETTINGS=json.dumps(dict(self.database_settings)),
            PEER_APP=self.app,
            PEER_BACKEND=self.backend,
            PEER_CONCURRENCY=str(CONCURRENCY),
        )
        django.setup()
        call_command("migrate", run_syncdb=True, verbosity=0)
        self.worker = f"django {self.command.format(CONCURRENCY)}"
        tasks = import_module("peer_app.tasks")
        self.noop, self.real = tasks.noop, tasks.real

    def send(self, task, **arguments):
        task.enqueue(**arguments)

    def fill_real(self, count):
        from peer_app.models import Customer

        with transaction.atomic():
            customer = Customer.objects.create(name="Ada")
            for number in range(count):
                self.send(self.real, customer_id=customer.pk, number=number)

    def written_numbers(self):
        from peer_app.models import Order

        return list(Order.objects.values_list("number", flat=True))

    def durability(self):
        """Describe how a connection commits, and close it, as the end of a request would."""
        with closing(connection), connection.cursor() as cursor:
            if connection.vendor == "sqlite":
                return sqlite_durability(cursor)
            return "synchronous_commit=" + cursor.execute("SHOW synchronous_commit").fetchone()[0]

    def fill(self, count):
        with transaction.atomic():
            for _ in range(count):
                self.send(self.noop, body=BODY)

    def count_unfinished(self):
        with connection.cursor() as cursor:
            cursor.execute(f"SELECT count(*) FROM {self.table} WHERE {self.unfinished}")
            return cursor.fetchone()[0]


class NoQueue(Project):
    """The project before it has a queue."""


class Loop(Project):
    """The real task without a queue: see `peer_app/loop.py`."""

    def fill_real(self, count):
        from peer_app.models import Customer

        self.worker = f"peer_app.loop {Customer.objects.create(name='Ada').pk} {count}"

    def count_unfinished(self):
        return 0


class Tasks(Project):
    app = "django_mqlite"
    backend = "django_mqlite.task_backend.MqliteBackend"
    command = "runworker --queues=default --threads={}"
    table = "mqlite_messages"
    unfinished = "state <> 'completed'"

    def fill(self, count):
        from django_mqlite.task_backend import Draft

        self.noop.enqueue_many([Draft(BODY)] * count)


class Pooled(Tasks):
    database_settings = MappingProxyType({"OPTIONS": {"pool": {"min_size": 1, "max_size": 8}}})


class Prefetch(Tasks):
    command = f"{Tasks.command} --prefetch=64"


class Pinned(Tasks):
    launcher = ("taskset", "--cpu-list", "0")


class OneThread(Tasks):
    command = Tasks.command.format(1)


class OneThreadPrefetch(Tasks):
    command = Prefetch.command.format(1)


class Procrastinate(Project):
    app = "procrastinate.contrib.django"
    command = "procrastinate worker --concurrency={}"
    table = "procrastinate_jobs"
    unfinished = "status <> 'succeeded'"

    def send(self, task, **arguments):
        task.defer(**arguments)


class Ox(Project):
    app = "django_ox"
    backend = "django_ox.backend.OxBackend"
    command = "ox_worker --concurrency={}"
    table = "django_ox_oxtask"
    unfinished = "status <> 'SUCCESSFUL'"


class DjQueue(Project):
    app = "dj_queue"
    backend = "dj_queue.backend.DjQueueBackend"
    command = "dj_queue"
    table = "dj_queue_jobs"
    unfinished = "finished_at IS NULL"


class SteadyQueue(Project):
    app = "steady_queue"
    backend = "steady_queue.backend.SteadyQueueBackend"
    command = "steady_queue"
    table = "steady_queue_job"
    unfinished = "finished_at IS NULL"


class TasksDb(Project):
    """Its worker has no threads, so several run. They start together, without the random delay."""

    app = "django_tasks_db"
    backend = "django_tasks_db.DatabaseBackend"
    command = "db_worker --no-startup-delay"
    processes = CONCURRENCY
    table = "django_tasks_database_dbtaskresult"
    unfinished = "status <> 'SUCCESSFUL'"


class Q2(Project):
    app = "django_q"
    command = "qcluster"
    table = "django_q_ormq"
    unfinished = "true"

    def send(self, task, **arguments):
        from django_q.tasks import async_task

        async_task(f"peer_app.tasks.{task.__name__}", **arguments)


class Huey(Project):
    """SqliteHuey, in a file of its own. It deletes a task before it runs it."""

    app = "huey.contrib.djhuey"
    command = "run_huey --workers={}"

    def send(self, task, **arguments):
        task(**arguments)

    def fill(self, count):
        super().fill(count)
        self.worker += " --quiet"  # two lines of log would be much of the cost of a no-op task

    def count_unfinished(self):
        return self.real.huey.pending_count()

    def durability(self):
        return f"{super().durability()}; queue: {sqlite_durability(self.real.huey.storage.conn)}"


class Celery(Project):
    """Celery on Redis with its defaults: prefork, early acknowledgments, and no results."""

    app = "celery"

    def __init__(self):
        from redis import Redis

        super().__init__()
        self.worker = f"celery --app=peer_app.celery worker --concurrency={CONCURRENCY}"
        self.redis = Redis.from_url(settings.CELERY_BROKER_URL)
        self.redis.flushall()

    def send(self, task, **arguments):
        task.delay(**arguments)

    def count_unfinished(self):
        return self.redis.llen("celery") + self.redis.hlen("unacked")

    def durability(self):
        return f"{super().durability()}; queue: not synced"
