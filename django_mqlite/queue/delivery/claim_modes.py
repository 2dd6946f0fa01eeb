"""Track which queues a worker on PostgreSQL can claim from in one round trip.

A round trip cannot enforce limits, so each queue is in one of three modes:

- *direct*, the initial mode: a round trip claims from it.
- *declined*: it has limits or is missing, so the whole claim needs a transaction.
- *watched*: it was declined, but is empty. A round trip accepts it while it is empty or has no
  limits, so that one idle queue with limits does not slow down all the others.
"""

from collections.abc import Iterable, Mapping
from typing import Literal

from ...limits import QueueLimits

WATCH_INTERVAL = 1.0
"""Seconds between two attempts to watch declined queues. A queue can look empty while its messages
wait for limits per key. Each attempt to watch it wastes a round trip, which declines it again."""


class ClaimModes:
    """The mode of each queue. Only the `record_` methods change it."""

    def __init__(self) -> None:
        self._modes: dict[str, Literal["declined", "watched"]] = {}  # all others are direct
        self._watch_at = 0.0

    def is_direct(self, queue: str) -> bool:
        return queue not in self._modes

    def allow_round_trip(self, queues: Iterable[str]) -> bool:
        return "declined" not in map(self._modes.get, queues)

    def watched(self, queues: Iterable[str]) -> set[str]:
        return {q for q in queues if self._modes.get(q) == "watched"} if self._modes else set()

    def record_declined(self, queues: Iterable[str]) -> None:
        self._modes.update(dict.fromkeys(queues, "declined"))

    def record_expected(self, queues: Iterable[str]) -> None:
        """Decline watched queues that may get a message in the transaction of the next claim."""
        if self._modes:
            self.record_declined(self.watched(queues))

    def record_claimed(self, queues: Iterable[str]) -> None:
        """Make watched queues direct if a round trip has claimed from them: they have no limits."""
        for queue in self.watched(queues):
            del self._modes[queue]

    def record_query(self, claimable: Mapping[str, QueueLimits], *, now: float) -> None:
        """Make the queues with messages direct or declined, and watch the empty declined ones."""
        for queue in claimable:
            self._modes.pop(queue, None)
        if "declined" in self._modes.values() and now >= self._watch_at:
            self._watch_at = now + WATCH_INTERVAL
            self._modes = dict.fromkeys(self._modes, "watched")
        self.record_declined(queue for queue, limits in claimable.items() if limits.is_set)
