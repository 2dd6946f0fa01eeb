"""Search for the time at which the reaper next has work.

On PostgreSQL, an old transaction keeps the index entry of every lease that has ended since it
began, and the search for the next expiry reads them all. A reaper whose search is slow therefore
reads only the times around the present. A late commit can leave an earlier event, so it regularly
repeats the full search.
"""

import time

from django.db import connections

from ... import timing
from ...store import for_connection
from ...store.base.rows import NextEvents
from ...store.stores import Store
from ...store.sweeps import Probes

SLOW_MS = 10
"""The duration of a full search on the server at which the reaper narrows its searches."""

SEARCHES_APART = 20
"""The time until the next full search, as a multiple of the last one's duration."""

MAX_SECONDS = 60.0

MARGIN_MS = 250
"""Milliseconds that a narrow search extends into the past and the future."""


def next_event_in(using: str, window: SweepWindow | None = None) -> float | None:
    """Return the seconds until the next sweep, or None if nothing is scheduled. Reads only."""
    return next_events_in(using, window)[0]


def next_events_in(
    using: str, window: SweepWindow | None = None
) -> tuple[float | None, float | None]:
    """Return next_event_in(), and the seconds until a schedule created at run time is due."""
    times = (window or SweepWindow()).next_events(for_connection(connections[using]))
    now = timing.now_ms()
    sweep, tick = [None if at is None else max(0.0, (at - now) / 1000) for at in times]
    return sweep, tick


class SweepWindow:
    """The state of one reaper's searches. They cover all times as long as they are fast."""

    def __init__(self, probes: Probes | None = None) -> None:
        self.events = NextEvents(None, None)
        """The result of the last search."""
        self.since = 0
        """The time before which nothing was due at the last search; 0 while searches are fast."""
        self._narrow_until = 0.0
        self._probes = probes

    def next_events(self, store: Store) -> tuple[int | None, int | None]:
        """Return the time at which to sweep or search again, and that of the next tick."""
        now = timing.now_ms()
        if time.monotonic() < self._narrow_until:
            until = now + MARGIN_MS
            self.events = events = store.sweeps.next_events(now=now, since=self.since, until=until)
            sweep_at: int | None = until if events.sweep_at is None else events.sweep_at
        else:
            probes = None if self.since else self._probes  # they would read dead rows too
            self.events = events = store.sweeps.next_events(now=now, probes=probes)
            sweep_at = events.sweep_at
            if events.took_ms < SLOW_MS:
                self.since = 0
                return sweep_at, events.tick_at
            seconds = min(events.took_ms * SEARCHES_APART / 1000, MAX_SECONDS)
            self._narrow_until = time.monotonic() + seconds
        self.since = (now if sweep_at is None else min(now, sweep_at)) - MARGIN_MS
        return sweep_at, events.tick_at
