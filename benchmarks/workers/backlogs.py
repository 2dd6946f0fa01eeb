"""Backlogs of the queue "noop" on PostgreSQL, and the rate at which running workers drain them."""

import time
from collections.abc import Callable
from typing import Any

from django.db import connection

from benchmarks.handlers import nothing
from django_mqlite.models import Message
from django_mqlite.task_backend import Draft

LAST_ID = "SELECT pg_sequence_last_value(pg_get_serial_sequence('mqlite_messages', 'id'))"

# The concatenation keeps the planner away from the indexes of the states and their dead entries.
UNFINISHED = """
    FROM mqlite_messages WHERE id BETWEEN %(first)s AND %(last)s AND state || '' <> 'completed'
"""
FIRST = "ORDER BY id LIMIT 1"


def enqueue_messages(count: int, *, sleep_ms: int = 0) -> None:
    subject = str(sleep_ms) if sleep_ms else None
    Message.objects.enqueue_many("noop", [b"x" * 256] * count, subject=subject)


def enqueue_tasks(count: int) -> None:
    nothing.using(queue_name="noop").enqueue_many([Draft()] * count)


def drain_rate(enqueue: Callable[[int], None], backlog: int, *, max_seconds: float) -> float:
    """Enqueue a backlog, and return how many of its messages are finished per second.

    Messages that still wait after `max_seconds` are deleted.
    """
    enqueue(backlog)
    started = time.monotonic()
    last = execute(LAST_ID)
    oldest = last - backlog + 1  # the last one may finish first beside an old transaction
    while oldest is not None and time.monotonic() < started + max_seconds:
        time.sleep(0.02)
        oldest = execute(f"SELECT (SELECT id {UNFINISHED} {FIRST})", first=oldest, last=last)
    seconds = time.monotonic() - started
    ids = {"first": last - backlog + 1, "last": last}
    left = execute(f"SELECT count(*) {UNFINISHED}", **ids)
    execute(f"DELETE {UNFINISHED} AND lock_token IS NULL", **ids)
    return (backlog - left) / seconds


def execute(sql: str, **values: int | str) -> Any:
    """Run the statement, and return its first value if it has one."""
    with connection.cursor() as cursor:
        cursor.execute(sql, values or None)
        return cursor.fetchone()[0] if cursor.description else None
