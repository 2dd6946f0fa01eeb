"""The statistics of queues: their messages by state, their limits and their workers."""

from collections.abc import Sequence
from dataclasses import replace
from functools import partial

from django.db import connections
from django.db.backends.base.base import BaseDatabaseWrapper

from ... import timing
from ...columns import Stored
from ...exceptions import QueueNotFound
from ...extensions.app_hooks import celery_hooks
from ...limits import QueueLimits
from ...queue.support.base import checked_connection, get_model
from ...queue.workers import live_workers
from ...store import for_connection
from ...tenants.names import plain_name
from ...tenants.schemas import current_schema
from ...types import UNFINISHED, KeyStats, QueueOverview, QueueStats, State, WorkerRecord
from ...utils.foreign_code import safe_repr
from ...utils.validation import MAX_INTEGER, checked_text
from ..lists import ready_since
from ..store.key_usage import key_usage_store
from ..store.queue_counts import queue_counts_store
from .delivery_stats import counted_deliveries, delivery_times, periods
from .slots import BusySlots, slots_for

MAX_FINISHED = 10_000
"""The most completed messages, and the most dead letters, that a page counts for a queue."""


def limits_of(using: str, name: str) -> QueueLimits:
    store = for_connection(checked_connection(using))
    limits = store.limits.limits_of([name], now=timing.now_ms())
    if name not in limits:
        raise QueueNotFound(name, store.queues.queue_names())
    return limits[name]


def busiest_keys(using: str, name: str, *, limit: int) -> list[KeyStats]:
    limits, store = limits_of(using, name), key_usage_store(connections[using])
    if not limits.keys or current_schema() is None:
        return store.busiest(name, limits, limit=limit) if limits.keys else []
    own = get_model("Message").objects.using(using).filter(queue=name, state__in=UNFINISHED)
    pairs = own.order_by().values_list(Stored("limit_key"), "line").distinct()
    names = {(line, True) if key is None else (key, False) for key, line in pairs}
    busiest = store.busiest(name, limits, limit=MAX_INTEGER)
    return [
        replace(stats, key=plain_name(stats.key) or "")
        for stats in busiest
        if (stats.key, stats.is_group) in names
    ][:limit]


def queue_stats(using: str, queue: str | None = None) -> list[QueueStats]:
    """Return the statistics of all queues or of one. Raises QueueNotFound."""
    connection = checked_connection(using)
    all_stats = _read_stats(connection, queue)
    if queue is not None and not all_stats:
        raise QueueNotFound(queue, for_connection(connection).queues.queue_names())
    return all_stats


def _read_stats(
    connection: BaseDatabaseWrapper, queue: str | None, *, finished: int = 0
) -> list[QueueStats]:
    store, now = queue_counts_store(connection), timing.now_ms()
    since = partial(ready_since, connection, now=now)
    all_stats = store.queue_stats(queue, now=now, finished=finished, ready_since=since)
    return [_with_retries(connection.alias, stats) for stats in all_stats]


def oldest_enqueued_at(using: str, name: str) -> int | None:
    """Return when the oldest active or locked message of a queue was enqueued.

    The time is in epoch milliseconds, None if there is no such message.
    """
    name = checked_text(name, "name")
    return queue_counts_store(checked_connection(using)).oldest_enqueued_at(name)


def overview(
    using: str, workers: Sequence[WorkerRecord] | None, queue: str | None
) -> list[QueueOverview]:
    if workers is not None and not (
        isinstance(workers, Sequence)
        and all(isinstance(worker, WorkerRecord) for worker in workers)
    ):
        raise TypeError(f"workers must be a sequence of WorkerRecord, not {safe_repr(workers)}")
    workers = live_workers(using) if workers is None else workers
    return overviews_of(using, queue_stats(using, queue), workers)


def bounded_stats(using: str, queue: str | None = None) -> list[QueueStats]:
    """Return the statistics of all queues or of one, counting just beyond MAX_FINISHED."""
    return _read_stats(connections[using], queue, finished=MAX_FINISHED + 1)


def overviews_of(
    using: str, all_stats: Sequence[QueueStats], workers: Sequence[WorkerRecord]
) -> list[QueueOverview]:
    """Add the live `workers` and their deliveries to the statistics of queues."""
    now, counters, busy = timing.now_ms(), counted_deliveries(using), BusySlots(using, workers)
    blocked = [stats.oldest_blocked for stats in all_stats if stats.oldest_blocked is not None]
    heads = queue_counts_store(connections[using]).blocking_heads(blocked) if blocked else {}
    overviews = []
    for stats in all_stats:
        serving = [worker for worker in workers if stats.queue in worker.queues]
        overviews.append(
            QueueOverview(
                stats=stats,
                workers=len(serving),
                slots=slots_for(stats.queue, serving),
                busy=busy.of(stats.queue, serving),
                head=heads.get(stats.oldest_blocked or 0),
                minutes=periods(counters, "minutes", stats.queue, now=now),
                half_hours=periods(counters, "half_hours", stats.queue, now=now),
                wait=delivery_times(counters, "waits", stats.queue),
                run=delivery_times(counters, "runs", stats.queue),
            )
        )
    return overviews


def _with_retries(using: str, stats: QueueStats) -> QueueStats:
    """Add the retries that are new messages, which the store counts only as scheduled."""
    if (scheduled := stats.counts[State.SCHEDULED]) == stats.retrying:
        return stats
    retries = celery_hooks().count_retries(using, stats.queue)
    return replace(stats, retrying=min(stats.retrying + retries, scheduled))
