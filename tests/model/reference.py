"""A reference model of docs/development/conformance.md over plain dicts, without SQL.

The comments name the rules. The caller sets `now` and passes what is random in the real queue:
lock tokens, the delays of a backoff, and the choices that turns.py judges.
"""

import math
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace
from typing import Any

from django_mqlite import (
    DuplicateConflict,
    GroupRequired,
    LockLost,
    PriorityRefused,
    QueueNotFound,
    TopicNotFound,
    TransactionRefused,
)
from django_mqlite.types import Lease
from tests.model.book import UNFINISHED, in_claim_order
from tests.model.turns import Turns
from tests.model.values import New, Options, Record

HALF_AN_HOUR = 30 * 60_000

MAX_UNCOUNTED = 2
"""The limit of rule 18.3 in the model test, which replaces that of the store."""


class Reference(Turns):
    """The effect, the result and the errors of every operation."""

    def require_queue(self, queue: str) -> Options:
        if queue not in self.queues:
            raise QueueNotFound(queue)
        return self.queues[queue]

    # Rules 1, 5 and 9: enqueue and publish; each returns the id and the outcome

    def enqueue(self, queue: str, new: New) -> tuple[int, str]:
        self.check_values(queue, new)
        self.check(queue, new)
        return self.store(queue, new)

    def enqueue_many(self, queue: str, news: Sequence[New]) -> list:
        for new in news:
            self.check_values(queue, new)
        self.check(queue, *news)
        return [self.store_or_conflict(queue, new) for new in news]

    def publish(self, topic: str, new: New) -> dict[str, tuple[int, str]]:
        self.check_values(topic, new)
        if topic not in self.topics:
            raise TopicNotFound(topic)
        wanting = [queue for queue, wants in self.topics[topic].items() if wants(new)]
        with self.all_or_nothing():
            return {queue: self.enqueue(queue, new) for queue in wanting}

    def check_values(self, queue: str, new: New) -> None:
        if new.priority and new.group:
            raise PriorityRefused(queue)
        if new.ttl == 0:
            raise ValueError("ttl")
        if new.debounce and (new.unique is None or new.delay is not None):
            raise ValueError("debounce")
        if new.debounce_max and (new.debounce or math.inf) > new.debounce_max:
            raise ValueError("debounce_max")

    def check(self, queue: str, *news: New) -> None:
        options = self.require_queue(queue)
        if options.ordering_mode == "group_fifo" and any(new.group is None for new in news):
            raise GroupRequired(queue)
        if options.ordering_mode == "strict_fifo" and any(new.priority for new in news):
            raise PriorityRefused(queue)

    def store_or_conflict(self, queue: str, new: New) -> Any:
        try:
            return self.store(queue, new)
        except DuplicateConflict:
            return DuplicateConflict

    def store(self, queue: str, new: New) -> tuple[int, str]:
        key = (queue, "body", new.body) if new.message_id is None else (queue, "id", new.message_id)
        window = self.queues[queue].dedup_window
        if new.debounce and new.message_id is None:
            window = 0  # or the last of the bodies A, B, A would be lost
        if window and key in self.seen:
            body, original, forgotten_at = self.seen[key]
            if forgotten_at > self.now and body == new.body:
                return original, "duplicate"
            if forgotten_at > self.now:
                raise DuplicateConflict(queue, new.message_id, original)
        holder = self.holder(queue, new.unique)
        if holder is not None and self.over(holder) and holder.state != "locked":
            self.expire(holder)
            holder = None
        if holder is not None and not new.debounce:
            return holder.id, "duplicate"
        is_replaced = holder and self.debounce(holder, new)
        holder = holder if is_replaced else self.replace_blocked(queue, new)
        record = holder or self.store_new(queue, new)
        if window:
            self.seen[key] = new.body, record.id, self.now + window
        return record.id, "replaced" if record is holder else "new"

    def store_new(self, queue: str, new: New) -> Record:
        record = self.add(queue, new, delay=new.debounce or new.delay or 0)
        ttls = [ttl for ttl in (new.ttl, self.queues[queue].default_ttl) if ttl]
        record.expires_at = record.visible_at + min(ttls) if ttls else 0
        if new.debounce:
            record.debounced_until = self.now + (new.debounce_max or math.inf)
            if older := self.latest(queue, new):
                self.supersede(older, queue, due=record.visible_at)
            has_group, record.series = self.ordering_group(record), (new.unique, new.group)
            record.latest_of = (queue, *record.series)
            if not has_group:
                self.enter(record)
        return record

    # Rule 27.12: the series of a debounced key

    def latest(self, queue: str, new: New) -> Record | None:
        """Return the last message of the series, even if it has moved to another queue."""
        series = (queue, new.unique, new.group) if new.debounce else ()
        return next((m for m in self.messages.values() if m.latest_of == series), None)

    def is_in_group_of_series(self, record: Record, queue: str) -> bool:
        return self.ordering_group(record) == (queue, str(record.series))

    def supersede(self, older: Record, queue: str, *, due: int) -> None:
        older.is_superseded, older.latest_of = True, None
        awaits_retry = older.state == "scheduled" and older.deliveries and not older.awaits_token
        bound = older.new.bound or self.queues[older.queue].max_attempts
        may_retry = awaits_retry or (older.state == "locked" and older.deliveries < bound)
        if may_retry and self.is_in_group_of_series(older, queue):
            older.new = replace(older.new, bound=older.deliveries + 1)
            if older.visible_at != older.debounced_until:  # it was not postponed
                older.visible_at = min(older.visible_at, due)

    def replace_blocked(self, queue: str, new: New) -> Record | None:
        record = self.latest(queue, new)
        if not (record and record.state == "active" and self.is_in_group_of_series(record, queue)):
            return None
        if (
            self.heads[self.ordering_group(record)] == record.id
            or record.handled
            or self.over(record)
        ):
            return None
        if record.expires_at:
            record.expires_at += self.now - record.visible_at
        record.new = replace(new, message_id=record.new.message_id, unique=None)
        record.priority, record.visible_at = new.priority, self.now
        return record

    def debounce(self, holder: Record, new: New) -> bool:
        """Rule 27.10: replace a debounced message that is not due; other holders lose the key."""
        is_waiting = holder.state == "scheduled" and holder.visible_at > self.now
        is_debounced = holder.debounced_until and not holder.handled
        if not (is_waiting and is_debounced and holder.new.group == new.group):
            holder.new = replace(holder.new, unique=None)
            return False
        self.reached["body replaced"] += holder.new.body != new.body
        due = int(min(self.now + (new.debounce or 0), holder.debounced_until))
        due = holder.visible_at if holder.visible_at >= holder.debounced_until else due
        self.reached["debounce_max reached"] += due == holder.debounced_until
        if holder.expires_at:
            holder.expires_at += due - holder.visible_at
        holder.new = replace(new, message_id=holder.new.message_id)
        holder.priority, holder.visible_at = new.priority, due
        return True

    # Rule 13: unique keys

    def holder(self, queue: str, key: str | None) -> Record | None:
        """The unfinished message of the queue that has this unique key."""
        of_key = [m for m in self.of(queue) if m.new.unique == key and m.state in UNFINISHED]
        return of_key[0] if key is not None and of_key else None

    def with_free_keys(self, dead: Sequence[Record], into: str | None) -> list[Record]:
        """Those that can be redriven, the first of each unique key that is free."""
        kept: list[Record] = []
        for record in dead:
            queue, key = into or record.queue, record.new.unique
            others = [(into or m.queue, m.new.unique) for m in kept]
            if self.holder(queue, key) is None and (key is None or (queue, key) not in others):
                kept.append(record)
        return kept

    # Rules 2 and 4.5: claim

    def next_of(self, queue: str, limit: int) -> Iterator[Record]:
        """Yield the messages of a claim; the caller locks or deletes each before the next."""
        most = self.allowed(queue, limit)
        if self.queues[queue].takes_turns:
            yield from self.judged(queue, most)
        else:
            for _ in range(most):
                if not (claimable := self.claimable(queue)):
                    return
                yield claimable[0]

    def claim(
        self, queue: str, limit: int, lock: int | None, attempt: str | None, tokens: Sequence[str]
    ) -> list[Record]:
        self.refuse_in_transaction()
        self.require_queue(queue)
        leases, forgotten_at = self.attempts.get((queue, attempt or ""), ([], 0))
        if forgotten_at > self.now:
            return in_claim_order(filter(None, map(self.held, leases)))  # not by their turns
        taken = self.lock(self.next_of(queue, limit), lock, tokens)
        self.take(queue, len(taken))
        if attempt and taken:
            leases = [record.lease for record in taken]
            self.attempts[queue, attempt] = leases, self.now + HALF_AN_HOUR
        return taken

    def claim_deferred(
        self, queue: str, ids: Iterable[int], lock: int | None, tokens: Sequence[str]
    ) -> list[Record]:
        self.refuse_in_transaction()
        self.require_queue(queue)
        eligible = {m.id: m for m in self.eligible(queue, "deferred")}
        wanted = [eligible[id] for id in dict.fromkeys(ids) if id in eligible]
        most = self.allowed(queue, len(wanted))
        if self.queues[queue].takes_turns:
            taken = self.lock(self.judged_deferred(wanted, most), lock, tokens)
        else:
            taken = self.lock(in_claim_order(wanted[:most]), lock, tokens)
        self.take(queue, len(taken))
        for record in taken:
            record.ignored_limit |= record.deliveries > self.bound(record)
        return taken

    def claim_and_delete(self, queue: str, limit: int) -> list[Record]:
        self.require_queue(queue)
        taken: list[Record] = []
        for record in self.next_of(queue, limit):
            record.deliveries += 1
            self.take(queue, 1)
            self.delete(record, "claimed and deleted")
            taken.append(record)
        if len(taken) < limit:
            self.take(queue, 0)
        return taken

    def refuse_in_transaction(self) -> None:
        if self.saves:
            raise TransactionRefused

    def lock(
        self, records: Iterable[Record], lock: int | None, tokens: Sequence[str]
    ) -> list[Record]:
        assert len(set(tokens) - self.tokens) == len(tokens), "a token was used before"
        self.tokens.update(tokens)
        locked, unused = [], iter(tokens)
        for record in records:
            record.state, record.token = "locked", next(unused, "missing token")
            record.locked_until = self.now + (lock or self.queues[record.queue].lock_duration)
            record.deliveries, record.handled = record.deliveries + 1, True
            locked.append(record)
        return locked

    # Rules 3 and 4: settle

    def held(self, lease: Lease) -> Record | None:
        """Return the message if exactly this lease is live; at its deadline it is not."""
        record = self.messages.get(lease.id)
        if record is None or record.state != "locked" or record.lease != lease:
            return None
        return record if record.locked_until > self.now else None

    def settle(self, lease: Lease, request: tuple, *, rest: int = 0) -> None:
        """Settle a lease. `request` is the operation and the arguments that change its effect."""
        record = self.held(lease)
        counted = ("abandon", *request[1:]) if request[0] == "snooze" else request
        if record is not None:
            if not record.expires_at and record.uncounted >= MAX_UNCOUNTED:
                request = counted
            self.receipts[lease] = request, self.now + HALF_AN_HOUR
            if self.newest_progress.get(lease) != self.written_progress.get(lease):
                record.progress = self.newest_progress[lease]
            self.carry_out(record, request, rest)
            return
        settled, forgotten_at = self.receipts.get(lease, ((), 0))
        if settled not in (request, counted) or forgotten_at <= self.now:
            raise LockLost(lease.queue, lease.id, request[0])

    def settles(self, lease: Lease, request: tuple, *, rest: int = 0) -> bool:
        try:
            self.settle(lease, request, rest=rest)
        except LockLost:
            return False
        return True

    def carry_out(self, record: Record, request: tuple, rest: int) -> None:
        match request:
            case ("complete",) if self.queues[record.queue].retain_completed:
                self.finish(record, "completed")
            case ("complete",):
                self.delete(record, "completed")
            case ("abandon", delay):
                self.give_back(record, self.backoff(record, rest) if delay is None else delay)
            case ("snooze", delay):
                record.deliveries, record.uncounted = record.deliveries - 1, record.uncounted + 1
                self.wait(record, delay)
                self.enter(record)
            case ("reject", reason, description):
                self.bury(record, reason, description)
            case ("defer",):
                record.state, record.token = "deferred", None

    def set_progress(self, lease: Lease, fraction: float) -> None:
        record = self.held(lease)
        if record is None:
            raise LockLost(lease.queue, lease.id, "set the progress of")
        record.progress = fraction

    def bound(self, record: Record) -> int:
        return record.new.bound or self.queues[record.queue].max_attempts

    def give_back(self, record: Record, delay: int) -> None:
        if record.deliveries >= self.bound(record):
            self.bury(record, "MaxDeliveryCountExceeded")
        else:
            self.wait(record, delay)
            self.enter(record)

    def backoff(self, record: Record, rest: int) -> int:
        """Check that the delay is between half and the whole of the exponential backoff."""
        if record.deliveries < self.bound(record):
            options = self.queues[record.queue]
            most = min(options.backoff_base * 2 ** (record.deliveries - 1), options.backoff_max)
            assert most // 2 <= rest <= most
        return rest

    def renew(self, leases: Sequence[Lease], lock: int | None) -> list[bool]:
        records = [self.held(lease) for lease in leases]
        for record in filter(None, records):
            until = self.now + (lock or self.queues[record.queue].lock_duration)
            record.locked_until = max(record.locked_until, until)
        return [record is not None for record in records]

    # Rules 7 and 8: schedules and dead letters

    def cancel(self, id: int) -> bool:
        record = self.messages.get(id)
        if record is None or record.state != "scheduled" or record.handled:
            return False
        self.delete(record, "cancelled")
        return True

    def run_now(self, id: int) -> bool:
        record = self.messages.get(id)
        if record is None or record.state != "scheduled":
            return False
        self.move_expiry(record, self.now)
        self.make_due(record)
        return True

    def release(self, id: int, token: str | None) -> bool:
        """Release the lease, expired or not, if the token is its own."""
        record = self.messages.get(id)
        if record is None or record.state != "locked" or record.token != token:
            return False
        self.give_back(record, 0)
        return True

    # Rule 15: discard and activate

    def discard(self, id: int) -> bool:
        record = self.messages.get(id)
        if record is None or record.state not in UNFINISHED:
            return False
        self.bury(record, "Discarded")
        return True

    def activate(self, id: int) -> bool:
        record = self.messages.get(id)
        if record is None or record.state != "deferred":
            return False
        self.wait(record, 0)
        self.enter(record)
        record.ignored_limit = True
        return True

    def dead(self, queue: str) -> list[Record]:
        """Return the dead letters of the queue, the oldest first."""
        found = [m for m in self.of(queue) if m.state == "dead_lettered"]
        return sorted(found, key=lambda m: (m.finished_at, m.id))

    def redrive(
        self, ids: Sequence[int], *, into: str | None = None, interval: int = 0, first: int = 0
    ) -> list[int]:
        """Redrive dead letters; return their ids, new ones if they were moved."""
        indexes = {id: index for index, id in reversed(list(enumerate(ids, first)))}
        dead = [self.messages[id] for id in sorted(indexes) if id in self.messages]
        dead = [m for m in dead if m.state == "dead_lettered" and not m.is_superseded]
        if into is not None:
            self.require_queue(into)
        dead = self.with_free_keys(dead, into)
        if into is not None and self.require_queue(into).ordering_mode == "group_fifo":
            for record in dead:
                if record.new.group is None:
                    raise GroupRequired(into)
        delays = [indexes[m.id] * interval for m in dead]
        return [self.return_one(*each, into) for each in zip(dead, delays, strict=True)]

    def return_one(self, record: Record, delay: int, into: str | None) -> int:
        if record.reason == "Discarded" and record.has_own_time:
            delay = max(delay, record.visible_at - self.now)
        if into is not None:
            moved = self.add(into, record.new, delay=delay)
            strict = self.queues[into].ordering_mode == "strict_fifo"
            moved.priority = 0 if strict else record.priority
            moved.handled = True
            self.delete(record, f"now {moved.id}")
            return moved.id
        record.deliveries = record.expires_at = record.finished_at = 0
        record.reason = record.description = record.progress = None
        record.uncounted = 0
        record.handled = True
        self.wait(record, delay)
        self.enter(record)
        return record.id

    def purge(self, ids: Iterable[int]) -> int:
        wanted = [self.messages[id] for id in set(ids) if id in self.messages]
        dead = [m for m in wanted if m.state == "dead_lettered"]
        for record in dead:
            self.delete(record, "purged")
        return len(dead)

    # reschedule(), of messages that wait

    def check_rescheduled(
        self, records: Sequence[Record], priority: int | None, queue: str | None
    ) -> None:
        by_queue: dict[str, list[New]] = {}
        for record in records if priority is not None or queue else ():
            new = replace(record.new, priority=record.priority if priority is None else priority)
            if new.priority and new.group:
                raise PriorityRefused(record.queue)
            by_queue.setdefault(queue or record.queue, []).append(new)
        for name in sorted(by_queue):
            self.check(name, *by_queue[name])

    def immovable(self, records: Sequence[Record], queue: str) -> dict[str, list[int]]:
        """Return the messages whose unique key is in use there, and those of incomplete groups."""
        moving = [m for m in records if m.queue != queue]
        free = self.with_free_keys(moving, queue)
        return {
            "duplicates": [m.id for m in moving if m not in free],
            "grouped": [
                m.id
                for m in free
                if (group := self.ordering_group(m))
                and any(other not in free for other in self.unfinished(group))
            ],
        }

    def move(self, records: Sequence[Record], queue: str) -> None:
        for record in records:
            self.heads.pop(self.ordering_group(record), None)
            if self.queues[record.queue].ordering_mode == "strict_fifo":
                record.series = None
            record.queue = queue
            record.ignored_limit |= record.deliveries >= self.bound(record)  # a lower one there
        for record in records:
            self.enter(record)

    def reschedule(self, record: Record, at: int | None, priority: int | None) -> None:
        record.priority = record.priority if priority is None else priority
        if at is not None:
            at = max(at, self.now)
            self.move_expiry(record, at)
        record.awaits_token = False
        self.last_ready = record.ready_since = self.last_ready + 1
        if at is None:
            return
        if record.debounced_until and at > self.now:
            record.debounced_until = at
        if record.debounced_until and at == self.now:
            record.new = replace(record.new, unique=None)
        record.ignored_limit |= record.state == "deferred"
        self.wait(record, at - self.now)
        self.enter(record)

    # Rules 7.4, 8 and 10: the reaper

    def reap(self) -> None:
        everything = sorted(self.messages.values(), key=lambda m: m.id)
        for record in everything:
            if record.state == "locked" and record.locked_until <= self.now:
                self.give_back(record, 0)
            if record.state == "scheduled" and record.visible_at <= self.now:
                self.make_due(record)
            if record.state in UNFINISHED - {"locked"} and self.over(record):
                self.expire(record)
            retained = self.queues[record.queue].retain_completed
            if record.state == "completed" and record.finished_at + retained <= self.now:
                self.delete(record, "completed")
        for queue in self.queues:
            self.prune_dead(queue)
        self.forget()

    def expire(self, record: Record) -> None:
        if self.queues[record.queue].fail_on_expire:
            self.bury(record, "TTLExpired")
        else:
            self.delete(record, "expired")

    def prune_dead(self, queue: str) -> None:
        dead = self.dead(queue)
        while dead and self.too_much(dead, self.queues[queue]):
            self.delete(dead.pop(0), "pruned")

    def too_much(self, dead: Sequence[Record], options: Options) -> bool:
        age, count, size = (
            options.failed_max_age,
            options.failed_max_count,
            options.failed_max_bytes,
        )
        return (
            bool(age and dead[0].finished_at + age <= self.now)
            or bool(count and len(dead) > count)
            or bool(size and sum(len(m.new.body) for m in dead) > size)
        )

    def forget(self) -> None:
        for table in (self.receipts, self.attempts, self.seen):
            for key in [key for key, value in table.items() if value[-1] <= self.now]:
                del table[key]
