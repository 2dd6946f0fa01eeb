"""Do 100,000 sleeping runs slow down an idle worker, or the start of a task?

Half of the runs have a deadline, and half wait for an event. They are copies of two real runs.
"""

import os
import statistics
from pathlib import Path
from subprocess import Popen
from threading import Event
from typing import NamedTuple

from django.conf import settings
from django.db import connection, transaction

from benchmarks.measure import Row
from benchmarks.processes import count_workers, running_worker, wait_until
from benchmarks.workers.latency import call_to_start
from benchmarks.workers.worker import analyze
from django_mqlite.models import Message, Queue

RUNS = int(os.environ.get("MQLITE_BENCHMARK_BACKLOG", "100000"))
SECONDS = float(os.environ.get("MQLITE_BENCHMARK_SECONDS", "20"))
"""The idle time. The default includes two rounds of housekeeping."""
CALLS = 100

NUMBERS = "WITH RECURSIVE n(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM n WHERE n < %(count)s)"
BACKENDS = """
    SELECT pid FROM pg_stat_activity
     WHERE backend_type = 'client backend' AND pid <> pg_backend_pid()
"""


class Cost(NamedTuple):
    """The totals of a worker. `server` is for its connections to PostgreSQL."""

    worker_seconds: float
    server_seconds: float
    statements: int


def run() -> list[Row]:
    for queue in ("default", "noop"):
        Queue.objects.create_queue(queue)
    empty = measure("no runs")
    fill()
    rows = [empty, measure(f"{RUNS:,} sleeping runs")]
    check_copies()
    return rows


def measure(name: str) -> Row:
    analyze()
    os.sync()  # keep the writes of the setup out of the measurement
    with running_worker(quiet=False, module="benchmarks.workflows.counting_worker") as worker:
        wait_until(count_workers, worker)
        Event().wait(1.0)
        before = cost(worker)
        Event().wait(SECONDS)
        rate = Cost(*((new - old) / SECONDS for old, new in zip(before, cost(worker), strict=True)))
        starts = [call_to_start(worker) for _ in range(CALLS)]
    server = {"server's CPU %": round(rate.server_seconds * 100, 2)}
    return {
        "name": name,
        "CPU %": round(rate.worker_seconds * 100, 2),
        **(server if connection.vendor == "postgresql" else {}),
        "statements/s": round(rate.statements, 1),
        "call to start, ms": round(statistics.median(starts), 1),
    }


def cost(worker: Popen[str]) -> Cost:
    backends = []
    if connection.vendor == "postgresql":
        with connection.cursor() as cursor:
            backends = [pid for (pid,) in cursor.execute(BACKENDS).fetchall()]
    statements = (settings.DIRECTORY / "statements").stat().st_size
    return Cost(cpu_seconds(worker.pid), sum(map(cpu_seconds, backends)), statements)


def cpu_seconds(pid: int) -> float:
    """Return the processor time of a process on Linux. psutil would round it to 10 ms."""
    threads = Path(f"/proc/{pid}/task").glob("*/schedstat")
    return sum(int(path.read_text().split()[0]) for path in threads) / 1e9


def fill() -> None:
    """Run both workflows until they wait, and copy them by SQL, which is much faster."""
    from benchmarks.workflows.tasks import sleeps, waits  # noqa: PLC0415 - they need the app

    sleeps.enqueue()
    waits.enqueue()
    waiting = Message.objects.filter(state__in=("scheduled", "deferred"))
    with running_worker() as worker:
        wait_until(lambda: waiting.count() == 2, worker)
    with transaction.atomic():
        for id in list(waiting.values_list("pk", flat=True)):
            copy_run(id, RUNS // 2 - 1)


def copy_run(id: int, count: int) -> None:
    """Copy the message and its step. Deadlines are one millisecond apart."""
    values = {"id": id, "count": count, "last": Message.objects.latest("pk").pk}
    own = {"message_id": "message_id || '-' || n", "visible_at": "visible_at + n"}
    message = {
        name: own.get(name, name) for name in columns("mqlite_messages", "id", "error_class")
    }
    step = columns("mqlite_steps", "run", "id")
    with connection.cursor() as cursor:
        cursor.execute(
            f"INSERT INTO mqlite_messages ({', '.join(message)}) {NUMBERS}"
            f" SELECT {', '.join(message.values())} FROM mqlite_messages, n WHERE id = %(id)s",
            values,
        )
        cursor.execute(
            f"INSERT INTO mqlite_steps (run, {', '.join(step)})"
            f" SELECT m.id, {', '.join(f's.{name}' for name in step)}"
            " FROM mqlite_steps AS s, mqlite_messages AS m"
            " WHERE s.run = %(id)s AND m.id > %(last)s",
            values,
        )


def columns(table: str, *generated: str) -> list[str]:
    with connection.cursor() as cursor:
        cursor.execute(f"SELECT * FROM {table} LIMIT 0")
        return [column[0] for column in cursor.description if column[0] not in generated]


def check_copies() -> None:
    """Raise RuntimeError unless all runs still wait, and an event resumes the last copy."""
    from benchmarks.workflows.tasks import waits  # noqa: PLC0415 - see fill()
    from django_mqlite.workflows import send  # noqa: PLC0415

    counts = [Message.objects.filter(state=state).count() for state in ("scheduled", "deferred")]
    result = waits.get_result(Message.objects.filter(state="deferred").latest("pk").message_id)
    with running_worker():
        send(result, "event", 42)
        value = result.wait(timeout=30).return_value
    if (counts, value) != ([RUNS // 2] * 2, 42):
        raise RuntimeError(f"{counts} runs were waiting, and the last one returned {value}")
