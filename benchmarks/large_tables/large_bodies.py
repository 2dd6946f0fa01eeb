"""How long do a sweep and a claim hold up other work, with bodies of 256 bytes and of 1 MiB?"""

import os
import statistics
from collections.abc import Callable
from functools import partial

from django.db import connection

from benchmarks.measure import Row, timed
from django_mqlite.models import Message, Queue
from django_mqlite.verbs.upkeep import sweeps
from django_mqlite.verbs.upkeep.retention import Retention
from django_mqlite.worker.upkeep.reaper import BATCH

SIZES = {"256 bytes": 256, "1 MiB": 1024 * 1024}
ROUNDS = 5

# Every time in these rows is long past.
FILL = """
    INSERT INTO mqlite_messages (queue, state, enqueued_at, visible_at, expires_at, locked_until,
                                 lock_token, finished_at, kept_until, body)
    WITH RECURSIVE n(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM n WHERE n < %(count)s)
    SELECT 'large', %(state)s, 1, 1, %(state)s = 'deferred', 1,
           iif(%(state)s = 'locked', 'token', NULL), 1, 1, %(body)s
      FROM n
"""


def run() -> list[Row]:
    Queue.objects.create_queue("large", dlq_max_age=1)
    prune_dead_letters = partial(sweeps.prune_dead_letters, retention=Retention())
    operations = {
        "release expired leases": ("locked", sweeps.release_expired_leases),
        "activate due messages": ("scheduled", sweeps.activate_due),
        "expire messages": ("deferred", sweeps.expire),
        "prune completed messages": ("completed", sweeps.prune_completed),
        "prune dead letters": ("dead_lettered", prune_dead_letters),
        f"claim(limit={BATCH})": ("active", claim),
    }
    return [row(name, *operation) for name, operation in operations.items()]


def claim(using: str, *, limit: int) -> int:
    return len(Message.objects.db_manager(using).claim("large", limit=limit))


def row(name: str, state: str, operation: Callable[..., int]) -> Row:
    cells: Row = {"name": name}
    for label, size in SIZES.items():
        rounds = [measure(state, size, operation) for _ in range(ROUNDS)]
        cells[f"{label}: messages"] = rounds[0][1]
        cells[f"{label}: ms"] = round(statistics.median(us for us, _ in rounds) / 1_000, 1)
    return cells


def measure(state: str, size: int, operation: Callable[..., int]) -> tuple[float, int]:
    """Return the microseconds and the messages of one call when a whole batch is due."""
    with connection.cursor() as cursor:
        cursor.execute("DELETE FROM mqlite_messages")
        cursor.execute(FILL, {"count": BATCH, "state": state, "body": b"x" * size})
        cursor.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchall()
    os.sync()  # keep the writes of the setup out of the measurement
    return timed(partial(operation, "default", limit=BATCH))
