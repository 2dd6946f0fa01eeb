"""Rule 27: limit keys and fair queues, as properties of the deliveries.

Such a queue has no single right order. The model therefore judges the messages that the real queue
has chosen, by what a key may have at most, and what it is owed.
"""

import math
from collections import Counter
from collections.abc import Iterator

from tests.model import periods
from tests.model.book import Book
from tests.model.values import Key, Rate, Record


class Turns(Book):
    """Check each delivery, each claim that ends early, and each wait for a token."""

    def of_key(self, key: Key) -> list[Record]:
        return [m for m in self.of(key.queue) if m.key == key]

    def holders(self, key: Key) -> list[Record]:
        """Return the holders of the key's slots, including expired leases that are not reaped."""
        return [m for m in self.of_key(key) if m.state == "locked"]

    def limits(self, key: Key) -> tuple[int, Rate | None]:
        """Return the limit and the rate of the key; only a limit key has any."""
        options = self.queues[key.queue]
        return (options.max_in_flight_per_key, options.rate_per_key) if key.limit_key else (0, None)

    def is_saturated(self, key: Key) -> bool:
        return 0 < self.limits(key)[0] <= len(self.holders(key))

    # Rules 27.1 and 27.8: the upper bounds

    def check_limits(self, key: Key) -> None:
        """Check that one more delivery exceeds neither the limit, nor the rate in any period."""
        limit, rate = self.limits(key)
        live = [m for m in self.holders(key) if m.locked_until > self.now]
        assert not 0 < limit <= len(live), f"{key} exceeds its limit"
        if rate:
            left = periods.most_left(self.starts.get(key, ()), rate, self.elapsed)
            assert left, f"{key} exceeds its rate"

    # Rules 27.2, 27.3 and 27.8: the lower bounds

    def least_left(self, key: Key, rate: Rate) -> int:
        return periods.least_left(self.starts.get(key, ()), rate, self.now)

    def has_room(self, key: Key) -> bool:
        rate = self.limits(key)[1]
        return not self.is_saturated(key) and (not rate or self.least_left(key, rate) > 0)

    def awaits_reaper(self, key: Key) -> bool:
        """Return whether the key may wait until a message of its own is activated or expired."""
        return any(
            (m.state == "scheduled" and m.awaits_token) or (m.state == "active" and self.over(m))
            for m in self.of_key(key)
        )

    def owed(self, queue: str) -> list[Record]:
        """Return the messages of which a claim must deliver one."""
        ready = self.claimable(queue)
        if not self.queues[queue].takes_turns:
            return ready
        keys = {m.key for m in ready}
        keys = {key for key in keys if self.has_room(key) and not self.awaits_reaper(key)}
        return [m for m in ready if m.key in keys]

    # Rules 27.4 and 27.5: claims

    def judged(self, queue: str, most: int) -> Iterator[Record]:
        """Yield the messages that the queue has chosen; the caller locks or deletes each."""
        assert len(self.chosen) <= most
        waiting = self.waiting_keys(queue)
        served: set[tuple[Key, int]] = set()
        for id in self.chosen:
            record = self.messages[id]
            assert record in self.claimable(queue)
            self.check_precedence(record)
            self.charge(record.key)
            if not record.predates_turns:
                served.add((record.key, record.priority))
            record.predates_turns = False
            yield record
        self.check_waits(queue, waiting, served)
        if len(self.chosen) < most:
            assert not self.owed(queue), "the claim has left a message that the limits allow"
            keys = {m.key for m in self.claimable(queue)}
            self.reached["saturated key"] += any(map(self.is_saturated, keys))

    def judged_deferred(self, requested: list[Record], most: int) -> Iterator[Record]:
        """Yield the deferred messages that the queue has chosen; the caller locks each."""
        assert len(self.chosen) <= most
        for id in self.chosen:
            assert self.messages[id] in requested
            self.charge(self.messages[id].key)
            yield self.messages[id]
        if len(self.chosen) < most:
            assert not [m for m in requested if m.id not in self.chosen and self.has_room(m.key)]

    def charge(self, key: Key) -> None:
        self.check_limits(key)
        self.waits.pop(key, None)
        if rate := self.limits(key)[1]:
            self.starts[key] = periods.not_after(self.starts.get(key, ()), self.now)
            self.count_starts(key, rate, 1)

    def check_precedence(self, record: Record) -> None:
        """Check that no higher priority is passed over, nor an older message of the same key.

        An older message may have to wait if it became ready later, such as a retry, or if one of
        the two is older than the queue's options.
        """
        for other in self.owed(record.queue):
            assert other.priority <= record.priority, f"#{record.id} is before #{other.id}"
            is_rival = (other.key, other.priority) == (record.key, record.priority)
            if is_rival and not (other.predates_turns or record.predates_turns):
                is_earlier = other.id < record.id and other.ready_since < record.ready_since
                assert not is_earlier, f"#{record.id} has overtaken #{other.id}"

    def waiting_keys(self, queue: str) -> dict[Key, list[tuple[int, int, int]]]:
        """Return the messages that each key is owed, the most urgent first."""
        waiting: dict[Key, list[tuple[int, int, int]]] = {}
        for m in self.owed(queue):
            waiting.setdefault(m.key, []).append((m.priority, m.id, m.ready_since))
        return waiting

    def check_waits(self, queue: str, waiting: dict[Key, list], served: set) -> None:
        """Count the claims that have served another key of equal priority while a key waited."""
        before = {key: self.waits.pop(key) for key in list(self.waits) if key.queue == queue}
        for key in waiting.keys() - {other for other, _ in served}:
            messages, passes = before.get(key, ([], Counter()))
            passes = passes if messages == waiting[key] else Counter()
            urgency = waiting[key][0][0]
            passes = passes + Counter(other for other, priority in served if priority == urgency)
            self.waits[key] = waiting[key], passes
            for other, count in passes.items():
                assert count <= self.lead(other) + 1, f"{key} starves behind {other}"
            self.reached["key passed over"] += bool(passes)

    def lead(self, key: Key) -> float:
        """Return how many messages of the key can be ahead of one that is admitted now."""
        limit, rate = self.limits(key)
        if self.queues[key.queue].fair or rate or key.group:
            return 1
        return limit or math.inf

    def await_token(self, record: Record, until: int) -> None:
        """Schedule a message as the queue has done, which is right only until the next token."""
        rate = self.limits(record.key)[1]
        assert rate, f"#{record.id} is scheduled without a rate"
        assert not self.least_left(record.key, rate), f"#{record.id} waits although its key may"
        starts = periods.not_after(self.starts[record.key], self.now)
        ends = sorted(periods.forgotten_at(start, rate) for start in starts)
        assert self.now < until <= ends[-rate[0]]
        record.state, record.visible_at, record.awaits_token = "scheduled", until, True
        self.reached["token wait"] += 1

    # Rule 27.7: options

    def limit_keys(self, queue: str, limit: int, rate: Rate | None, fair: bool) -> None:
        """Change the options. No lease ends, and no message waits for the earlier limits."""
        options = self.queues[queue]
        for key in [key for key in self.starts if isinstance(key, Key) and key.queue == queue]:
            self.change_rate(key, options.rate_per_key, rate)
        old = options.max_in_flight_per_key, options.rate_per_key, options.fair
        is_changed = old != (limit, rate, fair)
        for record in self.of(queue):
            if is_changed and record.state == "scheduled" and record.awaits_token:
                self.make_due(record)
            record.predates_turns |= not options.takes_turns
        self.waits = {key: wait for key, wait in self.waits.items() if key.queue != queue}
        self.reached["options changed with a backlog"] += bool(self.claimable(queue))
        options.max_in_flight_per_key, options.rate_per_key, options.fair = limit, rate, fair
