"""Choose the queues that a worker claims from next, with as few queries as possible.

Normally a query finds the queues that have claimable messages. Two shortcuts avoid it:

- On PostgreSQL, a worker can *guess*: it claims from all its queues in one round trip, which also
  completes the finished messages. `ClaimModes` tracks which queues allow that.
- If the first queue has filled every slot, it has a backlog, and the next claim goes there again.
"""

import math
import time
from collections.abc import Container, Mapping, Sequence
from itertools import chain, repeat
from typing import NamedTuple

from django.db import connections

from ... import timing
from ...limits.quota import SLICES_PER_PERIOD
from ...limits.state import UNLIMITED, QueueLimits
from ...queue import lookup
from ...queue.delivery.claim import Shares, claimable_limits
from ...queue.delivery.claim_rows import most_per_statement
from ...queue.delivery.scan_positions import ScanPositions
from ...queue.delivery.settle import Settlement, continuations_of
from ...queue.limits.turns import queues_waiting_for_keys
from ...store import for_connection
from ...types import Completion
from ..options import WorkerOptions
from ..upkeep.reaper import MAX_POLL_INTERVAL
from ..upkeep.sweep_timer import SweepTimer
from .dormant_queues import DormantQueues
from .list_queues import ListQueues
from .queue_threads import full_queues

EMPTY_CLAIM_PAUSE = 0.005
MAX_EMPTY_CLAIM_PAUSE = 0.1
"""Seconds by which the pause grows with each empty claim in a row, and its maximum."""

MAX_GUESSED_QUEUES = 16
"""A worker with more queues always queries which of them have messages."""

OWN_PERIOD, BUSY_OWN_PERIOD = 0.1, 1.0
"""The period in seconds that a worker assumes for the own rates of keys, which it has not read. If
all its slots are busy, frequent sweeps would only cost throughput."""

GUESS_FOR = 2 * MAX_POLL_INTERVAL
"""Seconds that a worker may guess after a query. Only a query finds tasks in dormant queues."""


class ClaimPlan(NamedTuple):
    """The claim of one poll: its queues in order, and the free slots, in total and per queue."""

    queues: Sequence[str] = ()
    limit: int = 0
    shares: Shares | None = None
    prefetch: int = 0
    with_large: bool = True
    is_guess: bool = False
    """True if no query has shown that the queues have messages."""


