"""Runs of tasks as workers count them: real deliveries on a fake clock, or only their counts."""

import json
from collections.abc import Iterable
from typing import Any

from django_mqlite import timing
from django_mqlite.message import TASK
from django_mqlite.models import Message
from django_mqlite.monitoring.statistics.task_counter import TaskCounter
from django_mqlite.queue.delivery.settle import settle_message
from django_mqlite.transactions import write_transaction
from django_mqlite.types import Completion
from django_mqlite.worker.options import WorkerOptions
from django_mqlite.worker.upkeep.registry import WorkerEntry

SIX_TASKS = [f"shop.tasks.{name}" for name in ("mail", "index", "resize", "bill", "sync", "ping")]
PLANTED = "shop.tasks.resize"


def new_entry(using: str = "default") -> WorkerEntry:
    return WorkerEntry(WorkerOptions(using=using, queues=("jobs",)))


def enqueue_call(task: str, *args: Any, queue: str = "jobs", **kwargs: Any) -> Message:
    """Enqueue the call of a task whose code this process does not have."""
    body = json_call(*args, **kwargs)
    return Message.objects.enqueue(queue, body, content_type=TASK, subject=task)


def json_call(*args: Any, **kwargs: Any) -> bytes:
    return json.dumps({"args": args, "kwargs": kwargs}).encode()


def deliver(
    entry: WorkerEntry, clock: Any, *, ms: int = 20, error: Exception | None = None, queue="jobs"
) -> Message:
    """Claim the next message, let `ms` pass, settle it and count it, as a worker does."""
    (message,) = Message.objects.claim(queue)
    clock.advance(ms / 1000)
    if error is None:
        settle_message("default", message, Completion(retain_ms=86_400_000))
    else:
        message.abandon(delay=86_400, error=error)
    entry.observer.delivery_ended(message)
    return message


def write(counter: TaskCounter, *, using: str = "default", is_last: bool = True) -> None:
    with write_transaction(using) as (connection, _now):
        counter.write(connection, now=timing.now_ms(), is_last=is_last)


def record(
    task: str, runs: Iterable[tuple[int, int, bool]], *, queue: str = "jobs", using: str = "default"
) -> None:
    """Count runs without messages. A run is: minutes ago, milliseconds, and whether it failed."""
    counter, now = TaskCounter(), timing.now_ms()
    for ago, ms, failed in runs:
        counter.add(
            task, queue, (now - ago * 60_000, 0, "scheduled" if failed else "completed", 5, ms)
        )
    write(counter, using=using)


def record_jump(task: str = PLANTED, **options: str) -> None:
    """Count a task that has been 40 times slower for 4 minutes, and fails 30 % of its attempts."""
    before = [(ago, 20, False) for ago in range(200, 4, -1)]
    record(task, before + [(4 - n // 10, 800, n % 10 < 3) for n in range(50)], **options)
