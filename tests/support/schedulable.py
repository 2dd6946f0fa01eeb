"""A task module for the tests of schedules created at run time, and shortcuts for these tests."""

import json
from dataclasses import asdict

from django.db import connection
from django.tasks import task

from django_mqlite.models import Message, MetaEntry
from django_mqlite.schedules.dispatcher import Dispatcher
from django_mqlite.task_backend import task_options
from django_mqlite.timing import now_ms
from django_mqlite.types import ScheduleRecord

SETTINGS = {"TASK_MODULES": [__name__]}
REPORT, INTERNAL = f"{__name__}.report", f"{__name__}.internal"


@task(queue_name="jobs")
@task_options(schedulable=True)
def report(customer, *, token=""):
    return customer


@task(queue_name="jobs")
def internal(): ...


def dispatch() -> None:
    """Dispatch what is due, as a process that has just started."""
    Dispatcher.of_project("default").dispatch_all()


def ticks() -> list[str]:
    """Return the schedule and the minute and second of each message, such as "s@01:00"."""
    properties = Message.objects.order_by("pk").values_list("properties", flat=True)
    return [f"{p['schedule']}@{p['scheduled_for'][14:19]}" for p in properties]


def runtime_keys() -> list[str]:
    rows = MetaEntry.objects.filter(key__startswith="runtime-")
    return list(rows.order_by("key").values_list("key", flat=True))


def overwrite(key: str, value: str) -> None:
    """Write a row of mqlite_meta as another program would."""
    with connection.cursor() as cursor:
        cursor.execute("DELETE FROM mqlite_meta WHERE key = %s", [key])
        cursor.execute("INSERT INTO mqlite_meta VALUES (%s, %s, 0)", [key, value])


FILL = """
    WITH RECURSIVE numbers (n) AS (SELECT %s UNION ALL SELECT n + 1 FROM numbers WHERE n < %s)
    INSERT INTO mqlite_meta (key, value, updated_at) SELECT %s || n, %s, 0 FROM numbers
"""


def fill(count: int, *, first: int = 10_000) -> None:
    """Store schedules that tick each hour, named s10000 and so on, faster than the manager does."""
    due = now_ms() // 3_600_000 * 3_600_000 + 3_600_000
    record = asdict(ScheduleRecord(definition="every 3600 s", position=now_ms()))
    entry = json.dumps({"options": {"every": 3_600, "queue": "jobs"}, "record": record, "due": due})
    with connection.cursor() as cursor:
        for prefix, value in (("runtime-schedule:s", entry), (f"runtime-due:{due:015d}:s", "")):
            cursor.execute(FILL, [first, first + count - 1, prefix, value])
