"""The waits of the main loop between two polls."""

import time

from ...transactions.notifier.wakeup import Wakeup
from ..running.pool import Pool

MAX_GATHER = 0.01
"""Maximum seconds that a busy worker waits for handlers, so that one commit settles all of them."""

MAX_BUSY_GATHER = 0.02
"""The longer limit while the handlers keep the CPU busy. New ones could not run any sooner."""

BUSY_SHARE = 0.6
"""The share of a core above which the process counts as busy."""

DRAIN_INTERVAL = 0.05
"""Seconds between two reads of the notifier while the worker is busy."""


class Waits:
    """Wait for a commit, a finished handler or a timer."""

    def __init__(self, wakeup: Wakeup, pool: Pool) -> None:
        self.wakeup = wakeup
        self.was_woken = False
        """True if an event ended the last wait."""
        self._pool = pool
        self._gather_seconds = 0.0
        self._started = 0
        self._drain_at = 0.0

    def gather(self, seconds: float, *, started: int) -> None:
        """Let the next wait last until all handlers have ended, at most this long.

        Quick handlers would otherwise get a commit each. `started` is the size of the last claim.
        """
        self._gather_seconds, self._started = min(seconds, MAX_GATHER), started

    def wait(self, seconds: float, *, for_messages: bool) -> None:
        gather, self._gather_seconds = self._gather_seconds, 0.0
        if self._pool.prefetch.messages:  # handlers wake the loop once none is left
            self.was_woken = self.wakeup.wait(seconds, for_messages=False)
            if not self._pool.prefetch.messages:
                self._gather(gather)
            return
        if not (gather > 0 and self._gather(gather)):
            self.was_woken = self.wakeup.wait(seconds, for_messages=for_messages)
            return
        self.was_woken = True
        if time.monotonic() >= self._drain_at:  # unread notifications pile up on PostgreSQL
            self._drain_at = time.monotonic() + DRAIN_INTERVAL
            self.wakeup.wait(0, for_messages=False)

    def _gather(self, seconds: float) -> bool:
        """Wait for the handlers, repeatedly while the process is busy; return whether any ended."""
        began_at, cpu_time = time.monotonic(), time.process_time()
        while (ended := self._pool.wait_for_all(seconds)) < self._started:
            elapsed = time.monotonic() - began_at
            is_busy = time.process_time() - cpu_time > BUSY_SHARE * elapsed
            if not (is_busy and 0 < seconds <= elapsed < MAX_BUSY_GATHER):
                break
            seconds = min(seconds, MAX_BUSY_GATHER - elapsed)
        return ended > 0
