"""Renew and end the cancellation leases of this worker's discarded and overrunning deliveries.

A discard ends the lease, but the handler may still be running. A *cancellation lease* replaces the
lease until the handler stops, so that the next message of its group does not start beside it.
"""

import math
import time
from collections.abc import Iterable

from ... import timing
from ...models import Message
from ...queue.delivery.cancellation_leases import end_cancellations, renew_cancellations
from ...types import State

RETRY_AFTER = 0.05
"""Seconds until the next attempt to end a cancellation lease that another transaction uses."""

RETRIES_AT_EXIT = 20
"""The number of such attempts that an exit waits for: one second in all."""


def may_be_discarded(message: Message) -> bool:
    """Return False if the handler's own settle is known to have ended the lease."""
    delivery = message.delivery
    return delivery.claim.is_lost or not (delivery.is_settled or message.state == State.COMPLETED)


class StoppedCalls:
    """The deliveries whose code has stopped and which may have been discarded."""

    def __init__(self, using: str) -> None:
        self._using = using
        self.tokens: set[str] = set()

    @property
    def retry_at(self) -> float:
        """The monotonic time by which end_cancellations() has to be called again."""
        return time.monotonic() + RETRY_AFTER if self.tokens else math.inf

    def add(self, message: Message) -> None:
        for own in message.delivery.members or (message,):
            if own.claimed_token is not None and may_be_discarded(own):
                self.tokens.add(own.claimed_token)

    def end_cancellations(self) -> None:
        """End their cancellation leases, so that the messages behind them become claimable."""
        if self.tokens:
            self.tokens = end_cancellations(self._using, self.tokens)

    def retry_before_exit(self) -> None:
        """Wait briefly for leases that a heartbeat may be renewing; any that remain will expire."""
        for _ in range(RETRIES_AT_EXIT):
            if not self.tokens:
                return
            time.sleep(RETRY_AFTER)
            self.end_cancellations()


class CancellationRenewal:
    """The renewal of cancellation leases: at once, then whenever a third of the time has passed.

    Each replaces a lease that may be about to expire, so its first renewal cannot wait.
    """

    def __init__(self, using: str) -> None:
        self._using = using
        self._due_at: dict[str, float] = {}
        """The time of the next renewal by lock token, in epoch milliseconds."""

    def renew(self, without_lease: Iterable[Message]) -> None:
        """Renew those that are due, given the running messages whose leases have ended."""
        now = timing.now_ms()
        self._due_at = {
            token: self._due_at.get(token, now)
            for message in without_lease
            if (token := message.claimed_token) and may_be_discarded(message)
        }
        if due := [token for token, at in self._due_at.items() if at <= now]:
            until = renew_cancellations(self._using, due)
            self._due_at |= {token: now + (until.get(token, math.inf) - now) / 3 for token in due}
