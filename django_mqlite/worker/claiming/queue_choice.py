"""The choice of the queues that a worker claims from: their order, limits and backlog."""

import math
import time
from collections.abc import Container, Iterable, Sequence

from django.db import connections

from ... import timing
from ...limits import UNLIMITED, QueueLimits
from ...models import Message
from ...store import for_connection
from ...verbs.delivery.scan_positions import ScanPositions
from ...verbs.delivery.turns import queues_waiting_for_keys
from ..options import WorkerOptions
from ..upkeep.reaper import MAX_POLL_INTERVAL
from .dormant_queues import DormantQueues

EMPTY_CLAIM_PAUSE = 0.005
MAX_EMPTY_CLAIM_PAUSE = 0.1
"""Seconds by which the pause grows with each empty claim in a row, and its maximum."""

MAX_GUESSED_QUEUES = 16
"""A worker with more queues always queries which of them have messages."""

GUESS_FOR = 2 * MAX_POLL_INTERVAL
"""Seconds that a worker may guess after a query. Only a query finds tasks in dormant queues."""


class QueueChoice:
    """Choose the queues for the next claim, and query only when the answer may have changed."""

    def __init__(self, options: WorkerOptions) -> None:
        self.may_have_work = True
        self.limits_open_at = math.inf
        """The monotonic time at which queues that have reached a limit are checked again."""
        self.key_period = math.inf
        """The shortest period of a rate per key among the claimable queues, in seconds."""
        self.dormant = DormantQueues(options)
        self.positions = ScanPositions()
        self._options = options
        self._has_round_trip = for_connection(connections[options.using]).round_trip is not None
        self._guess_until = 0.0
        self._version = -1
        self._rotation = 0
        self._empty_claims = 0
        self._has_backlog = False
        self._messages = Message.objects.db_manager(options.using)

    @property
    def is_due(self) -> bool:
        """True if claimable() may return a queue."""
        if self.may_have_work or self.positions.are_outdated:
            return True
        return time.monotonic() >= self.limits_open_at

    @property
    def is_exhausted(self) -> bool:
        """True if no message is claimable or waits for a limit."""
        return not self.may_have_work and self.limits_open_at == math.inf

    def waits_for_keys(self) -> bool:
        """Query whether a message of a served queue waits for a slot or a token of its key."""
        return any(q in self.dormant.served for q in queues_waiting_for_keys(self._options.using))

    @property
    def pause(self) -> float:
        """The seconds until the next claim.

        Claims find nothing while another transaction holds the messages or their queue.
        """
        return min(max(0, self._empty_claims - 1) * EMPTY_CLAIM_PAUSE, MAX_EMPTY_CLAIM_PAUSE)

    def notice_commit(self) -> bool:
        """Return True if another connection has committed since the last call."""
        self._guess_until = time.monotonic() + GUESS_FOR
        version = self._messages.data_version()
        if version == self._version:
            if any(map(self.positions.covers, self.dormant.served)):
                self.may_have_work = True  # a message may wait behind a position
            return False
        self._version = version
        self.dormant.notice_commit()
        self.may_have_work = True
        return True

    @property
    def can_guess(self) -> bool:
        """True if a claim may replace the query.

        On a server, a claim from queues without limits is one statement, which writes nothing if
        it finds nothing.
        """
        return (
            self._has_round_trip
            and time.monotonic() < self._guess_until
            and len(self.dormant.served) <= MAX_GUESSED_QUEUES
            and self.positions.declined.isdisjoint(self.dormant.served)
        )

    def guess(self, full: Container[str]) -> list[str]:
        """Return the served queues in order, except the `full` ones, without a query."""
        waiting = self.dormant.waiting
        return [q for q in self._queues_in_order() if q not in full and q not in waiting]

    def record_guess(self, *, claimed: int, limit: int) -> None:
        """Record a guessed claim. If it fell short of its limit, the queues are empty.

        After an empty claim, query if a dormant queue may have a task or a burst may be over.
        """
        if not claimed and (self.dormant.waiting or self._options.burst):
            self._guess_until = 0.0
        self.may_have_work = claimed == limit or not self.can_guess
        self._empty_claims = 0

    def claimable(self, full: Container[str] = (), expected: Iterable[str] = ()) -> list[str]:
        """Return the served queues with claimable messages, in order, except the `full` ones.

        A queue that has reached a limit is not among them. It is checked again after a commit, such
        as a settle by another worker, or once the limit has a token or a lease has expired.
        Without this read, every idle worker would take the write lock for other queues' messages.
        The `expected` queues will get a message in the transaction of the claim.
        """
        limits = self._claimable_limits()
        self.dormant.add_those_with_tasks(limits)
        limits = dict.fromkeys(expected, UNLIMITED) | limits  # the claim enforces any limit
        waits = {
            queue: limits[queue].opens_at - timing.now_ms()
            for queue in self._queues_in_order()
            if queue in limits and queue not in full and queue not in self.dormant.waiting
        }
        queues = [queue for queue, wait in waits.items() if wait <= 0]
        self.may_have_work = bool(queues)
        rates = [keys.rate for queue in queues if (keys := limits[queue].keys) and keys.rate]
        self.key_period = min((rate.period_ms / 1_000 for rate in rates), default=math.inf)
        self._empty_claims = self._empty_claims if queues else 0
        self._wait_for_limits([wait for wait in waits.values() if wait > 0])
        return queues

    def _claimable_limits(self) -> dict[str, QueueLimits]:
        if not self._has_round_trip:
            return self._messages.claimable_limits()
        positions, own = self.positions, (*self.dormant.served, *self.dormant.waiting)
        lanes = positions.lanes(own)
        unread = {queue for queue in own if positions.is_at_beginning(queue)}  # a claim reads them
        limits = self._messages.claimable_limits(
            [lane for lane in lanes if lane.queue not in unread]
        )
        may_end = self._options.burst and unread.union(limits).issubset(self.dormant.waiting)
        if may_end and any(map(positions.covers, own)):
            limits = self._messages.claimable_limits()  # a message may be behind a position
            positions.start_again()
        positions.declined -= limits.keys()
        positions.declined.update(queue for queue in limits if limits[queue].is_set)
        return dict.fromkeys(unread, UNLIMITED) | limits

    def _wait_for_limits(self, waits_ms: list[int]) -> None:
        """Check limited queues again after the shortest wait, and each second for clock changes."""
        seconds = min(min(waits_ms) / 1_000, MAX_POLL_INTERVAL) if waits_ms else math.inf
        self.limits_open_at = time.monotonic() + seconds

    def _queues_in_order(self) -> Sequence[str]:
        queues = self.dormant.served
        if not self._options.round_robin:
            return queues
        self._rotation = (self._rotation + 1) % len(queues)
        return (*queues[self._rotation :], *queues[: self._rotation])

    def record_claim(self, *, is_empty: bool) -> None:
        """Record a transaction; it is empty if it neither settled nor claimed a message."""
        self._empty_claims = self._empty_claims + 1 if is_empty else 0
        self.may_have_work = True  # settling the head of a group makes the next message claimable

    def record_full_claim(self, last_queue: str) -> None:
        """Record a claim that filled every thread, and the queue of its last message."""
        first, *others = self.dormant.served
        takes_turns = others and (self._options.round_robin or self._options.queue_threads)
        self._has_backlog = last_queue == first and not takes_turns

    def take_backlog(self) -> bool:
        """Return True, once, if the first queue alone filled the last claim and is next again."""
        has_backlog, self._has_backlog = self._has_backlog, False
        return has_backlog
