"""Delete the dead letters beyond their queue's limits, in steps of bounded cost.

They are counted by reads, without the write lock, so a queue can exceed a limit between two counts.
Running totals would need triggers, and transactions on PostgreSQL would wait to update them.
"""

from collections.abc import Callable
from dataclasses import dataclass, field

from django.db import connections
from django.db.backends.base.base import BaseDatabaseWrapper

from ... import timing
from ...conf import get_settings
from ...store import for_connection
from ...store.base.rows import Bounds, Finish
from ...store.base.rules import BATCH_BYTES

STEP = 1_000
"""Maximum dead letters that are counted in one step."""

PAUSE_MS, LETTERS_PER_PAUSE = 10_000, 10_000
"""The next count waits 10 s per 10,000 dead letters, so that counts stay cheap."""


@dataclass(slots=True)
class _Count:
    """A count of a queue's dead letters, from the newest to the first that exceeds a limit."""

    bounds: Bounds
    position: Finish = field(default_factory=Finish)
    letters: int = 0
    size: int = 0
    ended_at: int | None = None
    batches_left: int = 0
    """Steps in which dead letters up to `position` may be deleted without a new count."""

    def advance(self, connection: BaseDatabaseWrapper, *, now: int, limit: int) -> int:
        """Count at most `limit` more dead letters; return the number that were read."""
        queue, _, max_count, max_bytes = self.bounds
        at, id = self.position
        if max_count > 0:
            limit = min(limit, max_count - self.letters + 1)
        rows = for_connection(connection).retention.sizes_before(
            queue, self.position, with_sizes=max_bytes > 0, limit=limit
        )
        for at, id, size in rows:  # noqa: B007 - the last position is kept
            self.letters += 1
            self.size += size
            if 0 < max_count < self.letters or 0 < max_bytes < self.size:
                self.batches_left = max(1, self.letters // STEP)
                break
        self.position = Finish(at, id)
        if self.batches_left or len(rows) < limit:
            self.ended_at = now
        return len(rows)

    def is_outdated(self, now: int) -> bool:
        if self.ended_at is None or self.batches_left:
            return False
        return abs(now - self.ended_at) >= self.letters // LETTERS_PER_PAUSE * PAUSE_MS


class Retention:
    """The progress of one reaper in counting the dead letters of queues that limit them.

    A count moves towards older deaths, so anything it selects exceeded the limit when it began.
    A redrive or a purge may make room after that, so a long deletion alternates with new counts.
    """

    def __init__(self) -> None:
        self._counts: dict[Bounds, _Count] = {}
        self._stuck: dict[str, int] = {}
        """Queues whose last full batch deleted nothing, and when. They are skipped for PAUSE_MS."""
        self.is_unfinished = False
        """True if the next step should follow soon."""

    @property
    def _is_counting(self) -> bool:
        return any(count.ended_at is None for count in self._counts.values())

    def step(
        self, connection: BaseDatabaseWrapper, delete: Callable[[list[int]], int], *, limit: int
    ) -> int:
        """Count further, and call `delete` with at most `limit` ids; return its result."""
        now = timing.now_ms()
        self._stuck = {queue: at for queue, at in self._stuck.items() if 0 <= now - at < PAUSE_MS}
        all_bounds = [b for b in _bounds_of_queues(connection) if b.queue not in self._stuck]
        self._start_counts(all_bounds, now)
        try:
            self._advance_counts(connection, now)
            ids, filled_by = self._next_batch(connection, all_bounds, now=now, limit=limit)
            deleted = delete(ids)
        except BaseException:
            self._counts.clear()  # they may be outdated when the database works again
            raise
        if filled_by and not deleted:
            self._stuck[filled_by.queue] = now
        self._use_up_batch()
        self.is_unfinished = self._is_counting or filled_by is not None
        return deleted

    def _use_up_batch(self) -> None:
        """Use up one step of each count that found excess, even if another queue had the batch."""
        for bounds, count in self._counts.items():
            if count.batches_left == 1:
                self._counts[bounds] = _Count(bounds)
            elif count.batches_left:
                count.batches_left -= 1

    def _advance_counts(self, connection: BaseDatabaseWrapper, now: int) -> None:
        left = STEP
        for count in self._counts.values():
            if count.ended_at is None and left > 0:
                left -= count.advance(connection, now=now, limit=left)
            if count.batches_left:  # delete its excess before the count becomes outdated
                return

    def _start_counts(self, all_bounds: list[Bounds], now: int) -> None:
        """Start counts for new limits. Repeat others once all have ended, so that none starves."""
        known = self._counts
        if not self._is_counting:
            known = {bounds: count for bounds, count in known.items() if not count.is_outdated(now)}
        self._counts = {
            bounds: known.get(bounds) or _Count(bounds)
            for bounds in all_bounds
            if bounds.max_count > 0 or bounds.max_bytes > 0
        }

    def _next_batch(
        self, connection: BaseDatabaseWrapper, all_bounds: list[Bounds], *, now: int, limit: int
    ) -> tuple[list[int], Bounds | None]:
        """Return the ids to delete, and the limits of the queue that filled the batch, if any."""
        ids: list[int] = []
        size = 0
        for bounds in all_bounds:
            count = self._counts.get(bounds)
            cutoffs = [Finish(at=now - bounds.max_age_ms)] if bounds.max_age_ms > 0 else []
            if count and count.batches_left:
                cutoffs.append(count.position)
            if not cutoffs:
                continue
            for id, body_size in for_connection(connection).retention.dead_letters_until(
                bounds.queue, max(cutoffs), limit=limit - len(ids)
            ):
                ids.append(id)
                size += body_size
                if len(ids) == limit or size >= BATCH_BYTES:
                    return ids, bounds
            if count:
                count.batches_left = 0
        return ids, None


def queues_without_bounds(using: str) -> list[str]:
    """Return the queues that have dead letters, and no limit that would ever delete them."""
    bounds = _bounds_of_queues(connections[using])
    return [own.queue for own in bounds if max(own.max_age_ms, own.max_count, own.max_bytes) <= 0]


def _bounds_of_queues(connection: BaseDatabaseWrapper) -> list[Bounds]:
    """Return the limits of each queue that has dead letters; 0 or less is no limit."""
    settings = get_settings()
    return [
        Bounds(
            queue=own.queue,
            max_age_ms=own.max_age_ms or settings.dlq_max_age_ms,
            max_count=own.max_count or settings.dlq_max_count,
            max_bytes=own.max_bytes or settings.dlq_max_bytes,
        )
        for own in for_connection(connection).retention.dead_letter_bounds()
    ]
