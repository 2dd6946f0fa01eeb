"""Does a claim get slower with 100,000 keys that have own limits, or a million paused calls?

Each row is a pair of queues, which alternate. A sample is a claim of one message and its
completion, and a new message replaces each claimed one. Commits do not wait for the disk, whose
time would hide a difference.

The last rows are for a key that is paused in a queue without any option for keys. Claims then
have to *backfill* its older messages, and each holds the queue's lock while it does so.
"""

import os
import statistics
import time
from collections.abc import Callable
from functools import partial
from itertools import count
from typing import Any

from django.db import connection

from benchmarks.measure import Row, timed
from benchmarks.workers.worker import analyze, claim_and_complete
from django_mqlite import enqueue
from django_mqlite.models import Message, Queue
from django_mqlite.queue.delivery.claim import settle_and_claim

KEYS = 100_000
CALLS = int(os.environ.get("MQLITE_BENCHMARK_CALLS", "1000000"))
BODY = b"x" * 256
SAMPLES = 300
LIMITED = {"max_in_flight_per_key": 3}
OWN = {"max_in_flight": 10, "rate": "1000/s"}

NO_SYNC = {"sqlite": "PRAGMA synchronous = OFF", "postgresql": "SET synchronous_commit = off"}

# Copies of what the package has stored, because a million calls of it would take many minutes.
NUMBERS = (
    "WITH RECURSIVE numbers (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM numbers WHERE n < %s)"
)
COPY_OWN_LIMITS = f"""
    {NUMBERS} INSERT INTO mqlite_dedup (queue, key, data_sha256, message, expires_at)
    SELECT queue, 'limits:' || n, data_sha256, message, expires_at
      FROM numbers, mqlite_dedup WHERE queue = %s AND key = 'limits:0'
"""
COPY_MESSAGE = f"""
    {NUMBERS} INSERT INTO mqlite_messages (queue, enqueued_at, visible_at, body, limit_key, turn)
    SELECT queue, enqueued_at, visible_at, body, limit_key, turn
      FROM numbers, mqlite_messages WHERE id = %s
"""

_queue_numbers = count()


def run() -> list[Row]:
    execute(NO_SYNC[connection.vendor])
    own, other = with_own_limits(KEYS), with_own_limits(1)
    few, many = with_paused_key(0, LIMITED), with_paused_key(CALLS, LIMITED)
    analyze()
    spread_keys = [str(number * (KEYS // SAMPLES)) for number in range(SAMPLES)]
    same_key = ["0"] * SAMPLES
    rows = [
        pair("100,000 keys with own limits, or none", (new_queue(LIMITED), own), spread_keys),
        pair("the same, or as a default", (new_queue(as_default(OWN)), own), spread_keys),
        pair("the same, or only the claimed key", (other, own), same_key),
        pair(f"{CALLS:,} calls of a paused key, or none", (few, many), same_key),
    ]
    backfilled, facts = pause_in_plain_queue()
    analyze()
    rows.append(pair("the same after a backfill", (with_paused_key(0, {}), backfilled), same_key))
    return rows + [dict.fromkeys(rows[0], "–") | {"name": k, "with": v} for k, v in facts.items()]


def new_queue(options: dict[str, Any]) -> Queue:
    return Queue.objects.create_queue(f"limits-{next(_queue_numbers)}", **options)


def as_default(limits: dict[str, Any]) -> dict[str, Any]:
    return {f"{name}_per_key": value for name, value in limits.items()}


def with_own_limits(keys: int) -> Queue:
    queue = new_queue(LIMITED)
    Queue.objects.configure_key(queue.name, "0", **OWN)
    if keys > 1:
        execute(COPY_OWN_LIMITS, keys - 1, queue.name)
    return queue


def with_paused_key(calls: int, options: dict[str, Any]) -> Queue:
    queue = new_queue(options)
    queue.pause(key="paused")
    if calls:
        fill(queue, calls)
    return queue


def fill(queue: Queue, calls: int) -> None:
    execute(COPY_MESSAGE, calls - 1, enqueue(queue.name, BODY, limit_key="paused").pk)


def execute(sql: str, *values: object) -> None:
    with connection.cursor() as cursor:
        cursor.execute(sql, values)


def pair(name: str, queues: tuple[Queue, Queue], keys: list[str]) -> Row:
    """Return the median times in microseconds, and the median of the samples' ratios."""
    samples = [[sample(queue, key) for queue in queues] for key in keys]
    without, with_ = (round(statistics.median(times)) for times in zip(*samples, strict=True))
    ratio = statistics.median(second / first for first, second in samples)
    return {"name": f"{name}, µs", "with": with_, "without": without, "ratio": round(ratio, 2)}


def sample(queue: Queue, key: str) -> float:
    enqueue(queue.name, BODY, limit_key=key)
    return timed(partial(claim_and_complete, queue.name, 1))[0]


def pause_in_plain_queue() -> tuple[Queue, dict[str, float]]:
    """Pause a key, and claim until the call of another key behind its backlog is delivered."""
    queue = new_queue({})
    fill(queue, CALLS)
    enqueue(queue.name, BODY, limit_key="behind")
    analyze()
    pause_ms = in_ms(partial(queue.pause, key="paused"))
    started, claims = time.perf_counter(), []
    claimed: list[Message] = []
    while not claimed:
        claims.append(in_ms(lambda: claimed.extend(claim_once(queue))))
    Message.objects.complete_many(claimed)
    return queue, {
        "backfill: pause(), ms": pause_ms,
        "backfill: until the call behind starts, s": round(time.perf_counter() - started, 1),
        "backfill: claims": len(claims),
        "backfill: median claim, ms": statistics.median_high(claims),
        "backfill: longest claim, ms": max(claims),
    }


def claim_once(queue: Queue) -> list[Message]:
    """Claim in one transaction, as a worker does. claim() repeats it until it has a message."""
    return settle_and_claim("default", [], [queue.name], limit=1, worker="benchmark")[1]


def in_ms(operation: Callable[[], object]) -> float:
    return round(timed(operation)[0] / 1_000, 1)
