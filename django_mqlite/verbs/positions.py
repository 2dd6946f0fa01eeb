"""The positions from which a worker claims while PostgreSQL cannot remove dead rows.

An old transaction keeps the index entry of every message that has been claimed since it began, and
a claim from the start of a queue reads them all. A worker that meets many therefore remembers how
far it has come in each queue and priority. A message can become claimable behind that position,
for example a retry, so the worker regularly starts again from the beginning.
"""

import math
import time
from collections.abc import Iterable, Iterator

from ..store.lanes import Exchange, Lane

MANY_ENTRIES = 5_000
"""Index entries per claim from which a worker uses positions. Below it, the order is exact."""

SECONDS_PER_ENTRY = 5e-6
"""The time until the next start from the beginning, per entry that the last one has read."""

MAX_SECONDS = 60.0

OVERLAP = 100
"""The ids behind a position that are read again, because transactions commit out of order."""

MAX_PRIORITIES = 16
"""The priorities of a queue that get a position; each costs a claim two index searches."""


class Positions:
    """The first id to read in each queue and priority. It is empty while claims are cheap."""

    def __init__(self) -> None:
        self.declined: set[str] = set()
        """The queues that are missing or have limits, and so need the general statements."""
        self._first_ids: dict[str, dict[int, int | None]] = {}
        """By queue and priority; None is the beginning."""
        self._started_at = math.inf
        self._most_entries = 0

    def covers(self, queue: str) -> bool:
        """Return whether claims from the queue use positions."""
        return queue in self._first_ids and queue not in self.declined

    def is_at_beginning(self, queue: str) -> bool:
        """Return whether the next claim from the queue may read all of its dead entries."""
        return self.covers(queue) and None in self._first_ids[queue].values()

    def lanes(self, queues: Iterable[str]) -> list[Lane]:
        """Return the ranges to read, in claim order."""
        seconds = min(self._most_entries * SECONDS_PER_ENTRY, MAX_SECONDS)
        if time.monotonic() >= self._started_at + seconds:
            self.start_again()
        return [lane for queue in queues for lane in self._lanes_of(queue)]

    def start_again(self) -> None:
        """Return to the beginning; keep the priorities unless claims have become cheap."""
        if self._most_entries < MANY_ENTRIES:
            self._first_ids = {}
        self._first_ids = {queue: dict.fromkeys(ids) for queue, ids in self._first_ids.items()}
        self._started_at, self._most_entries = math.inf, 0

    def _lanes_of(self, queue: str) -> Iterator[Lane]:
        rest = Lane(queue)
        if self.covers(queue):
            for priority, first_id in sorted(self._first_ids[queue].items(), reverse=True):
                if priority < rest.highest_priority:
                    yield rest._replace(lowest_priority=priority + 1)
                yield Lane(queue, priority, priority, first_id or rest.first_id)
                if priority == rest.lowest_priority:
                    return
                rest = rest._replace(highest_priority=priority - 1)
        yield rest

    def advance(self, exchange: Exchange) -> None:
        """Move the positions behind the messages that a claim has taken or found to be gone."""
        if not self._first_ids and exchange.entries_read < MANY_ENTRIES:
            return
        self._started_at = min(self._started_at, time.monotonic())
        self._most_entries = max(self._most_entries, exchange.entries_read)
        for row in exchange.rows:
            self._move(row.queue, row.priority, row.id)
        for lane in exchange.emptied:
            for priority, first_id in self._of(lane.queue).items():
                if lane.lowest_priority <= priority <= lane.highest_priority:
                    newest = exchange.newest_id
                    self._move(lane.queue, priority, newest or (first_id or 0) + OVERLAP)

    def _of(self, queue: str) -> dict[int, int | None]:
        return self._first_ids.setdefault(queue, {0: None})

    def _move(self, queue: str, priority: int, id: int) -> None:
        first_ids = self._of(queue)
        if priority in first_ids or len(first_ids) < MAX_PRIORITIES:
            first_ids[priority] = id - OVERLAP
