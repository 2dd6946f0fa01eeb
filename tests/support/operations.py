"""Short names for what many tests do."""

import math
from typing import Any
from unittest.mock import patch

from django.db import OperationalError, connection, models

from django_mqlite import timing
from django_mqlite.models import DeadLetter, Message, Queue
from django_mqlite.monitoring.observer import WorkerMonitor
from django_mqlite.queue.delivery.claim import new_secret, settle_and_claim
from django_mqlite.queue.delivery.settle import NotStarted, Settlement
from django_mqlite.queue.workers import register
from django_mqlite.store import for_connection
from django_mqlite.store.base.rows import Released
from django_mqlite.types import WorkerRecord
from django_mqlite.worker.upkeep.reaper import BATCH_PAUSE, Reaper


def claim_one(queue: Queue | str, **options: Any) -> Message:
    """Claim and return a message; fail unless there is exactly one."""
    (message,) = Message.objects.claim(str(queue), **options)
    return message


def claim_as_worker(queue: Queue | str, limit: int = 1) -> list[Message]:
    options = {"limit": limit, "worker": "w1", "secret": new_secret()}
    return settle_and_claim("default", [], [str(queue)], **options)[1]


def give_back(*messages: Message, outcome: NotStarted | None = None) -> list[bool | None]:
    """Return claimed messages that have not started, as a worker does."""
    settlements = [Settlement(message, outcome or NotStarted()) for message in messages]
    return list(settle_and_claim("default", settlements, [], limit=0, worker="w1")[0])


def outage() -> OperationalError:
    """Return an error after which either database may work again."""
    error = OperationalError("disk I/O error")
    error.__cause__ = connection.Database.OperationalError("the connection is closed")
    return error


def claim_ids(queue: Queue | str, limit: int = 100) -> list[int]:
    return [message.pk for message in Message.objects.claim(str(queue), limit=limit)]


def enqueue_and_claim(queue: Queue | str, data: Any = None, **options: Any) -> Message:
    Message.objects.enqueue(str(queue), data, **options)
    return claim_one(queue)


def deferred(queue: Queue | str, **options: Any) -> Message:
    """Return a message that was enqueued, claimed and deferred."""
    message = enqueue_and_claim(queue, **options)
    message.defer()
    return message


def dead_letter(queue: Queue | str, data: Any = None, **options: Any) -> DeadLetter:
    """Enqueue, claim and reject a message."""
    message = enqueue_and_claim(queue, data, **options)
    message.reject("Broken")
    return DeadLetter.objects.get(pk=message.pk)


def reap(limit: int = 1_000) -> list[Released]:
    """Run one sweep that ends expired leases."""
    return for_connection(connection).leases.release_expired_leases(
        now=timing.now_ms(), limit=limit
    )


def activate(limit: int = 1_000) -> int:
    """Run one sweep that activates due messages."""
    return for_connection(connection).sweeps.activate_due(now=timing.now_ms(), limit=limit)


def poll_until_idle(using: str) -> None:
    """Poll a new reaper until it has no batch left."""
    reaper = Reaper(using)
    # On a busy machine, the longer pause after a slow batch or a slow search would end the loop.
    with patch.multiple("django_mqlite.worker.upkeep.reaper", SLOW_BATCH=math.inf, BATCHES_APART=1):
        while reaper.poll() == BATCH_PAUSE:
            pass


def overwrite(rows: models.QuerySet[Any], **values: Any) -> int:
    """Update columns as another program would, bypassing the operations."""
    return models.QuerySet.update(rows, **values)


def delete_row(message: Message) -> None:
    """Delete a message as another program would, even if it is running."""
    with connection.cursor() as cursor:
        cursor.execute("DELETE FROM mqlite_messages WHERE id = %s", [message.pk])


def state_of(message: Message) -> str:
    """Return the state in the database; "gone" if there is no such row."""
    states = Message.objects.filter(pk=message.pk).values_list("state", flat=True)
    return states.first() or "gone"


def row_of(message: Message) -> dict[str, Any]:
    """Return the row in the database, to be compared before and after."""
    return Message.objects.filter(pk=message.pk).values().get()


def counters(queue: str, *minutes: tuple[int, int, int]) -> dict[str, Any]:
    """Return a worker's counts: rows of minute, completed and failed deliveries."""
    rows = [(minute, label, counts[label]) for minute, *counts in minutes for label in (0, 1)]
    return {"minutes": {queue: rows}}


def record(worker: str = "w1", queues: tuple[str, ...] = ("jobs",), **facts: Any) -> WorkerRecord:
    """Return a worker's registration."""
    defaults = {
        "host": "host",
        "boot_id": "boot",
        "pid_namespace": 1,
        "pid": 1,
        "process_started_at": 0.0,
        "slots": 4,
        "in_flight": 1,
        "started_at": 0,
    }
    return WorkerRecord(worker=worker, queues=queues, **(defaults | facts))


def register_counted(using: str, record: WorkerRecord, deliveries=None, stacks=None) -> None:
    """Write the heartbeat of a worker that has counted these deliveries."""
    monitor = WorkerMonitor(using)
    monitor._recent = lambda: deliveries
    with monitor.heartbeat(record, stacks, is_last=False) as (_, write):
        register(using, record, write)
