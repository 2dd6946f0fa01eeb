"""Find the messages of a claim that has committed although the worker received an error."""

import math
import time

from ...models import Message
from ...queue.delivery.claim import of_leases
from ...queue.workers import held_leases

CHECKS = 60
CHECK_INTERVAL = 1.0
"""Seconds between two searches. One is not enough, because the server may commit the claim after
the connection has broken."""


class LostClaims:
    """The claims that may have been committed although they raised an error.

    Their messages would stay locked until their leases expire, and lose an attempt without having
    run. All lock tokens of a claim begin with its *secret*, by which they are found.
    """

    def __init__(self, using: str, worker: str) -> None:
        self._using = using
        self._worker = worker
        self.checks_left: dict[str, int] = {}
        """The searches that are left for each claim, by its secret."""
        self._check_at = math.inf

    @property
    def are_unchecked(self) -> bool:
        """True if the worker has not reached the database since such a claim."""
        return self._check_at == 0

    def add(self, secret: str) -> None:
        self.checks_left[secret] = CHECKS
        self._check_at = 0

    def recover(self) -> list[Message]:
        """Return the messages of the claims that have committed, each once. Reads only."""
        if time.monotonic() < self._check_at:
            return []
        held = [held.lease for held in held_leases(self._using, [self._worker])]
        leases = [lease for lease in held if lease.lock_token.startswith(tuple(self.checks_left))]
        messages = of_leases(self._using, leases)
        self.checks_left = {
            secret: left - 1
            for secret, left in self.checks_left.items()
            if left > 1 and not any(lease.lock_token.startswith(secret) for lease in leases)
        }
        self._check_at = time.monotonic() + CHECK_INTERVAL
        return messages
