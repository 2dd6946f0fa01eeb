"""Claim from a queue that is fair or has limits per key. store/turns/common.py has the design."""

from collections import Counter
from collections.abc import Callable, Sequence

from django.db import connections
from django.db.backends.base.base import BaseDatabaseWrapper

from ... import timing
from ...limits import Bucket, KeyLimits
from ...store import for_connection
from ...store.base.rows import Candidate, MessageRow, ends_with_large, in_claim_order
from ...store.turns.common import MAX_DIRTY_KEYS
from ...transactions import write_transaction
from ...transactions.notifier import notify_after_commit

MAX_EMPTY_ROUNDS = 10
"""A claim ends after this many rounds that only admit or reserve, so that others can write."""

type TakeChosen = Callable[..., list[MessageRow]]
"""A function that locks or deletes the messages with the given ids, at the time `now`."""


class TurnTaker:
    """The claims of one transaction, which holds the limits of the queue at the time `now`."""

    def __init__(
        self, connection: BaseDatabaseWrapper, queue: str, limits: KeyLimits, *, now: int
    ) -> None:
        self.is_cut_short = False
        """True if another transaction may find the messages that take_next() has not reached."""
        self._connection = connection
        self._store = for_connection(connection)
        self._queue = queue
        self._limits = limits
        self._now = now
        self._skipped: set[int] = set()
        """The ids that could not be taken: for example, their group is in use."""

    def take_next(self, take: TakeChosen, limit: int, *, with_large: bool) -> list[MessageRow]:
        """Take up to `limit` messages in the order of their turns; a large one is the last.

        Each round takes admitted messages of one priority, which admits their successors.
        """
        rows: list[MessageRow] = []
        per_key, empty_rounds, may_backfill = 1, 0, True
        while (left := limit - len(rows)) > 0 and empty_rounds < MAX_EMPTY_ROUNDS:
            may_backfill = may_backfill and self._store.turns.backfill_front(self._queue)
            spare = len(self._skipped) + 2**empty_rounds - 1
            dirty_keys, admitted = self._store.turns.next_turns(
                self._queue, now=self._now, limit=left + spare, per_key=per_key
            )
            if dirty_keys >= MAX_DIRTY_KEYS:  # the remaining keys may admit a higher priority
                empty_rounds += 1
                continue
            candidates = [message for message in admitted if message.id not in self._skipped]
            if not candidates:
                return rows
            if not with_large:
                self._skipped.update(message.id for message in candidates if message.is_large)
            taken, refused = self._take_allowed(take, self._of_one_round(candidates), left)
            if refused:
                self._withdraw(refused)
            rows += taken
            if ends_with_large(taken):
                break
            empty_rounds += not taken
            per_key = max(1, (limit - len(rows)) // len(candidates))  # few keys need few rounds
        self._store.turns.admit(self._queue)
        self.is_cut_short = len(rows) < limit and not (self._skipped or ends_with_large(rows))
        return rows

    def _of_one_round(self, candidates: Sequence[Candidate]) -> list[Candidate]:
        """Return the candidates of the first priority, up to and including a large one."""
        of_round = []
        for candidate in candidates:
            if candidate.priority != candidates[0].priority:
                break
            if candidate.id not in self._skipped:
                of_round.append(candidate)
                if candidate.is_large:
                    break
        return of_round

    def take_deferred(self, take: TakeChosen, ids: Sequence[int], limit: int) -> list[MessageRow]:
        """Take up to `limit` of the deferred messages, as far as the limits of their keys allow."""
        candidates = self._store.turns.deferred_candidates(self._queue, ids, now=self._now)
        return in_claim_order(self._take_allowed(take, candidates, limit)[0])

    def _take_allowed(
        self, take: TakeChosen, candidates: Sequence[Candidate], limit: int
    ) -> tuple[list[MessageRow], dict[int, int]]:
        """Return the rows taken, and for each refused id the time of its token, or 0."""
        keys = {c.limit_key for c in candidates if c.limit_key is not None}
        turns, rate = self._store.turns, self._limits.rate
        buckets = turns.buckets(self._queue, keys, rate, self._now) if rate and keys else {}
        if keys and self._limits.max_in_flight:
            candidates = self._counting_cancellations(candidates)
        chosen, refused = choose(candidates, self._limits, buckets, limit)
        rows = take(chosen, now=self._now) if chosen else []
        if buckets:
            used = Counter(row.limit_key for row in rows)
            charged = {key: bucket.take(used[key]) for key, bucket in buckets.items()}
            turns.write_buckets(self._queue, charged)
        by_id = {row.id: row for row in rows}
        skipped = set(chosen) - by_id.keys()
        self._skipped |= skipped
        if skipped:  # these have not used the slot or the token for which the others would wait
            their_keys = {c.limit_key for c in candidates if c.id in skipped}
            of_their_keys = {c.id for c in candidates if c.limit_key in their_keys}
            refused = {id: at for id, at in refused.items() if id not in of_their_keys}
        return [by_id[id] for id in chosen if id in by_id], refused

    def _counting_cancellations(self, candidates: Sequence[Candidate]) -> list[Candidate]:
        """Add each key's cancellation leases. Reading them before its leases misses a discard."""
        cancellations = self._store.cancellations.stored()
        taken = Counter(c.limit_key for c in cancellations if c.queue == self._queue)
        return [c._replace(in_flight=c.in_flight + taken[c.limit_key]) for c in candidates]

    def _withdraw(self, times: dict[int, int]) -> None:
        if without_slot := [id for id, at in times.items() if not at]:
            self._store.turns.withdraw(without_slot)
        if without_token := {id: at for id, at in times.items() if at}:
            self._store.turns.reserve(without_token)
            notify_after_commit(self._connection)  # a reaper has to activate them


def choose(
    candidates: Sequence[Candidate], limits: KeyLimits, buckets: dict[str, Bucket], limit: int
) -> tuple[list[int], dict[int, int]]:
    """Return the first `limit` ids that their keys allow, and the ids that were passed over.

    Each of those has the time of its key's next token, or 0 if the key has no free lease.
    """
    chosen: list[int] = []
    refused: dict[int, int] = {}
    used: Counter[str | None] = Counter()
    for id, _, key, in_flight, _ in candidates:
        if len(chosen) == limit:
            break
        if key is not None and 0 < limits.max_in_flight <= in_flight + used[key]:
            refused[id] = 0
        elif key in buckets and buckets[key].tokens <= used[key]:
            refused[id] = buckets[key].take(used[key]).next_token_at or 0
        else:
            chosen.append(id)
            used[key] += 1
    return chosen, refused


def queues_waiting_for_keys(using: str) -> list[str]:
    """Return the queues in which a message may be waiting for a slot or a token. Reads only."""
    return for_connection(connections[using]).turns.waiting_queues(now=timing.now_ms())


def recall(using: str, id: int) -> bool:
    """Make a scheduled message due, with the first turn; return False for any other message."""
    with write_transaction(using) as (connection, now):
        store = for_connection(connection)
        if is_recalled := store.sweeps.run_now(id, now=now):
            store.turns.reserve_now(id)
            notify_after_commit(connection)
    return is_recalled


def admit_dirty_keys(using: str, *, limit: int) -> int:
    """Handle at most `limit` dirty keys, which pile up in a queue that nobody claims from."""
    turns = for_connection(connections[using]).turns
    _backfill_hidden(using, limit=limit)
    count = 0
    for queue in turns.dirty_queues():
        if count < limit:
            with write_transaction(using):
                count += turns.admit(queue, limit=limit - count)
    return count


def _backfill_hidden(using: str, *, limit: int) -> None:
    """Backfill untracked messages that claims cannot reach behind the backlog of a limited key."""
    turns, now = for_connection(connections[using]).turns, timing.now_ms()
    for queue in turns.waiting_queues(now=now):
        if turns.may_have_turn(queue, now=now):
            continue
        if ids := turns.untracked(queue, limit=limit):
            with write_transaction(using) as (connection, _):
                for id in sorted(ids):
                    turns.backfill_one(id)
                notify_after_commit(connection)
