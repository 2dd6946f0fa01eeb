"""What do the verbs cost on PostgreSQL, compared with their bare statements through psycopg?"""

import secrets
from functools import partial
from typing import Any

from django.db import connection

from benchmarks.claim_complete import BODY, claim_and_complete, fill
from benchmarks.floor import now_ms, repeated
from benchmarks.measure import ROUNDS, Row, against_floor
from django_mqlite import enqueue
from django_mqlite.models import Queue
from django_mqlite.store import postgresql as store
from django_mqlite.types import Completion, Lease, NewMessage

TIMES = 30


def run() -> list[Row]:
    Queue.objects.create_queue("claim")
    fill(2 * ROUNDS * TIMES * 65)
    message = NewMessage(queue="claim", body=BODY)
    with connection.Database.connect(**connection.get_connection_params(), autocommit=True) as bare:
        pairs = {
            "enqueue": (
                lambda: bool(enqueue("claim", BODY)),
                lambda: bool(store.enqueue.enqueue(bare, message, now=now_ms())),
            )
        }
        for limit in (1, 64):
            pairs[f"claim and complete {limit}"] = (
                partial(claim_and_complete, limit),
                partial(bare_cycle, bare, limit),
            )
        return [
            against_floor(name, repeated(TIMES, ours), repeated(TIMES, floor))
            for name, (ours, floor) in pairs.items()
        ]


def bare_cycle(driver: Any, limit: int) -> int:
    lease = {"secret": secrets.token_hex(16), "worker": None, "lock_duration": None}
    rows = store.claim.claim(
        driver, "claim", now=now_ms(), limit=limit, within_limits=False, **lease
    )
    leases = [Lease(queue=row.queue, id=row.id, lock_token=row.lock_token) for row in rows]
    with driver.transaction():
        return len(store.settle.complete(driver, dict.fromkeys(leases, Completion()), now=now_ms()))
