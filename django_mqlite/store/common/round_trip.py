"""A worker's cycle in one round trip: complete some messages, and claim the next ones.

Only a database server needs it. It covers the common case. In other cases it changes nothing, and
the caller uses `settle` and `claim`.
"""

from abc import abstractmethod
from collections.abc import Mapping, Sequence
from typing import Protocol

from ...limits import QueueLimits
from ...types import Completion, Lease
from ..base.subject import Subject
from ..lanes import ClaimRequest, Declined, Lane, RoundTripResult


class RoundTrip(Subject, Protocol):
    @abstractmethod
    def complete_and_claim(
        self,
        completions: Mapping[Lease, Completion],
        request: ClaimRequest,
        *,
        clock: int | None = None,
        timeouts: tuple[float, float] | None = None,
    ) -> RoundTripResult | Declined:
        """Complete all of the leases, store their successors and claim, in one statement.

        Declines if a lease is not held, another transaction uses its row or its line, or a queue
        is missing or has limits, unless it is watched and empty. It also declines unless a
        successor's queue is a standard one without a deduplication window. `clock` replaces the
        server's time, and `timeouts` are the seconds that the server may wait for a lock and for
        this client.
        """

    @abstractmethod
    def claimable_queues(self, lanes: Sequence[Lane], *, now: int) -> dict[str, QueueLimits]:
        """Return the same as `claim.claimable_queues()`, but read only these lanes."""
