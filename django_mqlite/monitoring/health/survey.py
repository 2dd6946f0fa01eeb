"""The facts that several rules need. Each is read once, and most only if a rule asks for them."""

from contextlib import nullcontext
from functools import cached_property

from django.db import connections, transaction

from ... import timing
from ...conf import get_settings
from ...queue.workers import registered_workers, split_by_life
from ...types import Counters, WorkerRecord
from ...utils.formatting import format_duration
from ..inspection.explain.message import has_handler
from ..inspection.task_warnings import longest_running
from ..statistics.delivery_stats import SERIES, counted_deliveries, periods
from ..statistics.task_counts import TaskCounts, from_json
from ..store.calls import RunningMessage
from ..store.health import health_store
from ..store.statistics import statistics_store

DEAD_LETTERS_COUNT_MS = 86_400_000
"""The time for which a dead letter is a sign that its task fails."""

MAX_READ = 1_000
"""About the most messages of each state that are read."""

FROZEN_AFTER_MS = 30_000
"""A worker that has missed two heartbeats is not waited for."""

RESTART_MS = 15_000
"""The time for which due work may have no worker, unless one has just been stopped."""


class Survey:
    """The state of the queues at one time. Reads only."""

    def __init__(self, using: str, *, max_age_ms: int | None = None) -> None:
        if max_age_ms is None:
            max_age_ms = get_settings().health_max_age_ms
        self.using = using
        self.max_age_ms = max_age_ms
        self.connection = connections[using]
        self._store = health_store(self.connection)
        self.workers = registered_workers(using)
        self.live, self.silent = split_by_life(self.workers)
        self.now = timing.now_ms()
        # On SQLite, a transaction would take the write lock.
        is_server = self.connection.vendor == "postgresql"
        with transaction.atomic(using) if is_server else nullcontext():
            self._store.avoid_jit()
            self.queues = self._store.due_queues(now=self.now)
            self.failures = self._store.failures(
                now=self.now,
                long_ago=self.now - max_age_ms - 1,
                died_after=self.now - DEAD_LETTERS_COUNT_MS,
                limit=MAX_READ,
            )
        self.queue_names = {queue.name for queue in self.queues}

    def is_old(self, since: int) -> bool:
        return self.now - since > self.max_age_ms

    def age(self, since: int) -> str:
        """Return the time since then as text, in whole seconds."""
        return format_duration(max(1, (self.now - since) // 1000) * 1000)

    def outlasts_restart(self, since: int) -> bool:
        """Return whether work has had no worker for too long. A deployment gets more time."""
        if self.is_old(since):
            return True
        return self.now - since > RESTART_MS and self.is_old(self.last_stop)

    @cached_property
    def last_stop(self) -> int:
        return self._store.last_stop()

    def serving(self, queue: str) -> list[WorkerRecord]:
        return [worker for worker in self.live if queue in worker.queues]

    @cached_property
    def running(self) -> list[RunningMessage]:
        """The running messages, the longest first."""
        has_leases = any(queue.has_leases for queue in self.queues)
        return longest_running(self.using) if has_leases else []

    @cached_property
    def counters(self) -> Counters:
        return counted_deliveries(self.using)

    def is_counted(self, queue: str, task: str | None) -> bool:
        """Return whether workers run this work. Other consumers do not count their successes."""
        return bool(task or self.serving(queue) or has_handler(self.using, queue))

    def counts(self, queue: str, task: str | None) -> TaskCounts:
        """Return the counted runs of a task; none for a handler."""
        return from_json(task and statistics_store(self.connection).task_counts(task, queue))

    def last_success(self, queue: str, task: str | None) -> int:
        """Return a time after which workers have counted no success of the task or handler.

        A handler, and a task without its own counts, is judged by its queue. Once the worker of
        the last success has gone, only the minute is known.
        """
        counts = self.counts(queue, task)
        if counts.last_runs:
            return counts.last_success_ms
        known = max((worker.succeeded_at.get(queue, 0) for worker in self.workers), default=0)
        for name in ("minutes", "half_hours"):
            recent = periods(self.counters, name, queue, now=self.now)
            if starts := [period.began_ms for period in recent if period.completed]:
                return known if known >= starts[-1] else starts[-1] + SERIES[name].period_ms
        return known

    def has_counts_after(self, queue: str, since: int) -> bool:
        """Return whether the queue's workers would have stored the successes after that time."""
        times = (worker.seen_at for worker in self.serving(queue))
        stored_at = min((at for at in times if self.now - at < FROZEN_AFTER_MS), default=self.now)
        return stored_at - since > self.max_age_ms / 2
