"""Claim from a queue whose limits differ between its messages: by their key, group or cost.

store/turns/common.py explains how such a claim avoids reading the backlog of a key.
"""

from collections import Counter, defaultdict
from collections.abc import Callable, Mapping, Sequence
from functools import partial

from django.db.backends.base.base import BaseDatabaseWrapper

from ...limits.choice import Candidate, Choice
from ...limits.pauses import scope_of
from ...limits.state import KeyState, QueueLimits
from ...signals import send_dead_letter_after_commit
from ...store import for_connection
from ...store.base.rows import MessageRow, ends_with_large, in_claim_order
from ...store.turns.common import MAX_DIRTY_KEYS
from ...transactions.notifier import notify_after_commit
from ...types import start_of
from ...utils.blame import COST_TOO_HIGH
from ..support.base import get_model

MAX_EMPTY_ROUNDS = 10
"""A claim ends after this many rounds that take nothing, so that others can write."""

type TakeChosen = Callable[..., list[MessageRow]]
"""A function that locks or deletes the messages with the given ids, at the time `now`."""


class LimitedClaim:
    """The claims of one transaction, which holds the limits of the queue."""

    def __init__(self, connection: BaseDatabaseWrapper, queue: str, limits: QueueLimits) -> None:
        self.quota = limits.quota
        """The rates of the queue, with the starts of this claim. The caller stores them."""
        self.is_cut_short = False
        """True if another transaction may find the messages that take_next() has not reached."""
        self._connection = connection
        self._store = for_connection(connection)
        self._queue = queue
        self._limits = limits
        self._now = limits.at
        self._may_backfill = True
        self._is_blocked = False
        self._skipped: set[int] = set()
        """The ids that could not be taken: for example, their group is in use."""

    def take_next(self, take: TakeChosen, limit: int, *, with_large: bool) -> list[MessageRow]:
        """Take up to `limit` messages in the order of their turns; a large one is the last.

        Each round takes messages of one priority, which admits their successors.
        """
        if first_id := self._limits.backfill_from:
            self.is_cut_short = self._store.turns.continue_backfill(self._queue, first_id)
        rows: list[MessageRow] = []
        per_key, empty_rounds = 1, 0
        while (left := limit - len(rows)) > 0 and empty_rounds < MAX_EMPTY_ROUNDS:
            first = self._first(left + len(self._skipped) + 2**empty_rounds - 1, per_key)
            if first is None:
                empty_rounds += 1
                continue
            if not (candidates := [c for c in first if c.id not in self._skipped]):
                return rows
            if not with_large:
                self._skipped.update(c.id for c in candidates if c.is_large)
            taken, choice = self._take_allowed(take, self._of_one_round(candidates), left)
            self._set_aside(choice)
            rows += taken
            if ends_with_large(taken) or self._is_blocked:
                break
            empty_rounds += not taken
            per_key = max(1, (limit - len(rows)) // len(candidates))  # few keys need few rounds
        if self._limits.keys:
            self._store.turns.admit(self._queue)
        is_stopped = self._skipped or self._is_blocked or ends_with_large(rows)
        self.is_cut_short = len(rows) < limit and not is_stopped
        return rows

    def take_deferred(self, take: TakeChosen, ids: Sequence[int], limit: int) -> list[MessageRow]:
        """Take up to `limit` of the deferred messages, as far as the limits allow."""
        candidates = self._store.turns.deferred_candidates(self._queue, ids, now=self._now)
        return in_claim_order(self._take_allowed(take, candidates, limit)[0])

    def _first(self, limit: int, per_key: int) -> list[Candidate] | None:
        """Return the next messages, or None if further dirty keys may admit a higher priority."""
        turns = self._store.turns
        if self._limits.keys is None:
            return turns.heads(self._queue, now=self._now, limit=limit)
        self._may_backfill = self._may_backfill and turns.backfill_front(self._queue)
        dirty, first = turns.next_turns(self._queue, now=self._now, limit=limit, per_key=per_key)
        return first if dirty < MAX_DIRTY_KEYS else None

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

    def _take_allowed(
        self, take: TakeChosen, candidates: Sequence[Candidate], limit: int
    ) -> tuple[list[MessageRow], Choice]:
        keys = self._keys_of(candidates)
        if any(key.limits.max_in_flight for key in keys.values()):
            candidates = self._counting_cancellations(candidates)
        choice = Choice(self.quota, keys, self._paused_groups(candidates))
        choice.consider(candidates, limit)
        rows = self._start(take, choice.chosen, keys)
        # These have not used the slot, the rate or the cost for which others would wait.
        skipped = [candidate for candidate in choice.chosen if candidate.id not in rows]
        self._skipped.update(candidate.id for candidate in skipped)
        keys_left = {candidate.limit_key for candidate in skipped}
        choice.waiting = {c: at for c, at in choice.waiting.items() if c.limit_key not in keys_left}
        self._is_blocked = choice.is_blocked and not skipped
        self._fail(choice.too_costly)
        return [rows[c.id] for c in choice.chosen if c.id in rows], choice

    def _start(
        self, take: TakeChosen, chosen: Sequence[Candidate], keys: Mapping[str, KeyState]
    ) -> dict[int, MessageRow]:
        """Take the chosen messages and count their starts; return those that were free, by id."""
        ids = [candidate.id for candidate in chosen]
        rows = {row.id: row for row in take(ids, now=self._now)} if ids else {}
        self._count([candidate for candidate in chosen if candidate.id in rows], keys)
        return rows

    def _keys_of(self, candidates: Sequence[Candidate]) -> dict[str, KeyState]:
        if (defaults := self._limits.keys) is None:
            return {}
        keys = {c.limit_key for c in candidates if c.limit_key is not None}
        return self._store.key_rules.key_states(self._queue, keys, defaults, now=self._now)

    def _paused_groups(self, candidates: Sequence[Candidate]) -> set[str | None]:
        if not (self._limits.keys and self._limits.keys.has_rules):
            return set()
        scopes = {scope_of(group=c.group_id) for c in candidates if c.group_id is not None}
        stored = self._store.key_rules.pauses_of(self._queue, scopes, now=self._now)
        return {p.group for pauses in stored.values() for p in pauses if p.holds_at(self._now)}

    def _counting_cancellations(self, candidates: Sequence[Candidate]) -> list[Candidate]:
        """Add each key's cancellation leases. Reading them before its leases misses a discard."""
        own = (c for c in self._store.cancellations.stored() if c.queue == self._queue)
        taken = Counter({start_of(c.lock_token): c.limit_key for c in own}.values())
        return [c._replace(in_flight=c.in_flight + taken[c.limit_key]) for c in candidates]

    def _count(self, started: Sequence[Candidate], keys: Mapping[str, KeyState]) -> None:
        """Count the starts for the queue and for their keys."""
        costs = defaultdict(list)
        for candidate in started:
            costs[candidate.limit_key].append(candidate.cost)
        self.quota = self.quota.with_starts(len(started), sum(c.cost for c in started))
        quotas = {
            name: key.quota.with_starts(len(costs[name]), sum(costs[name]))
            for name, key in keys.items()
            if key.quota.is_set and (costs[name] or key.quota.is_restarted)
        }
        self._store.key_rules.write_quotas(self._queue, quotas)

    def _fail(self, too_costly: Mapping[Candidate, str]) -> None:
        report = partial(send_dead_letter_after_commit, self._connection.alias)
        sweeps = self._store.sweeps
        for candidate, why in too_costly.items():
            failed = sweeps.fail_waiting(candidate.id, COST_TOO_HIGH, why, now=self._now)
            if failed is None:
                self._skipped.add(candidate.id)
                continue
            report(failed, get_model("Message"), reason=COST_TOO_HIGH, description=why)
            notify_after_commit(self._connection)

    def _set_aside(self, choice: Choice) -> None:
        """Keep later claims from reading the messages that their key or their group holds back."""
        turns = self._store.turns
        if ids := [c.id for c in (*choice.paused, *choice.waiting) if not choice.waiting.get(c)]:
            turns.withdraw(ids)
        for key in {c.limit_key for c in choice.paused if c.group_id and c.limit_key}:
            turns.mark_dirty(self._queue, scope_of(key=key))  # its other groups take the turn
        if times := {c.id: at for c, at in choice.waiting.items() if at}:
            turns.reserve(times)
            notify_after_commit(self._connection)  # a reaper has to activate them
