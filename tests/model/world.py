"""The queue in its file and the reference model: the same calls must have the same results."""

import json
from collections.abc import Callable, Sequence
from contextlib import suppress
from copy import copy
from typing import Any

from django.core.exceptions import ImproperlyConfigured
from django.db import connection, transaction

from django_mqlite import LockLost, MqliteError
from django_mqlite.models import Message
from django_mqlite.operations.store.move import CONTINUE_IDS
from django_mqlite.queue.delivery.claim import claimable
from django_mqlite.queue.delivery.settle import settle_message
from django_mqlite.testing import FakeClock
from django_mqlite.timing import epoch_ms
from django_mqlite.types import Abandonment
from tests.model.book import UNFINISHED
from tests.model.reference import Reference
from tests.model.values import New, Record

REMEMBERED = 40
"""Claimed messages kept in memory, so that old leases meet new ones."""

TABLES = (
    "mqlite_messages",
    "mqlite_subscriptions",
    "mqlite_queues",
    "mqlite_dedup",
    "mqlite_settlement_receipts",
    "mqlite_receive_attempts",
)
RESTART_IDS = {
    "sqlite": "DELETE FROM sqlite_sequence",
    "postgresql": "ALTER TABLE mqlite_messages ALTER COLUMN id RESTART",
}

ROWS = """
    SELECT id, queue, state, priority, delivery_count, lock_token,
           CASE state WHEN 'locked' THEN locked_until ELSE 0 END,
           CASE state WHEN 'scheduled' THEN visible_at ELSE 0 END,
           expires_at, finished_at, dead_letter_reason, message_id, unique_key, group_id, body,
           limit_key, uncounted_retries, CAST(progress AS TEXT), blocked
      FROM mqlite_messages ORDER BY id
"""


def seconds(ms: int | None) -> float | None:
    return None if ms is None else ms / 1000


def attempt(call: Callable[[], Any]) -> Any:
    """Return what the call returns, or the class of its error."""
    try:
        return call()
    except (MqliteError, ValueError, ImproperlyConfigured) as error:
        return type(error)


def empty_tables() -> None:
    with connection.cursor() as cursor:
        for table in TABLES:
            cursor.execute(f"DELETE FROM {table}")
        cursor.execute(RESTART_IDS[connection.vendor])


def row_of(record: Record) -> tuple:
    """Return the message as ROWS reads it."""
    return (
        record.id,
        record.queue,
        record.state,
        record.priority,
        record.deliveries,
        record.token,
        record.locked_until if record.state == "locked" else 0,
        record.visible_at if record.state == "scheduled" else 0,
        record.expires_at,
        record.finished_at,
        record.reason,
        record.new.message_id,
        record.new.unique,
        record.new.group,
        record.new.body,
        record.new.limit_key,
        record.uncounted,
        record.progress,
    )


