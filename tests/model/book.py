"""The state of the model, and the steps of which its operations consist."""

from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from copy import copy
from dataclasses import dataclass, field, replace
from typing import Any

from django_mqlite.types import Lease
from tests.model import periods
from tests.model.periods import Start, Starts
from tests.model.values import Key, New, Options, Rate, Record

UNFINISHED = {"active", "scheduled", "locked", "deferred"}
TABLES = (
    "queues", "messages", "heads", "receipts", "attempts", "seen", "ended", "last_id", "starts",
    "waits",
)  # fmt: skip
"""The attributes that a rollback restores."""


def in_claim_order(records: Iterable[Record]) -> list[Record]:
    return sorted(records, key=lambda m: (-m.priority, m.id))


@dataclass(kw_only=True)
class Book:
    """Queues, topics and messages, and the receipts, attempts and keys that expire."""

    queues: dict[str, Options]
    topics: dict[str, dict[str, Callable[[New], bool]]] = field(default_factory=dict)
    now: int = 0
    messages: dict[int, Record] = field(default_factory=dict)
    heads: dict[tuple[str, str], int] = field(default_factory=dict)
    receipts: dict[Lease, tuple[tuple, int]] = field(default_factory=dict)
    attempts: dict[tuple[str, str], tuple[list[Lease], int]] = field(default_factory=dict)
    seen: dict[tuple, tuple[bytes, int, int]] = field(default_factory=dict)
    ended: dict[int, str] = field(default_factory=dict)
    newest_progress: dict[Lease, float] = field(default_factory=dict)
    written_progress: dict[Lease, float] = field(default_factory=dict)
    last_id: int = 0
    starts: dict[str | Key, Starts] = field(default_factory=dict)
    """The deliveries of each queue and key that has a rate."""
    tokens: set[str] = field(default_factory=set)
    saves: list[dict[str, Any]] = field(default_factory=list)
    waits: dict[Key, tuple[list, Counter[Key]]] = field(default_factory=dict)
    last_ready: int = 0
    set_back: int = 0
    chosen: list[int] = field(default_factory=list)
    """The ids that the real queue has just claimed, where the rules leave it a choice."""
    reached: Counter[str] = field(default_factory=Counter)
    """How often each situation has occurred that a random run could miss."""

    @property
    def elapsed(self) -> int:
        """The time on a clock that is never set back."""
        return self.now + self.set_back

    # Rules 1.1 and 3.7: transactions of the caller

    def begin(self) -> None:
        saved = {name: copy(getattr(self, name)) for name in TABLES}
        for name in ("queues", "messages"):  # the values of the other tables never change
            saved[name] = {key: copy(value) for key, value in saved[name].items()}
        self.saves.append(saved)

    def commit(self) -> None:
        self.saves.pop()

    def rollback(self) -> None:
        vars(self).update(self.saves.pop())

    @contextmanager
    def all_or_nothing(self) -> Iterator[None]:
        self.begin()
        try:
            yield
        except Exception:
            self.rollback()
            raise
        self.commit()

    # Messages

    def of(self, queue: str) -> list[Record]:
        return [m for m in self.messages.values() if m.queue == queue]

    def add(self, queue: str, new: New, *, delay: int) -> Record:
        self.last_id += 1
        record = Record(
            id=self.last_id, queue=queue, new=new, priority=new.priority, visible_at=self.now
        )
        self.messages[record.id] = record
        self.wait(record, delay)
        self.enter(record)
        return record

    def wait(self, record: Record, delay: int) -> None:
        record.state = "scheduled" if delay else "active"
        record.visible_at = self.now + delay
        record.token, record.awaits_token = None, False
        self.last_ready = record.ready_since = self.last_ready + 1

    def move_expiry(self, record: Record, at: int) -> None:
        """Let the time to live count from the new due time."""
        has_begun = record.deliveries or record.uncounted or record.awaits_token
        may_shorten = record.expires_at > record.visible_at > at and not has_begun
        may_shorten = may_shorten and record.state == "scheduled"
        if record.expires_at > self.now and (at > record.visible_at or may_shorten):
            record.expires_at += at - max(record.visible_at, self.now)

    def make_due(self, record: Record) -> None:
        """Activate a scheduled message. After a wait for a token, it keeps its place."""
        if not record.awaits_token:
            due_at = min(record.visible_at, self.now)  # a late reaper does not change this time
            self.wait(record, 0)
            record.visible_at = due_at
        record.state = "active"
        if record.debounced_until:
            record.new = replace(record.new, unique=None)

    def finish(self, record: Record, state: str) -> None:
        record.state, record.token, record.finished_at = state, None, self.now
        self.leave(record)

    def bury(self, record: Record, reason: str, description: str | None = None) -> None:
        record.reason, record.description = reason, description
        record.has_own_time = record.state == "scheduled" and not record.awaits_token
        self.finish(record, "dead_lettered")

    def delete(self, record: Record, why: str) -> None:
        del self.messages[record.id]
        self.ended[record.id] = why
        self.leave(record)

    # Rule 6: each group has one head among its unfinished messages, and only the head is claimable

    def ordering_group(self, record: Record) -> tuple[str, str] | None:
        if self.queues[record.queue].ordering_mode == "strict_fifo":
            return record.queue, ""
        return None if record.ordering_group is None else (record.queue, record.ordering_group)

    def enter(self, record: Record) -> None:
        """Make the group's first message its head unless a later head is locked or deferred."""
        ordering_group = self.ordering_group(record)
        if ordering_group is None:
            return
        head = self.heads.setdefault(ordering_group, record.id)
        if self.messages[head].state in ("active", "scheduled"):
            self.heads[ordering_group] = min(m.id for m in self.unfinished(ordering_group))

    def leave(self, record: Record) -> None:
        """Promote the earliest message behind the head that leaves."""
        ordering_group = self.ordering_group(record)
        if ordering_group is not None and self.heads.get(ordering_group) == record.id:
            del self.heads[ordering_group]
            behind = [m.id for m in self.unfinished(ordering_group) if m is not record]
            if behind:
                self.heads[ordering_group] = min(behind)
                self.last_ready = self.messages[min(behind)].ready_since = self.last_ready + 1

    def unfinished(self, ordering_group: tuple[str, str] | None) -> list[Record]:
        at = self.messages.values()
        return [m for m in at if m.state in UNFINISHED and self.ordering_group(m) == ordering_group]

    def is_head(self, record: Record) -> bool:
        ordering_group = self.ordering_group(record)
        return ordering_group is None or self.heads[ordering_group] == record.id

    # Rule 17: limits

    def live(self, queue: str) -> int:
        """Count the live leases."""
        return sum(m.state == "locked" and m.locked_until > self.now for m in self.of(queue))

    def rooms(self, queue: str) -> tuple[int, int]:
        """Return how many deliveries the queue's limits must allow now, and how many they may."""
        options, starts = self.queues[queue], self.starts.get(queue, ())
        free = max(0, options.max_in_flight - self.live(queue)) if options.max_in_flight else 1_000
        if options.rate is None:
            return free, free
        least = periods.least_left(starts, options.rate, self.now)
        return min(free, least), min(free, periods.most_left(starts, options.rate, self.elapsed))

    def allowed(self, queue: str, limit: int) -> int:
        """Return the room for a claim. Within its bounds, it is what the real queue has taken."""
        least, most = self.rooms(queue)
        return min(limit, most, max(least, len(self.chosen)))

    def count_starts(self, owner: str | Key, rate: Rate, count: int) -> None:
        start = Start(self.now, self.elapsed, cost=1, kept_for=rate[1])
        self.starts[owner] = [*self.starts.get(owner, ()), *[start] * count]

    def take(self, queue: str, count: int) -> None:
        """Count the starts. Even a claim of nothing notices that the clock was set back."""
        if rate := self.queues[queue].rate:
            self.starts[queue] = periods.not_after(self.starts.get(queue, ()), self.now)
            self.count_starts(queue, rate, count)

    def change_rate(self, owner: str | Key, old: Rate | None, new: Rate | None) -> None:
        """A rate that changes keeps its starts."""
        lengths = periods.longest([old]), periods.longest([new])
        self.starts[owner] = periods.after_change(self.starts.get(owner, ()), *lengths)

    def limit(self, queue: str, max_in_flight: int, rate: Rate | None) -> None:
        options = self.queues[queue]
        self.change_rate(queue, options.rate, rate)
        options.max_in_flight, options.rate = max_in_flight, rate

    def period_ends(self) -> set[int]:
        """Return the first and the last time at which a queue's rate may forget each start."""
        return {
            end
            for queue, options in self.queues.items()
            if (rate := options.rate)
            for start in self.starts.get(queue, ())
            for end in (start.at + rate[1], periods.forgotten_at(start, rate))
        }

    def over(self, record: Record) -> bool:
        return 0 < record.expires_at <= self.now

    # Reads

    def claimable(self, queue: str) -> list[Record]:
        return in_claim_order(self.eligible(queue, "active"))

    def eligible(self, queue: str, state: str) -> list[Record]:
        if self.queues[queue].paused:
            return []
        found = [m for m in self.of(queue) if m.state == state]
        return [m for m in found if self.is_head(m) and not self.over(m)]

    def counts(self, queue: str) -> Counter[str]:
        return Counter(m.state for m in self.of(queue))

    def deadlines(self) -> list[int]:
        """Return every time at which a lease, a delay, a time to live or a record ends."""
        messages = self.messages.values()
        ends = {at for m in messages for at in (m.locked_until, m.visible_at, m.expires_at)}
        kept: list[dict] = [self.receipts, self.attempts, self.seen]
        return sorted(
            ends | self.period_ends() | {value[-1] for table in kept for value in table.values()}
        )
