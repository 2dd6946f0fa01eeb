"""The positions from which a worker claims while PostgreSQL cannot remove dead rows.

An old transaction keeps the index entry of every message that has been claimed since it began, and
a claim from the start of a queue reads them all. A worker that encounters many therefore remembers
its position in each queue and priority. A message can become claimable behind that position,
for example a retry, so the worker regularly starts again from the beginning.
"""

import math
import time
from collections.abc import Iterable

from ...store.round_trip import Lane, RoundTripResult
from .claim_modes import ClaimModes

MANY_ENTRIES = 5_000
"""Index entries per claim at which a worker starts to use positions. Below, the order is exact."""

SECONDS_PER_ENTRY = 5e-6
"""Seconds until the next scan from the beginning, for each entry that the last scan read."""

MAX_SECONDS = 60.0

OVERLAP = 100
"""The number of ids behind a position that are reread, because transactions commit out of order."""

SOME_ENTRIES = 1_000
"""Index entries per claim above which the position of an empty lane moves to the newest id."""

MAX_LANES = 33
"""The maximum lanes per queue: 16 priorities and their gaps. Each costs an index search."""

BEGINNING = Lane("").first_id


class ScanPositions:
    """The first id to read in each queue and priority. It is empty while claims are cheap."""

    def __init__(self) -> None:
        self.modes = ClaimModes()
        self._lanes: dict[str, list[Lane]] = {}
        """The lanes of each queue, in claim order. Together they cover every priority."""
        self._started_at = math.inf
        self._most_entries = 0
        self._highest_id = 0

    @property
    def are_outdated(self) -> bool:
        """True if it is time to look for messages behind the positions."""
        seconds = min(self._most_entries * SECONDS_PER_ENTRY, MAX_SECONDS)
        return time.monotonic() >= self._started_at + seconds

    def covers(self, queue: str) -> bool:
        """Return whether claims from the queue use positions."""
        return queue in self._lanes and self.modes.is_direct(queue)

    def is_at_beginning(self, queue: str) -> bool:
        """Return whether the next claim from the queue may read all of its dead entries."""
        return self.covers(queue) and any(lane.first_id == BEGINNING for lane in self._lanes[queue])

    def lanes(self, queues: Iterable[str]) -> list[Lane]:
        """Return the ranges to read, in claim order."""
        if self.are_outdated:
            self.start_again()
        return [
            lane
            for queue in queues
            for lane in (self._lanes[queue] if self.covers(queue) else [Lane(queue)])
        ]

    def start_again(self) -> None:
        """Return to the beginning; keep the priorities unless claims have become cheap."""
        if self._most_entries < MANY_ENTRIES:
            self._lanes, self._highest_id = {}, 0
        for lanes in self._lanes.values():
            lanes[:] = [lane._replace(first_id=BEGINNING) for lane in lanes]
        self._started_at, self._most_entries = math.inf, 0

    def advance(self, result: RoundTripResult) -> None:
        """Move the positions past the messages that a claim has taken or found to be gone."""
        self.modes.record_claimed(row.queue for row in result.rows)
        if not self._lanes and result.entries_read < MANY_ENTRIES:
            return
        if result.first_large is not None:  # the messages after it are given back
            return
        self._started_at = min(self._started_at, time.monotonic())
        self._most_entries = max(self._most_entries, result.entries_read)
        last_ids = {(row.queue, row.priority): row.id for row in result.rows}
        for (queue, priority), id in last_ids.items():
            self._highest_id = max(self._highest_id, id)
            self._separate(queue, priority)
            self._move(Lane(queue, priority, priority), id)
        newest_id = 0  # a position that stays behind also finds the messages that commit late
        if result.entries_read > SOME_ENTRIES:
            newest_id = result.newest_id or self._highest_id
        for lane in result.emptied:
            if lane.queue not in self._lanes:
                self._separate(lane.queue, 0)
            self._move(lane, newest_id)

    def _separate(self, queue: str, priority: int) -> None:
        """Give the priority a lane of its own, in which a claim reads no earlier index entry."""
        lanes = []
        for lane in self._lanes.get(queue, [Lane(queue)]):
            _, highest, lowest, first_id = lane
            if highest >= priority >= lowest:
                parts = ((highest, priority + 1), (priority, priority), (priority - 1, lowest))
                lanes += [Lane(queue, high, low, first_id) for high, low in parts if high >= low]
            else:
                lanes.append(lane)
        if len(lanes) <= MAX_LANES:
            self._lanes[queue] = lanes

    def _move(self, read: Lane, id: int) -> None:
        """Move the lanes within the priorities of `read` forward to the id."""
        lanes = self._lanes[read.queue]
        for place, (queue, highest, lowest, first_id) in enumerate(lanes):
            if read.highest_priority >= highest and lowest >= read.lowest_priority:
                lanes[place] = Lane(queue, highest, lowest, max(first_id, id - OVERLAP))
