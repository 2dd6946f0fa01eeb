"""Claim the lists of a queue that are ready. The limits count each of them as one start."""

import secrets
from collections.abc import Mapping, Sequence
from itertools import accumulate, islice, takewhile
from math import ceil

from django.db.backends.base.base import BaseDatabaseWrapper

from ...exceptions import QueueNotFound
from ...limits.choice import Candidate
from ...limits.state import KeyState, QueueLimits
from ...store import for_connection
from ...store.base.rows import MessageRow, ends_with_large
from ...store.base.rules import LARGE_BYTES
from ...store.lists import WaitingRow, lists_store
from ...types import LIST_MARK
from ..delivery.cancellation_leases import without_followers
from ..delivery.claim_rows import Claimed, ClaimOptions
from ..limits.claims import LimitedClaim, TakeChosen
from ..limits.pauses import end_pauses_of
from .turns import KeyLists, growing_limits
from .waiting import MAX_LIST_BYTES, WaitingList, waiting_lists

ENOUGH_ROWS = 1_000
"""A claim takes no further list once it has this many messages, so that others can write."""


def claim_lists(
    connection: BaseDatabaseWrapper, queue: str, claim: ClaimOptions, *, now: int
) -> Claimed:
    """Claim at most `claim.limit` lists. Raises QueueNotFound.

    On PostgreSQL, claims take turns at the queue's row, or two would choose the same messages.
    """
    store = for_connection(connection)
    if claim.wait:
        store.limits.lock(queue, now=now)
    elif store.limits.is_in_use(queue):
        return Claimed([])
    if (limits := store.limits.limits_for_claim(queue, now=now)) is None:
        raise QueueNotFound(queue, store.queues.queue_names())
    if end_pauses_of(connection, queue, limits):
        limits = store.limits.limits_for_claim(queue, now=now) or limits
    lists = ListClaim(connection, queue, limits, claim, now=max(now, limits.at))
    lists.take(0 if limits.is_paused else min(claim.limit, limits.room))
    if lists.quota.is_set and (lists.rows or lists.quota.is_restarted):
        store.limits.write_quota(queue, lists.quota)
    return Claimed(
        lists.rows,
        in_flight_limited=limits.limits_leases,
        is_cut_short=lists.is_cut_short or 0 < limits.next_resume_at <= limits.at,
        has_lists=True,
    )


class ListClaim(LimitedClaim):
    """The limits choose the first message of each list, and the others follow it."""

    def __init__(
        self,
        connection: BaseDatabaseWrapper,
        queue: str,
        limits: QueueLimits,
        claim: ClaimOptions,
        *,
        now: int,
    ) -> None:
        super().__init__(connection, queue, limits)
        self.rows: list[MessageRow] = []
        self._now, self._claim, self._rules = now, claim, claim.lists[queue]
        self._secret = claim.secret or secrets.token_hex(16)
        self._has_wait = any(rule.wait_ms for rule in self._rules.values())
        self._ready: list[WaitingList] = []
        """The next lists of a queue that takes no turns."""
        self._of_keys = KeyLists(connection, queue, self._rules, now=now)

    def take(self, limit: int) -> None:
        """Add the messages of at most `limit` lists to `rows`."""
        if limit > 0 and self._limits.keys is None:
            largest = max(rule.size for rule in self._rules.values())
            self._read_ready(min(limit, ceil(ENOUGH_ROWS / largest)))
        size = 0
        for _ in range(limit):
            count = len(self.rows)
            if not self.take_next(self._lock, 1, with_large=self._claim.with_large):
                return
            size += sum(len(row.body) for row in self.rows[count:])
            if (
                len(self.rows) >= ENOUGH_ROWS
                or size >= MAX_LIST_BYTES
                or ends_with_large(self.rows)
            ):
                return

    def _read_ready(self, wanted: int) -> None:
        now = self._now
        lists = waiting_lists(self._connection, self._queue, self._rules, now=now, wanted=wanted)
        self._ready = [waiting for waiting in lists if waiting.ready_at <= now]

    def _first(self, limit: int, per_key: int) -> list[Candidate] | None:
        if self._limits.keys is None:
            if self._skipped and not self.rows:  # the lists that were read may all be in use
                self._read_ready(limit)
            return [_first_of(waiting) for waiting in self._ready[:limit]]
        if not self._has_wait:
            return super()._first(limit, per_key)
        for count in growing_limits(limit):
            if (first := super()._first(count, per_key)) is None:
                return None
            ready = list(islice(filter(self._is_ready, first), limit))
            if len(first) < count or not self._skipped.issuperset(c.id for c in ready):
                break
        return ready

    def _is_ready(self, candidate: Candidate) -> bool:
        return self._of_keys.ready_at(candidate) <= self._now

    def _list_of(self, first: Candidate) -> WaitingList | None:
        if self._limits.keys is not None:
            return self._of_keys.list_of(first)
        return next(waiting for waiting in self._ready if waiting.first_id == first.id)

    def _start(
        self, take: TakeChosen, chosen: Sequence[Candidate], keys: Mapping[str, KeyState]
    ) -> dict[int, MessageRow]:
        if not chosen:
            self._count([], keys)  # which stores a quota that the clock has restarted
            return {}
        (first,) = chosen
        costs = {first.id: first.cost}
        if waiting := self._list_of(first):
            key = keys.get(first.limit_key or "")
            left = min(self.quota.cost_left, (key or self).quota.cost_left) - first.cost
            costs |= _within([row for row in waiting.rows if row[0] != first.id], left)
        if not (rows := take(list(costs), now=self._now)):
            return {}
        self.rows += rows
        self._count([first._replace(cost=sum(costs[row.id] for row in rows))], keys)
        self._ready = [own for own in self._ready if own is not waiting]
        self._of_keys.forget_ready()
        if self._ready and waiting and len(costs) < len(waiting.rows):
            self._read_ready(1)  # or a cheaper list would overtake the rest of this one
        return {first.id: rows[-1]}

    def _fail(self, too_costly: Mapping[Candidate, str]) -> None:
        super()._fail(too_costly)
        if too_costly:
            self._of_keys.forget_ready()
            if self._limits.keys is None:
                self._read_ready(1)

    def _lock(self, ids: Sequence[int], *, now: int) -> list[MessageRow]:
        secret, claim = self._secret, self._claim
        if len(ids) > 1:
            secret += f"{ids[0]:x}{LIST_MARK}"
        rows = lists_store(self._connection).lock(
            self._queue,
            ids,
            now=now,
            secret=secret,
            worker=claim.worker,
            lock_duration=claim.lock_ms,
        )
        return without_followers(self._connection, rows)


def _first_of(waiting: WaitingList) -> Candidate:
    id, priority, _, size, cost = waiting.rows[0][:5]
    return Candidate(id, priority, waiting.limit_key, 0, cost=cost, is_large=size > LARGE_BYTES)


def _within(rows: Sequence[WaitingRow], cost_left: int) -> dict[int, int]:
    """Return the cost of each of the first messages whose total is within `cost_left`, by id."""
    totals = takewhile(lambda total: total <= cost_left, accumulate(row[4] for row in rows))
    return {row[0]: row[4] for row, _ in zip(rows, totals, strict=False)}
