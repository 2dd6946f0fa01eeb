"""The positions from which a worker claims while PostgreSQL cannot remove dead rows.

An old transaction keeps the index entry of every message that has been claimed since it began, and
a claim from the start of a queue reads them all. A worker that encounters many therefore remembers
its position in each queue and priority. A message can become claimable behind that position,
for example a retry, so the worker regularly starts again from the beginning.
"""

import math
import time
from collections.abc import Iterable, Mapping
from typing import Literal

from ...limits import QueueLimits
from ...store.round_trip import RoundTripResult, ScanRange

MANY_ENTRIES = 5_000
"""Index entries per claim at which a worker starts to use positions. Below, the order is exact."""

SECONDS_PER_ENTRY = 5e-6
"""Seconds until the next scan from the beginning, for each entry that the last scan read."""

MAX_SECONDS = 60.0

OVERLAP = 100
"""The number of ids behind a position that are reread, because transactions commit out of order."""

SOME_ENTRIES = 1_000
"""Index entries per claim above which the position of an empty range moves to the newest id."""

MAX_RANGES = 33
"""The maximum scan ranges per queue: 16 priorities and their gaps. Each costs an index search."""

BEGINNING = ScanRange("").first_id


WATCH_INTERVAL = 1.0
"""Seconds between two attempts to watch declined queues. A queue can look empty while its messages
wait for limits per key. Each attempt to watch it wastes a round trip, which declines it again."""


class ClaimModes:
    """The queues that allow a round trip. Only the `record_` methods change a mode.

    A round trip cannot enforce limits, so each queue is in one of three modes:

    - *direct*, the initial mode: a round trip claims from it.
    - *declined*: it has limits or is missing, so the whole claim needs a transaction.
    - *watched*: it was declined, but is empty. A round trip accepts it while it is empty or has no
      limits, so that one idle queue with limits does not slow down all the others.
    """

    def __init__(self) -> None:
        self.indirect: dict[str, Literal["declined", "watched"]] = {}
        """The modes of the queues that are not direct."""
        self._watch_at = 0.0

    def is_direct(self, queue: str) -> bool:
        return queue not in self.indirect

    def allow_round_trip(self, queues: Iterable[str]) -> bool:
        return "declined" not in map(self.indirect.get, queues)

    def watched(self, queues: Iterable[str]) -> set[str]:
        return {q for q in queues if self.indirect.get(q) == "watched"}

    def record_declined(self, queues: Iterable[str]) -> None:
        self.indirect.update(dict.fromkeys(queues, "declined"))

    def record_expected(self, queues: Iterable[str]) -> None:
        """Decline watched queues that may get a message in the transaction of the next claim."""
        self.record_declined(self.watched(queues))

    def record_claimed(self, queues: Iterable[str]) -> None:
        """Make watched queues direct if a round trip has claimed from them: they have no limits."""
        for queue in self.watched(queues):
            del self.indirect[queue]

    def record_query(self, claimable: Mapping[str, QueueLimits], *, now: float) -> None:
        """Make the queues with messages direct or declined, and watch the empty declined ones."""
        for queue in claimable:
            self.indirect.pop(queue, None)
        if "declined" in self.indirect.values() and now >= self._watch_at:
            self._watch_at = now + WATCH_INTERVAL
            self.indirect = dict.fromkeys(self.indirect, "watched")
        self.record_declined(queue for queue, limits in claimable.items() if limits.is_set)


class ScanPositions:
    """The first id to read in each queue and priority. It is empty while claims are cheap."""

    def __init__(self) -> None:
        self.modes = ClaimModes()
        self.are_in_use = False
        """True from an expensive claim until claims have become cheap again."""
        self._ranges: dict[str, list[ScanRange]] = {}
        """The scan ranges of each queue, in claim order. Together they cover every priority."""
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
        return queue in self._ranges and self.modes.is_direct(queue)

    def is_at_beginning(self, queue: str) -> bool:
        """Return whether the next claim from the queue may read all of its dead entries."""
        return self.covers(queue) and any(r.first_id == BEGINNING for r in self._ranges[queue])

    def ranges(self, queues: Iterable[str]) -> list[ScanRange]:
        """Return the ranges to read, in claim order."""
        if not self.are_in_use:
            return list(map(ScanRange, queues))
        if self.are_outdated:
            self.start_again()
        return [
            scan
            for queue in queues
            for scan in (self._ranges[queue] if self.covers(queue) else [ScanRange(queue)])
        ]

    def start_again(self) -> None:
        """Return to the beginning; keep the priorities unless claims have become cheap."""
        if self._most_entries < MANY_ENTRIES:
            self.are_in_use, self._ranges, self._highest_id = False, {}, 0
        for ranges in self._ranges.values():
            ranges[:] = [scan._replace(first_id=BEGINNING) for scan in ranges]
        self._started_at, self._most_entries = math.inf, 0

    def advance(self, result: RoundTripResult) -> None:
        """Move the positions past the messages that a claim has taken or found to be gone."""
        if self.modes.indirect:
            self.modes.record_claimed(row.queue for row in result.rows)
        if not self._ranges and result.entries_read < MANY_ENTRIES:
            return
        if result.first_large is not None:  # the messages after it are given back
            return
        self.are_in_use = True
        self._started_at = min(self._started_at, time.monotonic())
        self._most_entries = max(self._most_entries, result.entries_read)
        last_ids = {(row.queue, row.priority): row.id for row in result.rows}
        for (queue, priority), id in last_ids.items():
            self._highest_id = max(self._highest_id, id)
            self._separate(queue, priority)
            self._move(ScanRange(queue, priority, priority), id)
        newest_id = 0  # a position that stays behind also finds the messages that commit late
        if result.entries_read > SOME_ENTRIES:
            newest_id = result.newest_id or self._highest_id
        for scan in result.emptied:
            if scan.queue not in self._ranges:
                self._separate(scan.queue, 0)
            self._move(scan, newest_id)

    def _separate(self, queue: str, priority: int) -> None:
        """Give the priority its own scan range, in which a claim reads no earlier index entry."""
        ranges = []
        for scan in self._ranges.get(queue, [ScanRange(queue)]):
            _, highest, lowest, first_id = scan
            if highest >= priority >= lowest:
                parts = ((highest, priority + 1), (priority, priority), (priority - 1, lowest))
                ranges += [ScanRange(queue, top, low, first_id) for top, low in parts if top >= low]
            else:
                ranges.append(scan)
        if len(ranges) <= MAX_RANGES:
            self._ranges[queue] = ranges

    def _move(self, read: ScanRange, id: int) -> None:
        """Move the scan ranges within the priorities of `read` forward to the id."""
        ranges = self._ranges[read.queue]
        for index, (queue, highest, lowest, first_id) in enumerate(ranges):
            if read.highest_priority >= highest and lowest >= read.lowest_priority:
                ranges[index] = ScanRange(queue, highest, lowest, max(first_id, id - OVERLAP))
