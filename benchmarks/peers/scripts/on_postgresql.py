"""Measure one package on PostgreSQL, with eight threads; print its figures as JSON."""

import json
import random
import statistics
import subprocess
import sys
import time
from contextlib import contextmanager

from django_drain import end, jobs, set_up, wait_until

# The app, the tasks backend, the worker's command, and the tables of a job that is ready.
PACKAGES = {
    "django-mqlite": (
        "django_mqlite",
        "django_mqlite.task_backend.MqliteBackend",
        "runworker --threads=8",
        ["mqlite_messages"],
    ),
    "procrastinate": (
        "procrastinate.contrib.django",
        "django.tasks.backends.dummy.DummyBackend",
        "procrastinate worker --concurrency=8",
        ["procrastinate_jobs"],
    ),
    "django-ox": (
        "django_ox",
        "django_ox.backend.OxBackend",
        "ox_worker --concurrency=8 --interval=0.01",
        ["django_ox_oxtask"],
    ),
    "dj-queue": (
        "dj_queue",
        "dj_queue.backend.DjQueueBackend",
        "dj_queue",
        ["dj_queue_jobs", "dj_queue_ready_executions"],
    ),
}
BODY = "x" * 256
SECONDS = 3.0

package, measurement = sys.argv[4:]
app, backend, command, tables = PACKAGES[package]
set_up(app, backend)

from datetime import timedelta

from django.db import connection
from django_jobs import noop


def enqueue():
    return noop.defer(body=BODY) if package == "procrastinate" else noop.enqueue(BODY)


def copy_newest_job(count):
    """Copy the job by SQL, because enqueueing so many would take an hour."""
    with connection.cursor() as cursor:
        cursor.execute("SET session_replication_role = replica")  # without triggers
        for table in tables:
            cursor.execute(
                "SELECT quote_ident(column_name), data_type FROM information_schema.columns"
                " WHERE table_name = %s AND is_generated = 'NEVER'"
                " AND (column_name <> 'id' OR data_type = 'uuid')",
                [table],
            )
            new_id = "lpad(to_hex(n), 32, '0')::uuid"
            values = {name: new_id if kind == "uuid" else name for name, kind in cursor.fetchall()}
            cursor.execute(
                f"INSERT INTO {table} ({', '.join(values)}) SELECT {', '.join(values.values())}"
                f" FROM (SELECT * FROM {table} ORDER BY id DESC LIMIT 1) AS job,"
                f" generate_series(1, {count}) AS n"
            )
        cursor.execute("RESET session_replication_role")


@contextmanager
def worker():
    with connection.cursor() as cursor:
        cursor.execute("VACUUM ANALYZE")
        cursor.execute("CHECKPOINT")
    process = subprocess.Popen(
        [sys.executable, "-m", "django", *command.split()],
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
    )
    try:
        yield
    finally:
        end(process)


def rate(count):
    """Return the jobs per second, from the first job until the last or for SECONDS."""
    first = ran = wait_until(1)
    started = time.perf_counter()
    while ran < count and time.perf_counter() - started < SECONDS:
        ran = wait_until(ran + 1)
    return (ran - first) / (time.perf_counter() - started)


def latency(number):
    time.sleep(random.uniform(0.03, 0.05))
    started = time.perf_counter()
    enqueue()
    wait_until(number, interval=0.0002)
    return (time.perf_counter() - started) * 1_000


def basics():
    started = time.perf_counter()
    for _ in range(jobs):
        enqueue()
    figures = {"enqueues/s": jobs / (time.perf_counter() - started)}
    with worker():
        figures["jobs/s"] = rate(jobs)
        wait_until(jobs)
        figures["call to start, ms"] = statistics.median(latency(jobs + n) for n in range(1, 31))
    return figures


def backlog():
    enqueue()
    copy_newest_job(1_000_000)
    with worker():
        return {"jobs/s of 1,000,000": rate(1_000_000)}


def blocked():
    """Run jobs behind 50,000 of a group whose first job is not due."""
    if package == "procrastinate":
        noop.configure(lock="group", schedule_in={"days": 1}).defer(body=BODY)
        noop.configure(lock="group").defer(body=BODY)
    elif package == "django-mqlite":
        noop.using(group_id="group", run_after=timedelta(days=1)).enqueue(BODY)
        noop.using(group_id="group").enqueue(BODY)
    else:
        return {}
    copy_newest_job(50_000)
    enqueue()
    copy_newest_job(5_000)
    with worker():
        return {"jobs/s behind 50,000 blocked": rate(5_000)}


print(json.dumps({"basics": basics, "backlog": backlog, "blocked": blocked}[measurement]()))
