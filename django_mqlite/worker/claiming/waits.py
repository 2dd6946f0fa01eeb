"""The waits of the main loop between two polls."""

import time

from ...doorbell.wakeup import Wakeup
from ..delivery.pool import Pool

MAX_GATHER = 0.01
"""Maximum seconds that a busy worker waits for handlers, so that one commit settles all of them."""

DRAIN_INTERVAL = 0.05
"""Seconds between two reads of the doorbell while the worker is busy."""


class Waits:
    """Wait for a commit, a finished handler or a timer."""

    def __init__(self, wakeup: Wakeup, pool: Pool) -> None:
        self.wakeup = wakeup
        self.was_woken = False
        """True if an event ended the last wait."""
        self._pool = pool
        self._gather_seconds = 0.0
        self._drain_at = 0.0

    def gather(self, seconds: float) -> None:
        """Let the next wait last until all handlers have ended, at most this long.

        Quick handlers would otherwise get a commit each.
        """
        self._gather_seconds = min(seconds, MAX_GATHER)

    def wait(self, seconds: float, *, for_messages: bool) -> None:
        gather, self._gather_seconds = self._gather_seconds, 0.0
        if self._pool.prefetch.messages:  # handlers wake the loop once none is left
            self.was_woken = self.wakeup.wait(seconds, for_messages=False)
            if not self._pool.prefetch.messages:
                self._pool.wait_for_all(gather)
            return
        if not (gather > 0 and self._pool.wait_for_all(gather)):
            self.was_woken = self.wakeup.wait(seconds, for_messages=for_messages)
            return
        self.was_woken = True
        if time.monotonic() >= self._drain_at:  # unread notifications pile up on PostgreSQL
            self._drain_at = time.monotonic() + DRAIN_INTERVAL
            self.wakeup.wait(0, for_messages=False)