class World:
    """The queue, the model, and the claimed messages that a process has in memory."""

    def __init__(self, clock: FakeClock, model: Reference) -> None:
        self.clock = clock
        self.model = model
        self.held: list[Message] = []
        self.requests: list[tuple[Message, tuple]] = []
        self.redriven: set[int] = set()
        self.moved: set[int] = set()
        self.open: list[transaction.Atomic] = []

    def both(self, real: Callable[[], Any], expected: Callable[[], Any]) -> Any:
        """Check that the queue and the model return, or raise, the same."""
        self.model.now = self.clock.ms
        if connection.vendor == "postgresql":  # the model has no gaps after a rollback
            CONTINUE_IDS.run(connection, newest=self.model.last_id)
        result, modelled = attempt(real), attempt(expected)
        assert result == modelled, f"the queue: {result}, the model: {modelled}"
        return result

    # Claims

    def claim(
        self, real: Callable[[], list[Message]], expected: Callable[[list[str]], list[Record]]
    ) -> Any:
        """Check that both claim the same messages; pass the tokens of the queue to the model."""
        found: list[Message] = []

        def claimed() -> list[tuple]:
            found.extend(self.chosen(real()))
            return [self.seen(message) for message in found]

        def modelled() -> list[tuple]:
            tokens = [m.lock_token for m in found if m.lock_token not in self.model.tokens]
            return [self.delivered(record) for record in expected([t for t in tokens if t])]

        result = self.both(claimed, modelled)
        self.held = [*self.held, *found][-REMEMBERED:]
        self.follow_token_waits()
        return result

    def chosen(self, messages: list[Message]) -> list[Message]:
        """Pass the result of a claim to the model."""
        self.model.chosen = [message.pk for message in messages]
        return messages

    def follow_token_waits(self) -> None:
        """Pass the model the messages that a claim has scheduled."""
        if any(options.rate_per_key for options in self.model.queues.values()):
            for id, at in Message.objects.filter(state="scheduled").values_list("pk", "visible_at"):
                if (record := self.model.messages[id]).state == "active":
                    self.model.await_token(record, epoch_ms(at))

    def seen(self, message: Message) -> tuple:
        until = epoch_ms(message.locked_until) if message.locked_until else 0
        return (
            message.pk, message.queue, message.lock_token, until, message.delivery_count,
            message.group_id, message.priority, bytes(message.body),
        )  # fmt: skip

    def delivered(self, record: Record) -> tuple:
        self.check_order(record)
        new = record.new
        return (
            record.id, record.queue, record.token, record.locked_until, record.deliveries,
            new.group, record.priority, new.body,
        )  # fmt: skip

    def check_order(self, record: Record) -> None:
        """Check that no other of the group is locked, and that earlier ones have joined later."""
        ordering_group = self.model.ordering_group(record)
        if ordering_group is not None:
            others = [m for m in self.model.unfinished(ordering_group) if m is not record]
            assert not [m for m in others if m.state == "locked"]
            assert {m.id for m in others if m.id < record.id} <= self.redriven | self.moved

    # Settlements

    def settle(self, message: Message, request: tuple) -> None:
        """Settle the message, and its lease in the model."""
        operation, *arguments = request
        lease = message.lease
        assert lease is not None
        self.requests = [*self.requests, (message, request)][-REMEMBERED:]

        def real() -> None:
            if operation == "abandon":
                message.abandon(delay=seconds(arguments[0]), error="as drawn")
            elif operation == "snooze":
                outcome = Abandonment(delay_ms=arguments[0], counts=False)
                if not settle_message("default", message, outcome):
                    raise LockLost(message.queue, message.pk, "abandon")
            else:
                getattr(message, operation)(*arguments)

        self.both(real, lambda: self.model.settle(lease, request, rest=self.rest_of(lease.id)))

    def rest_of(self, id: int) -> int:
        """Return the remaining delay of the message, whose backoff is random."""
        row = Message.objects.filter(pk=id, state="scheduled").first()
        return (
            0 if row is None or row.visible_at is None else epoch_ms(row.visible_at) - self.clock.ms
        )

    def live(self, queue: str | None = None) -> list[Message]:
        """Return the claimed messages with a live lease, of this queue or of all."""
        self.model.now = self.clock.ms
        live = [m for m in self.held if m.lease is not None and self.model.held(m.lease)]
        return [m for m in live if queue in (None, m.queue)]

    def pick(self, index: int) -> Message:
        """Return a claimed message; those with a live lease come first, and the latest of them."""
        live = self.live()
        stale = [m for m in self.held if all(m is not each for each in live)]
        return (live[::-1] + stale[::-1])[index % len(self.held)]

    def ids(self, indexes: Sequence[int], state: str) -> list[int]:
        """Return ids of past and present messages; those in this state come first."""
        in_state = [id for id, record in self.model.messages.items() if record.state == state]
        others = [id for id in range(1, self.model.last_id + 2) if id not in in_state]
        return [(in_state + others)[index % (self.model.last_id + 1)] for index in indexes]

    def forged(self, message: Message, index: int, part: str) -> Message:
        """Return the message with a part of its lease replaced by that of another one."""
        others = {
            "claimed_token": [m.claimed_token for m in self.held],
            "queue": list(self.model.queues),
            "pk": list(self.model.messages),
        }[part]
        foreign = [other for other in others if other != getattr(message, part)]
        forgery = copy(message)
        if foreign:
            setattr(forgery, part, foreign[index % len(foreign)])
        return forgery

    # Transactions of the caller

    def begin(self) -> None:
        block = transaction.atomic()
        block.__enter__()
        self.open.append(block)
        self.model.begin()

    def end(self, *, commit: bool) -> None:
        if not commit:
            transaction.set_rollback(True)
        self.open.pop().__exit__(None, None, None)
        if commit:
            self.model.commit()
        else:
            self.model.rollback()

    # Comparison

    def compare(self) -> None:
        """Check that the file has exactly the messages of the model."""
        self.model.now = self.clock.ms
        with connection.cursor() as cursor:
            cursor.execute(ROWS)
            rows = [
                (*columns, progress and json.loads(progress)["fraction"], blocked)
                for *columns, progress, blocked in cursor.fetchall()
            ]
        records = self.model.messages
        expected = [(*row_of(m), m.state in UNFINISHED and not self.model.is_head(m)) for m in
                    sorted(records.values(), key=lambda m: m.id)]  # fmt: skip
        assert rows == expected, (
            f"only in the queue: {[row for row in rows if row not in expected]}, "
            f"only in the model: {[row for row in expected if row not in rows]}"
        )
        assert set(records) | set(self.model.ended) == set(range(1, self.model.last_id + 1))
        rooms = {queue: self.model.rooms(queue) for queue in self.model.queues}
        at_least = {name for name, (least, _) in rooms.items() if least and self.model.owed(name)}
        at_most = {name for name, (_, most) in rooms.items() if most and self.model.claimable(name)}
        assert at_least <= claimable("default") <= at_most

    def compare_claimable(self) -> None:
        """Compare the claimable messages and their order: claim all of them, and roll back."""
        self.model.begin()
        with suppress(Undo), transaction.atomic():
            for name in list(self.model.queues):
                self.chosen(Message.objects.claim_and_delete(name, limit=1_000))
                assert self.model.chosen == [m.id for m in self.model.claim_and_delete(name, 1_000)]
            raise Undo
        self.model.rollback()

    def check_invariants(self) -> None:
        """Check the invariants of the rules on the messages of the model."""
        records = self.model.messages.values()
        tokens = [m.token for m in records if m.state == "locked"]
        assert len(set(tokens)) == len(tokens)
        for record in records:
            if record.state in ("active", "scheduled"):
                assert record.ignored_limit or record.deliveries < self.model.bound(record)
        keys = [(m.queue, m.new.unique) for m in records if m.state in UNFINISHED and m.new.unique]
        assert len(set(keys)) == len(keys)
        ordering_groups = {
            ordering_group
            for m in records
            if m.state in UNFINISHED and (ordering_group := self.model.ordering_group(m))
        }
        assert ordering_groups == set(self.model.heads)
        for ordering_group in ordering_groups:
            behind = [m for m in self.model.unfinished(ordering_group) if not self.model.is_head(m)]
            assert not [m for m in behind if m.state == "locked"]
            assert {m.id for m in behind if m.state == "deferred"} <= self.moved


class Undo(Exception):
    """Raised to roll back a claim that was made for the comparison only."""


def options_of(new: New) -> dict[str, Any]:
    """Return the options of the message as enqueue() takes them."""
    values = {
        "group_id": new.group,
        "priority": new.priority,
        "delay": seconds(new.delay),
        "ttl": seconds(new.ttl),
        "max_attempts": new.bound,
        "message_id": new.message_id,
        "subject": new.subject,
        "unique_key": new.unique,
        "limit_key": new.limit_key,
        "debounce": seconds(new.debounce),
        "debounce_max": seconds(new.debounce_max),
    }
    return {name: value for name, value in values.items() if value is not None}


def stored(messages: Sequence[Any]) -> list:
    """Return the id and the outcome of each message; of a conflict, its class."""
    outcomes = {(False, False): "new", (True, False): "duplicate", (True, True): "replaced"}
    return [
        (m.pk, outcomes[m.duplicate, m.replaced]) if isinstance(m, Message) else type(m)
        for m in messages
    ]
