"""Give a worker time to renew an expired lease before the reaper releases it.

No worker can renew while the database *stalls*: the write lock is held, or the server is away.
Releasing all expired leases right after a stall would run healthy handlers a second time. The
reaper detects a stall as a long gap between two of its own transactions, and extends the grace
period.
"""

import time
from collections import deque
from collections.abc import Callable, Collection

from django.db import connections

from ...store.base.rows import LateLease
from ...types import Lease
from ...utils.engines import engine_of

MIN_GRACE = 0.5
"""Seconds that every late worker gets, because an idle reaper does not notice a write lock."""

START_GRACE = {"sqlite": 5.0, "postgresql": 15.0, "libsql": 15.0}
"""Seconds that workers get after the start of a reaper, which may have followed a stall.

A worker may need 10 s to give up a connection to a server."""

STALL = 1.5
"""The shortest gap that counts as a stall, in seconds. An idle reaper queries once a second."""

MAX_CREDIT = 0.2
"""The most seconds that one transaction of the reaper takes off a grace period. A longer gap since
the last one may have been a stall. Each takes some off, so the period ends even on a database that
stalls all the time."""


class LateLeases:
    """The grace periods of the expired leases that one reaper has seen."""

    def __init__(self, using: str) -> None:
        connection = connections[using]
        self._start_grace = START_GRACE[engine_of(connection).name]
        self.own_tokens: Callable[[], Collection[str | None]] = tuple
        """Return the tokens of this process's deliveries, which it never releases."""
        self.is_waiting = False
        """True while a grace period is running."""
        self._started_at = self._available_at = self._checked_at = time.monotonic()
        self._stalls: deque[tuple[float, float]] = deque(maxlen=100)
        """The end and the length of the latest stalls."""
        self._seconds_left: dict[tuple[Lease, int], float] = {}

    def record_availability(self) -> None:
        """Record that the database has just answered."""
        now = time.monotonic()
        if now - self._available_at >= STALL:
            self._stalls.append((now, now - self._available_at))
        self._available_at = now

    def keep(self, leases: list[LateLease]) -> list[LateLease]:
        """Return the leases that must not be released yet. Call it in a write transaction."""
        self.record_availability()
        credit = min(self._available_at - self._checked_at, MAX_CREDIT)
        self._checked_at, self.is_waiting = self._available_at, False
        known, self._seconds_left = self._seconds_left, {}
        own, kept = self.own_tokens(), []
        for late in leases:
            key = late.lease, late.locked_until
            is_exempt = late.is_in_use or late.lease.lock_token in own
            left = known[key] - (0 if is_exempt else credit) if key in known else self._grace(late)
            self._seconds_left[key] = left
            if is_exempt or left > 0:
                kept.append(late)
                self.is_waiting |= not is_exempt
        return kept

    def _grace(self, late: LateLease) -> float:
        now, lease = self._available_at, late.lock_duration_ms / 1_000
        stalled = sum(length for end, length in self._stalls if end > now - lease)
        unobserved = self._started_at + min(lease, self._start_grace) - now
        return max(MIN_GRACE, min(lease, stalled), unobserved)
