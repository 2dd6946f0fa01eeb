"""The queues of a worker that have lists, and the times at which those are ready."""

import math
import time
from collections.abc import Mapping

from ... import timing
from ...extensions.tasks import list_rules
from ...handlers import Handler
from ...limits.state import QueueLimits
from ...queue.lists.turns import next_turn_at
from ...queue.lists.waiting import next_list_at
from ..options import WorkerOptions

QUERY_INTERVAL = 0.02
"""Seconds for which a worker may claim from its other queues without looking at these."""

READS_APART = 10
"""A queue whose lists are not ready is read again after this many times as long as that took."""


class ListQueues:
    """Keep the worker from taking the write lock for lists that are still waiting for calls."""

    def __init__(self, options: WorkerOptions, handlers: Mapping[str, Handler]) -> None:
        served = {*options.queues, *options.dormant_queues}
        rules = list_rules(handlers, waits=not options.burst)
        self.rules = {queue: own for queue, own in rules.items() if queue in served}
        self._using = options.using
        self._with_wait = {
            q for q, own in self.rules.items() if any(r.wait_ms for r in own.values())
        }
        self._read_at: dict[str, float] = {}
        self._query_at = 0.0

    @property
    def need_query(self) -> bool:
        """True if they may have a list that is ready. A round trip would not find it."""
        return time.monotonic() >= self._query_at

    def not_ready(self, claimable: Mapping[str, QueueLimits]) -> dict[str, float]:
        """Return the queues that have no list to start, each with the time of its next check."""
        checks = {q: self._check_at(q, claimable[q]) for q in self._with_wait if q in claimable}
        now = time.monotonic()
        waiting = {queue: at for queue, at in checks.items() if at > now}
        has_lists = any(queue in claimable and queue not in waiting for queue in self.rules)
        first_check = min(waiting.values(), default=math.inf)
        self._query_at = 0.0 if has_lists else min(now + QUERY_INTERVAL, first_check)
        return waiting

    def _check_at(self, queue: str, limits: QueueLimits) -> float:
        started = time.monotonic()
        if started < (read_at := self._read_at.get(queue, 0.0)):
            return read_at  # or each commit would make the worker read all waiting calls
        ready_at_ms = next_list_at if limits.keys is None else next_turn_at
        wait_ms = ready_at_ms(self._using, queue, self.rules[queue]) - timing.now_ms()
        if wait_ms <= 0:
            return 0.0
        now = time.monotonic()
        ready_at = now + wait_ms / 1_000
        self._read_at[queue] = min(now + (now - started) * READS_APART, ready_at)
        return ready_at
