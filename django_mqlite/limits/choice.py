"""Decide which of the next messages of a queue may start."""

from collections import Counter
from collections.abc import Container, Iterable, Mapping
from typing import NamedTuple

from .quota import Quota
from .state import KeyState


class Candidate(NamedTuple):
    """A message that a claim may take; `in_flight` is the number of leases of its limit key."""

    id: int
    priority: int
    limit_key: str | None
    in_flight: int
    group_id: str | None = None
    cost: int = 1
    is_large: bool = False


class Choice:
    """The decision about each candidate, until `limit` are chosen or the queue's cost is used up.

    A message is chosen only if all limits allow it, so one that waits uses none of them. No message
    overtakes one that waits for a cost rate that they share, or cheap ones would starve it.
    """

    def __init__(
        self, quota: Quota, keys: Mapping[str, KeyState], paused_groups: Container[str | None]
    ) -> None:
        self.chosen: list[Candidate] = []
        self.paused: list[Candidate] = []
        self.waiting: dict[Candidate, int] = {}
        """The time at which the rates of its key allow it; 0 if it waits for other messages."""
        self.too_costly: dict[Candidate, str] = {}
        """The limit that its cost exceeds, as text."""
        self.is_blocked = False
        """True if the next candidate waits for the cost rate of the queue."""
        self._quota, self._keys, self._paused_groups = quota, dict(keys), paused_groups
        self._cost_left = quota.cost_left
        self._started: Counter[str] = Counter()
        self._closed: set[str] = set()

    def consider(self, candidates: Iterable[Candidate], limit: int) -> None:
        for candidate in candidates:
            if len(self.chosen) == limit or self.is_blocked:
                return
            self._decide(candidate)

    def _decide(self, candidate: Candidate) -> None:
        key = None if candidate.limit_key is None else self._keys.get(candidate.limit_key)
        if candidate.group_id in self._paused_groups or (key and key.pauses):
            self.paused.append(candidate)
        elif exceeded := exceeded_limit(candidate.cost, self._quota, key and key.quota):
            self.too_costly[candidate] = exceeded
        elif key and (until := self._wait_of(candidate, key)) is not None:
            self.waiting[candidate] = until
            self._closed.add(key.key)
        elif candidate.cost > self._cost_left:
            self.is_blocked = True
        else:
            self.chosen.append(candidate)
            self._cost_left -= candidate.cost
            if key:
                self._started[key.key] += 1
                self._keys[key.key] = key._replace(quota=key.quota.with_starts(1, candidate.cost))

    def _wait_of(self, candidate: Candidate, key: KeyState) -> int | None:
        in_flight = candidate.in_flight + self._started[key.key]
        if key.key in self._closed or 0 < key.limits.max_in_flight <= in_flight:
            return 0
        opens_at = key.quota.opens_at(candidate.cost)
        return opens_at if opens_at > key.quota.at else None


def exceeded_limit(cost: int, of_queue: Quota, of_key: Quota | None) -> str | None:
    """Return the limit that a call with this cost can never meet, as text."""
    for owner, quota in (("its queue", of_queue), ("its limit key", of_key)):
        for rate in quota.cost_rates if quota else ():
            if cost > rate.count:
                return f"its cost of {cost:,} is above the cost_rate {rate} of {owner}"
    return None