class QueueChoice:
    """Plan the next claim, and query the queues only when the answer may have changed."""

    def __init__(self, options: WorkerOptions, sweeps: SweepTimer, lists: ListQueues) -> None:
        self._lists = lists
        self.dormant = DormantQueues(options)
        self.positions = ScanPositions()
        self.sweeps = sweeps
        self._modes = self.positions.modes
        self._options = options
        self._has_round_trip = for_connection(connections[options.using]).round_trip is not None
        self._may_have_work = True
        self._limits_open_at = math.inf
        """The monotonic time at which queues that have reached a limit are checked again."""
        self._key_period = math.inf
        """The shortest period of a rate per key among the claimable queues, in seconds."""
        self._has_key_rules = False
        """True if a key of one of these queues may have its own rate."""
        self._skipped: set[str] = set()
        """The queues that the last query left out, because their threads were busy."""
        self._guess_until = 0.0
        self._version = -1
        self._rotation = 0
        self._empty_claims = 0
        self._has_backlog = False

    def plan(
        self,
        *,
        free: int,
        shares: Shares | None,
        settlements: Sequence[Settlement],
        was_woken: bool,
        knows_commits: bool,
    ) -> ClaimPlan:
        """Return the claim that goes with these settlements, with as few queries as possible.

        `knows_commits` is true if this poll has already called sweep().
        """
        # The backlog is remembered until a slot is free, because receivers keep theirs.
        has_backlog, self._has_backlog = self._has_backlog, self._has_backlog and not free
        dormant = self.dormant
        full = full_queues((*dormant.served, *dormant.waiting), shares) if shares else set()
        if not self._skipped <= full:
            self.expect_messages()
        expected = {new.queue for own in continuations_of(settlements) for new in own.successors}

        if self._modes.indirect:
            # A round trip checks that the watched queues are empty before it settles. It would miss
            # a message that these settles make claimable, such as the next one of a group.
            self._modes.record_expected(chain(expected, (s.message.queue for s in settlements)))

        # Guess. Other outcomes need a transaction with statements for each queue.
        if self._has_round_trip:
            outcomes = [settlement.outcome for settlement in settlements]
            is_one_statement = all(map(isinstance, outcomes, repeat(Completion)))
            may_guess = free and (was_woken or settlements) and is_one_statement and self._can_guess
            if may_guess and (queues := self._queues_in_order(full.union(self._lists.rules))):
                limit = min(free, most_per_statement())
                return ClaimPlan(queues=queues, limit=limit, shares=shares, is_guess=True)

        # Go on with the backlog, or only settle if no slot is free.
        if (free and has_backlog) or (settlements and not free):
            self.sweeps.run_soon()
            return ClaimPlan(
                queues=self._options.queues[:1] if free else (), limit=free, shares=shares
            )

        # Query the queues, unless nothing has changed since the last query.
        if not knows_commits:
            self._notice_commit()
        if not (free and (expected or self._is_due)):
            return ClaimPlan()
        return ClaimPlan(queues=self._claimable(full, expected), limit=free, shares=shares)

    def record(self, plan: ClaimPlan, *, claimed: int, has_settles: bool) -> None:
        """Decide from a claim's result whether the next poll claims again, and when to sweep."""
        if not plan.is_guess:
            self._empty_claims = 0 if claimed or has_settles else self._empty_claims + 1
            self.expect_messages()  # settling the head of a group makes the next one claimable
            # A claim may postpone a message until its key's rate allows it. Only a sweep makes it
            # claimable again, and a late sweep would lower the rate.
            period = self._key_period
            if self._has_key_rules:
                period = min(period, OWN_PERIOD if claimed < plan.limit else BUSY_OWN_PERIOD)
            if plan.queues and period < math.inf:
                self.sweeps.run_soon(within=period / SLICES_PER_PERIOD)
            return
        self.sweeps.run_soon(has_backlog=claimed == plan.limit and (claimed > 1 or has_settles))
        # Only a query shows whether a dormant queue has a task, or a burst is over.
        if not claimed and (self.dormant.waiting or self._options.burst):
            self._guess_until = 0.0
        has_looked_at_all = self._can_guess and not self._lists.rules
        self._may_have_work = claimed == plan.limit or not has_looked_at_all
        self._empty_claims = 0

    def record_full_claim(self, last_queue: str) -> None:
        """Record a claim that has filled every slot.

        If all its messages came from the first queue, that queue probably has more. The next claim
        then goes there without a query, unless the queues take turns.
        """
        first, *others = self.dormant.served
        takes_turns = others and (self._options.round_robin or self._options.queue_threads)
        self._has_backlog = last_queue == first and not takes_turns

    def sweep(self) -> None:
        """Run the sweep, and plan a query of the queues unless it has found them empty."""
        if self._has_round_trip:  # the sweep itself looks for messages
            self._guess_until = time.monotonic() + GUESS_FOR
        else:  # first, because a commit that is noticed after the sweep would schedule another
            self._notice_commit()
        if self.sweeps.run():
            self.expect_messages()

    def expect_messages(self) -> None:
        """Query the queues in the next plan, because a message may have become claimable."""
        self._may_have_work = True

    def discover(self, *, at_once: bool = False) -> None:
        """Search for the queues that the Celery app has created, if it is time."""
        if self.dormant.discover(at_once=at_once):
            self.expect_messages()

    @property
    def seconds_to_wait(self) -> float:
        """The time until the next claim.

        A queue can look claimable while another transaction locks its messages or its row. The
        pause grows with each empty claim, so that the worker does not spin until that transaction
        ends.
        """
        if self._may_have_work:
            return min(max(0, self._empty_claims - 1) * EMPTY_CLAIM_PAUSE, MAX_EMPTY_CLAIM_PAUSE)
        return self._limits_open_at - time.monotonic()

    @property
    def is_exhausted(self) -> bool:
        """True if no message is claimable or waits for a limit."""
        return not (self._may_have_work or self.waits_for_limits)

    @property
    def waits_for_limits(self) -> bool:
        """True if a queue with messages had reached a limit at the last query."""
        return self._limits_open_at < math.inf

    def waits_for_keys(self) -> bool:
        """Query whether a message of a served queue waits for a slot or a rate of its key."""
        return any(q in self.dormant.served for q in queues_waiting_for_keys(self._options.using))

    @property
    def _is_due(self) -> bool:
        """True if _claimable() may return a queue."""
        if self._may_have_work or (self.positions.are_in_use and self.positions.are_outdated):
            return True
        return time.monotonic() >= self._limits_open_at

    def _notice_commit(self) -> None:
        """Query whether another connection has committed since the last call."""
        self._guess_until = time.monotonic() + GUESS_FOR
        version, known = lookup.data_version(self._options.using), self._version
        self._version = version
        if version != known:
            self.expect_messages()
            self.sweeps.run_soon()
            if self.dormant.searches_rarely:
                self.dormant.notice_commit()
        # Claims that start at a scan position skip older ids, such as that of a retry. A message
        # may therefore be waiting although nothing has been committed since the last claim.
        elif self.positions.are_in_use and any(map(self.positions.covers, self.dormant.served)):
            self.expect_messages()

    @property
    def _can_guess(self) -> bool:
        """True if a claim may replace the query.

        On PostgreSQL, a claim from empty or unlimited queues is one statement, which
        writes nothing if it finds nothing.
        """
        return (
            self._has_round_trip
            and time.monotonic() < self._guess_until
            and len(self.dormant.served) <= MAX_GUESSED_QUEUES
            and self._modes.allow_round_trip(self.dormant.served)
            and not (self._lists.rules and self._lists.need_query)
        )

    def _claimable(self, full: set[str], expected: set[str]) -> list[str]:
        """Return the served queues with claimable messages, in order, except the `full` ones.

        A queue that has reached a limit is not among them. It is checked again after a commit, such
        as a settle by another worker, or once its rates allow one or a lease has expired.
        Without this read, every idle worker would take the write lock for other queues' messages.
        The `expected` queues will get a message in the transaction of the claim.
        """
        self._skipped = full
        if self._has_round_trip:
            limits = self._claimable_from_positions()
        else:
            limits = claimable_limits(self._options.using)
        if expected:
            self._modes.record_expected(expected)
        if self.dormant.waiting:
            self.dormant.add_those_with_tasks(limits)
        limits = dict.fromkeys(expected, UNLIMITED) | limits  # the claim enforces any limit
        queues = [queue for queue in self._queues_in_order(full) if queue in limits]
        self._limits_open_at = self._key_period = math.inf
        self._has_key_rules = False
        if limited := {queue: limits[queue] for queue in queues if limits[queue] is not UNLIMITED}:
            closed = self._wait_for_limits(limited)
            queues = [queue for queue in queues if queue not in closed]
        if self._lists.rules and (checks := self._lists.not_ready({q: limits[q] for q in queues})):
            latest = time.monotonic() + MAX_POLL_INTERVAL  # in case the clock jumps
            self._limits_open_at = min(self._limits_open_at, latest, *checks.values())
            queues = [queue for queue in queues if queue not in checks]
        self._may_have_work = bool(queues)
        self._empty_claims = self._empty_claims if queues else 0
        return queues

    def _claimable_from_positions(self) -> dict[str, QueueLimits]:
        using = self._options.using
        positions, own = self.positions, (*self.dormant.served, *self.dormant.waiting)
        ranges = positions.ranges(own)
        # Reading these queues from their start is slow, because of dead index entries. The next
        # claim does it anyway, so assume that they have messages instead of reading them twice.
        unread = {queue for queue in own if positions.is_at_beginning(queue)}
        limits = claimable_limits(using, [scan for scan in ranges if scan.queue not in unread])
        may_end = self._options.burst and unread.union(limits).issubset(self.dormant.waiting)
        if may_end and any(map(positions.covers, own)):
            # Before a burst ends, read the whole queues: a scan position may have skipped a
            # message.
            limits = claimable_limits(using)
            positions.start_again()
        self._modes.record_query(limits, now=time.monotonic())
        return dict.fromkeys(unread, UNLIMITED) | limits

    def _wait_for_limits(self, limited: Mapping[str, QueueLimits]) -> Container[str]:
        """Return the queues that have reached a limit, and plan the next check of all these."""
        now = timing.now_ms()
        waits_ms = {queue: own.opens_at - now for queue, own in limited.items()}
        closed = {queue: wait for queue, wait in waits_ms.items() if wait > 0}
        if closed:  # at most 1 s, in case the clock jumps
            seconds = min(min(closed.values()) / 1_000, MAX_POLL_INTERVAL)
            self._limits_open_at = time.monotonic() + seconds
        keys = [own.keys for queue, own in limited.items() if own.keys and queue not in closed]
        periods = [r.period_ms / 1_000 for key in keys for r in (*key.rates, *key.cost_rates)]
        self._has_key_rules = any(key.has_rules for key in keys)
        self._key_period = min(periods, default=math.inf)
        return closed

    def _queues_in_order(self, full: Container[str]) -> list[str]:
        """Return the served queues in claim order, except the `full` and the dormant ones."""
        queues = self.dormant.served
        if self._options.round_robin:
            self._rotation = (self._rotation + 1) % len(queues)
            queues = (*queues[self._rotation :], *queues[: self._rotation])
        waiting = self.dormant.waiting
        return [queue for queue in queues if queue not in full and queue not in waiting]
