"""Find the dead letters beyond their queue's limits, in steps of bounded cost."""

from dataclasses import dataclass, field
from typing import Any

from .. import timing
from ..conf import get_settings
from ..store import for_connection
from ..store.rows import Bounds, Death

STEP = 1_000
"""Maximum dead letters that are counted in one step."""

PAUSE_MS, LETTERS_PER_PAUSE = 10_000, 10_000
"""A queue is counted again after 10 s for every 10,000 dead letters, so that counts stay cheap."""


@dataclass(slots=True)
class _Count:
    """A count of a queue's dead letters, from the newest to the first that exceeds a limit."""

    bounds: Bounds
    position: Death = field(default_factory=Death)
    letters: int = 0
    size: int = 0
    ended_at: int | None = None
    has_excess: bool = False
    """True while dead letters up to `position` remain to be deleted."""

    def advance(self, connection: Any, *, now: int, limit: int) -> int:
        """Count at most `limit` more dead letters; return the number that were read."""
        queue, _, max_count, max_bytes = self.bounds
        at, id = self.position
        rows = for_connection(connection).retention.SIZES_BEFORE.all(
            connection, queue=queue, at=at, id=id, with_sizes=max_bytes > 0, limit=limit
        )
        for at, id, size in rows:  # noqa: B007 - the last position is kept
            self.letters += 1
            self.size += size
            if 0 < max_count < self.letters or 0 < max_bytes < self.size:
                self.has_excess = True
                break
        self.position = Death(at, id)
        if self.has_excess or len(rows) < limit:
            self.ended_at = now
        return len(rows)

    def is_outdated(self, now: int) -> bool:
        if self.ended_at is None or self.has_excess:
            return False
        return abs(now - self.ended_at) >= self.letters // LETTERS_PER_PAUSE * PAUSE_MS


class Retention:
    """The progress of one reaper in counting the dead letters of queues that limit them.

    A count moves towards older deaths, so it includes only dead letters that existed at its start.
    The excess that it finds was therefore an excess then, whatever other reapers have deleted.
    """

    def __init__(self) -> None:
        self._counts: dict[Bounds, _Count] = {}

    @property
    def is_counting(self) -> bool:
        """True if a count needs another step."""
        return any(count.ended_at is None for count in self._counts.values())

    def find_excess(self, connection: Any, *, limit: int) -> list[int]:
        """Count one step further; return at most `limit` ids of dead letters to delete."""
        now, all_bounds = timing.now_ms(), _bounds_of_queues(connection)
        self._start_counts(all_bounds, now)
        left = STEP
        for count in self._counts.values():
            if count.ended_at is None and left > 0:
                left -= count.advance(connection, now=now, limit=left)
        ids: list[int] = []
        for bounds in all_bounds:
            if len(ids) < limit:
                ids += self._excess_of(connection, bounds, now=now, limit=limit - len(ids))
        return ids

    def _start_counts(self, all_bounds: list[Bounds], now: int) -> None:
        """Start counts for new limits. Repeat others once all have ended, so that none starves."""
        known = self._counts
        if not self.is_counting:
            known = {bounds: count for bounds, count in known.items() if not count.is_outdated(now)}
        self._counts = {
            bounds: known.get(bounds) or _Count(bounds)
            for bounds in all_bounds
            if bounds.max_count > 0 or bounds.max_bytes > 0
        }

    def _excess_of(self, connection: Any, bounds: Bounds, *, now: int, limit: int) -> list[int]:
        count = self._counts.get(bounds)
        cutoffs = [count.position] if count and count.has_excess else []
        if bounds.max_age_ms > 0:
            cutoffs.append(Death(at=now - bounds.max_age_ms))
        if not cutoffs:
            return []
        ids: list[int] = for_connection(connection).retention.dead_letters_until(
            connection, bounds.queue, max(cutoffs), limit=limit
        )
        if count and len(ids) < limit:
            count.has_excess = False
        return ids


def _bounds_of_queues(connection: Any) -> list[Bounds]:
    """Return the limits of each queue that has dead letters; 0 or less is no limit."""
    settings = get_settings()
    return [
        Bounds(
            queue=own.queue,
            max_age_ms=own.max_age_ms or settings.dlq_max_age_ms,
            max_count=own.max_count or settings.dlq_max_count,
            max_bytes=own.max_bytes or settings.dlq_max_bytes,
        )
        for own in for_connection(connection).retention.dead_letter_bounds(connection)
    ]
