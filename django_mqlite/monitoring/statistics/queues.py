"""The statistics of queues: their messages by state, their limits and their workers."""

from collections.abc import Sequence
from dataclasses import replace

from django.db import connections

from ... import timing
from ...exceptions import QueueNotFound
from ...extensions import extensions
from ...limits import QueueLimits
from ...queue.support.base import M, Operations
from ...queue.support.decorator import async_twin, operation
from ...queue.workers import live_workers
from ...types import KeyStats, QueueOverview, QueueStats, State, WorkerRecord
from ...utils.foreign_code import safe_repr
from ...utils.validation import checked_integer, checked_text
from ..store.key_usage import key_usage_store
from ..store.queue_counts import queue_counts_store
from .delivery_stats import counted_deliveries, delivery_times, periods
from .slots import BusySlots, slots_for

MAX_FINISHED = 10_000
"""The most completed messages, and the most dead letters, that a page counts for a queue."""


class QueueStatsOperations(Operations[M]):
    @operation
    def limits(self, name: str) -> QueueLimits:
        """Return the queue's limits and their current use. Raises QueueNotFound."""
        name = checked_text(name, "name")
        limits = self._store.limits.limits_of([name], now=timing.now_ms())
        if name not in limits:
            raise QueueNotFound(name, self._store.queues.queue_names())
        return limits[name]

    alimits = async_twin(limits)

    @operation
    def busiest_keys(self, name: str, *, limit: int = 10) -> list[KeyStats]:
        """Return the queue's limit keys with the most messages; in a fair queue, groups too.

        A message counts as waiting if it is active, is scheduled for its key's next token, or is
        behind another of its group. The cost grows with the number of these messages. The list is
        empty unless the queue is fair or has a limit per key. Raises QueueNotFound.
        """
        name, limit = checked_text(name, "name"), checked_integer(limit, "limit")
        keys, store = self.limits(name).keys, key_usage_store(self.connection)
        return store.busiest(name, groups=keys.fair, limit=limit) if keys else []

    abusiest_keys = async_twin(busiest_keys)

    @operation
    def stats(self) -> list[QueueStats]:
        """Return the number of messages per state for every queue, sorted by queue name."""
        all_stats = queue_counts_store(self.connection).queue_stats(now=timing.now_ms())
        return [_with_retries(self.database, stats) for stats in all_stats]

    astats = async_twin(stats)

    @operation
    def stats_of(self, name: str) -> QueueStats:
        """Return the number of messages per state for one queue. Raises QueueNotFound."""
        name = checked_text(name, "name")
        stats = queue_counts_store(self.connection).queue_stats(name, now=timing.now_ms())
        if not stats:
            raise QueueNotFound(name, self._store.queues.queue_names())
        return _with_retries(self.database, stats[0])

    astats_of = async_twin(stats_of)

    def oldest_enqueued_at(self, name: str) -> int | None:
        """Return when the oldest active or locked message of a queue was enqueued.

        The time is in epoch milliseconds, None if there is no such message.
        """
        name = checked_text(name, "name")
        return queue_counts_store(self.connection).oldest_enqueued_at(name)

    @operation
    def overview(
        self, workers: Sequence[WorkerRecord] | None = None, *, queue: str | None = None
    ) -> list[QueueOverview]:
        """Return each queue's depth, workers, and deliveries in the last hour and day.

        Sorted by name. Workers count the deliveries: messages settled by other programs are not
        included, and the last 15 seconds may be missing. `workers` are the live workers, if the
        caller has read them already. With `queue`, only that queue is counted; raises
        QueueNotFound.
        """
        if workers is not None and not (
            isinstance(workers, Sequence)
            and all(isinstance(worker, WorkerRecord) for worker in workers)
        ):
            raise TypeError(f"workers must be a sequence of WorkerRecord, not {safe_repr(workers)}")
        workers = live_workers(self.database) if workers is None else workers
        all_stats = self.stats() if queue is None else [self.stats_of(checked_text(queue, "queue"))]
        return overviews_of(self.database, all_stats, workers)

    aoverview = async_twin(overview)


def bounded_stats(using: str, queue: str | None = None) -> list[QueueStats]:
    """Return the statistics of all queues or of one, counting just beyond MAX_FINISHED."""
    store = queue_counts_store(connections[using])
    all_stats = store.queue_stats(queue, now=timing.now_ms(), finished=MAX_FINISHED + 1)
    return [_with_retries(using, stats) for stats in all_stats]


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
    retries = sum(app.count_retries(using, stats.queue) for app in extensions.values())
    return replace(stats, retrying=min(stats.retrying + retries, scheduled))
