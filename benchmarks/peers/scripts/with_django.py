"""The contenders that are Django apps. Each runs in a project without the others."""

import os
from contextlib import closing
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
    tuning = ""
    """More arguments for the command, unless the level is "default"."""
    tables = ()
    """The tables that store a ready job. The first has every job."""
    unfinished = ""
    """The condition for an unfinished job in the first table."""

    def __init__(self, concurrency):
        os.environ.update(
            DJANGO_SETTINGS_MODULE="peer_app.settings",
            PEER_APP=self.app,
            PEER_BACKEND=self.backend,
            PEER_CONCURRENCY=str(concurrency),
        )
        django.setup()
        call_command("migrate", run_syncdb=True, verbosity=0)
        tuning = self.tuning if settings.TUNED else ""
        self.worker = f"django {self.command.format(concurrency)} {tuning}"
        tasks = import_module("peer_app.tasks")
        self.noop, self.keyed, self.real = tasks.noop, tasks.keyed, tasks.real

    def send(self, task, **arguments):
        task.enqueue(**arguments)

    def enqueue(self, count):
        for _ in range(count):
            self.send(self.noop, body=BODY)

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


class Prefetch(Tasks):
    command = f"{Tasks.command} --prefetch=64"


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

    def send(self, task, **arguments):
        task.defer(**arguments)

    def fill_key(self, key, count):
        self.keyed.configure(lock=key).batch_defer(*[{"key": key}] * count)

    def enqueue_blocked(self):
        self.noop.configure(lock="group", schedule_in={"days": 1}).defer(body=BODY)
        self.noop.configure(lock="group").defer(body=BODY)


class Ox(Project):
    app = "django_ox"
    backend = "django_ox.backend.OxBackend"
    command = "ox_worker --concurrency={}"
    tuning = "--interval=0.01"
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


class SteadyQueue(Project):
    app = "steady_queue"
    backend = "steady_queue.backend.SteadyQueueBackend"
    command = "steady_queue"
    tables = ("steady_queue_job",)
    unfinished = "finished_at IS NULL"


class TasksDb(Project):
    """Its worker has no threads, so several run. They start together, without the random delay."""

    app = "django_tasks_db"
    backend = "django_tasks_db.DatabaseBackend"
    command = "db_worker --no-startup-delay"
    tuning = "--interval=0"
    tables = ("django_tasks_database_dbtaskresult",)
    unfinished = "status <> 'SUCCESSFUL'"

    def __init__(self, concurrency):
        super().__init__(concurrency)
        self.processes = concurrency


class Q2(Project):
    app = "django_q"
    command = "qcluster"
    tables = ("django_q_ormq",)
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

    def __init__(self, concurrency):
        from redis import Redis

        super().__init__(concurrency)
        self.worker = f"celery --app=peer_app.celery worker --concurrency={concurrency}"
        self.redis = Redis.from_url(settings.CELERY_BROKER_URL)
        self.redis.flushall()

    def send(self, task, **arguments):
        task.delay(**arguments)

    def count_unfinished(self):
        return self.redis.llen("celery") + self.redis.hlen("unacked")

    def durability(self):
        return f"{super().durability()}; queue: not synced"
