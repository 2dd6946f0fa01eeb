"""The contenders that are Django apps. Each runs in a project without the others."""

import os
from datetime import timedelta
from importlib import import_module

import django
from django.conf import settings
from django.core.management import call_command
from django.db import connection, transaction
from starts import BODY

COLUMNS = """
    SELECT quote_ident(column_name), data_type FROM information_schema.columns
     WHERE table_name = %s AND is_generated = 'NEVER'
       AND (column_name <> 'id' OR data_type = 'uuid')
"""


class Project:
    """A project with the contender's app and `peer_app`."""

    app = ""
    backend = "django.tasks.backends.dummy.DummyBackend"
    command = ""
    """The worker's management command, with a placeholder for the concurrency."""
    tables = ()
    """The tables that store a ready job. The first has every job."""
    unfinished = ""
    """The condition for an unfinished job in the first table."""

    def __init__(self, concurrency):
        self.worker = f"django {self.command.format(concurrency)}"
        os.environ.update(
            DJANGO_SETTINGS_MODULE="peer_app.settings",
            PEER_APP=self.app,
            PEER_BACKEND=self.backend,
            PEER_CONCURRENCY=str(concurrency),
        )
        django.setup()
        call_command("migrate", run_syncdb=True, verbosity=0)
        tasks = import_module("peer_app.tasks")
        self.noop, self.keyed = tasks.noop, tasks.keyed

    def enqueue(self, count):
        for _ in range(count):
            self.noop.enqueue(BODY)

    def fill(self, count):
        with transaction.atomic():
            self.enqueue(count)

    def count_unfinished(self):
        with connection.cursor() as cursor:
            cursor.execute(f"SELECT count(*) FROM {self.tables[0]} WHERE {self.unfinished}")
            return cursor.fetchone()[0]

    def copy_newest_job(self, count):
        """Copy the job by SQL, because enqueueing so many would take an hour."""
        new_id = "lpad(to_hex(n), 32, '0')::uuid"
        with connection.cursor() as cursor:
            cursor.execute("SET session_replication_role = replica")  # without triggers
            for table in self.tables:
                columns = cursor.execute(COLUMNS, [table]).fetchall()
                values = {name: new_id if kind == "uuid" else name for name, kind in columns}
                cursor.execute(
                    f"INSERT INTO {table} ({', '.join(values)}) SELECT {', '.join(values.values())}"
                    f" FROM (SELECT * FROM {table} ORDER BY id DESC LIMIT 1) AS job,"
                    f" generate_series(1, {count}) AS n"
                )
            cursor.execute("RESET session_replication_role")


class Create(Project):
    """`Model.objects.create()`, to compare an enqueue with."""

    def enqueue(self, count):
        from peer_app.models import Note

        for _ in range(count):
            Note.objects.create(text=BODY)


class Tasks(Project):
    app = "django_mqlite"
    backend = "django_mqlite.task_backend.MqliteBackend"
    command = "runworker --queues=default --threads={}"
    tables = ("mqlite_messages",)
    unfinished = "state <> 'completed'"

    def fill(self, count):
        from django_mqlite.task_backend import Draft

        self.noop.enqueue_many([Draft(BODY)] * count)

    def fill_key(self, key, count):
        from django_mqlite.task_backend import Draft

        self.keyed.enqueue_many([Draft(key)] * count)

    def enqueue_blocked(self):
        """Enqueue a job that is not due, and one of the same group that waits for it."""
        self.noop.using(group_id="group", run_after=timedelta(days=1)).enqueue(BODY)
        self.noop.using(group_id="group").enqueue(BODY)


class Messages(Tasks):
    command = "runworker --queues=noop --threads={}"

    def __init__(self, concurrency):
        super().__init__(concurrency)
        self.messages = import_module("django_mqlite.models").Message.objects

    def enqueue(self, count):
        for _ in range(count):
            self.messages.enqueue("noop", BODY.encode())

    def fill(self, count):
        self.messages.enqueue_many("noop", [BODY.encode()] * count)


class Procrastinate(Project):
    app = "procrastinate.contrib.django"
    command = "procrastinate worker --concurrency={}"
    tables = ("procrastinate_jobs",)
    unfinished = "status <> 'succeeded'"

    def __init__(self, concurrency):
        super().__init__(concurrency)
        if settings.LIMIT:  # the end of a lock wakes no worker, and the default is 5 s
            self.worker += " --fetch-job-polling-interval=0.01"

    def enqueue(self, count):
        for _ in range(count):
            self.noop.defer(body=BODY)

    def fill_key(self, key, count):
        self.keyed.configure(lock=key).batch_defer(*[{"key": key}] * count)

    def enqueue_blocked(self):
        self.noop.configure(lock="group", schedule_in={"days": 1}).defer(body=BODY)
        self.noop.configure(lock="group").defer(body=BODY)


class Ox(Project):
    app = "django_ox"
    backend = "django_ox.backend.OxBackend"
    command = "ox_worker --concurrency={} --interval=0.01"
    tables = ("django_ox_oxtask",)
    unfinished = "status <> 'SUCCESSFUL'"


class DjQueue(Project):
    app = "dj_queue"
    backend = "dj_queue.backend.DjQueueBackend"
    command = "dj_queue"
    tables = ("dj_queue_jobs", "dj_queue_ready_executions")
    unfinished = "finished_at IS NULL"

    def fill_key(self, key, count):
        self.keyed.get_backend().enqueue_all([(self.keyed, (key,), {})] * count)
