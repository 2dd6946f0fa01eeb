"""Change the time, the priority or the queue of waiting messages, which keep their ids."""

from collections import defaultdict
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime
from typing import TYPE_CHECKING

from django.db import connections
from django.db.backends.base.base import BaseDatabaseWrapper
from django.utils.dateparse import parse_datetime

from .. import timing
from ..exceptions import PriorityRefused
from ..extensions import extensions
from ..message import TASK, encode_json, new_message
from ..queue.support.base import get_model, require_queue
from ..queue.support.conditions import HasId
from ..store import for_connection
from ..store.base.rows import OrderingGroup
from ..transactions.notifier import notify_after_commit
from ..types import BulkCount, NewMessage, OrderingMode, State
from ..utils.local_time import aware_time
from ..utils.validation import optional_text
from .bulk import Operation, lock_messages
from .store.changes import changes_store

if TYPE_CHECKING:
    from ..models import Message

WAITING = (State.ACTIVE, State.SCHEDULED, State.DEFERRED)

FIELDS = (
    "queue", "line", "group_id", "limit_key", "unique_key", "priority", "subject", "content_type",
    "reply_to", "properties",
)  # fmt: skip


def read_run_after(text: str) -> datetime | float:
    """Return the time, by default in the project's time zone, or the seconds of a duration."""
    with suppress(ValueError, OverflowError):
        if (at := parse_datetime(text) if "-" in text else None) is not None:
            return aware_time(at)
        return timing.run_after_ms(text) / 1000
    raise ValueError(
        f"Invalid time {text!r}: use a time such as 2030-01-31T09:00, or a duration such as 2h."
    )


def rescheduling(
    using: str,
    *,
    run_after: datetime | timing.Duration | None = None,
    priority: int | None = None,
    queue: str | None = None,
) -> Operation:
    """Return the operation of reschedule(). A duration counts from now, for all batches."""
    if run_after is not None and not isinstance(run_after, datetime):
        run_after = timing.moment(timing.now_ms() + timing.run_after_ms(run_after))
    at = run_after and aware_time(run_after)
    new_message(
        "-", b"", max_body_bytes=0, visible_at=at, priority=0 if priority is None else priority
    )
    if (queue := optional_text(queue, "queue")) is not None:
        require_queue(connections[using], queue)
    target = Target(at, priority, queue)
    return Operation(
        states=WAITING,
        skips_running=True,
        check=target.check,
        prepare=target.whole_groups,
        lock=target.lock,
        change=target.change,
    )


@dataclass(frozen=True, slots=True)
class Target:
    """The new values. None leaves one as it is."""

    run_after: datetime | None
    priority: int | None
    queue: str | None

    def check(self, using: str, ids: Sequence[int]) -> BulkCount:
        """Raise the error of an enqueue that has the new priority and queue."""
        if self.priority is None and self.queue is None:
            return BulkCount()
        connection, by_queue = connections[using], defaultdict(list)
        messages = _read(using, ids)
        lines = self._new_lines(connection, messages)
        for message in messages:
            message.line = lines.get(message.pk, message.line)
            message.queue = self.queue or message.queue
            message.priority = message.priority if self.priority is None else self.priority
            if message.priority and message.group_id is not None:
                raise PriorityRefused(message.queue)
            names = ("content_type", "group_id", "limit_key", "priority")
            options = {name: getattr(message, name) for name in names}
            by_queue[message.queue].append(NewMessage(message.queue, b"", **options))
        for queue in sorted(by_queue):
            for_connection(connection).enqueue.check_rules(queue, by_queue[queue])
        for extension in extensions.values():
            extension.check_rescheduled(using, messages)
        return BulkCount()

    def whole_groups(self, using: str, ids: Sequence[int]) -> set[int] | None:
        """Return a batch of about this size that has all messages of the groups that move."""
        if not (groups := _groups(self._moving(using, ids))):
            return None
        batch = set(ids).difference(*groups.values())
        for group, selected in groups.items():
            batch |= selected | changes_store(connections[using]).members(group)
            if len(batch) >= len(ids):
                break
        return batch

    def lock(self, connection: BaseDatabaseWrapper, ids: Sequence[int]) -> None:
        """Take the locks of an enqueue into the new queue, and then those of the messages."""
        if self.queue is not None:
            store, moving = for_connection(connection), self._moving(connection.alias, ids)
            store.enqueue.check_rules(self.queue, [])
            store.duplicates.holders(self.queue, _keys(moving))
            lines = set(self._new_lines(connection, moving).values())
            joined = {OrderingGroup(self.queue, line) for line in lines if line is not None}
            changes_store(connection).lock_groups({*_groups(moving), *joined})
        lock_messages(connection, ids)

    def change(self, connection: BaseDatabaseWrapper, ids: Sequence[int], now: int) -> BulkCount:
        skipped = BulkCount() if self.queue is None else self._move(connection, ids, self.queue)
        ids = sorted(set(ids).difference(skipped.kept))
        visible_at = None
        if self.run_after is not None:
            visible_at = max(now, timing.epoch_ms(self.run_after))
            _record_run_after(connection, ids, self.run_after)
        count = changes_store(connection).reschedule(
            ids, visible_at=visible_at, priority=self.priority, now=now
        )
        notify_after_commit(connection)
        return skipped.plus(count)

    def _moving(self, using: str, ids: Sequence[int]) -> list[Message]:
        return [m for m in _read(using, ids) if m.queue != self.queue] if self.queue else []

    def _new_lines(
        self, connection: BaseDatabaseWrapper, messages: Iterable[Message]
    ) -> dict[int, str | None]:
        """Return the ordering groups in the new queue. A debounced message keeps its series."""
        config = self.queue and for_connection(connection).queues.queue_config(self.queue)
        if not config:
            return {}
        is_strict = config.ordering_mode == OrderingMode.STRICT_FIFO
        return {m.pk: "" if is_strict else m.group_id or m.line or None for m in messages}

    def _move(self, connection: BaseDatabaseWrapper, ids: Sequence[int], queue: str) -> BulkCount:
        """Move the messages that can move; return the others."""
        self.check(connection.alias, ids)  # the queue may have changed since the selection
        moving, by_line = self._moving(connection.alias, ids), defaultdict(list)
        skipped = _immovable(connection, moving, queue)
        kept = set(skipped.kept)
        for id, line in self._new_lines(connection, moving).items():
            if id not in kept:
                by_line[line].append(id)
        for line, members in by_line.items():
            changes_store(connection).move(members, queue, line)
            if line is not None:
                for_connection(connection).groups.promote_first(OrderingGroup(queue, line))
        return skipped


def _read(using: str, ids: Sequence[int]) -> list[Message]:
    messages = get_model("Message").objects.using(using).filter(HasId(ids)).only(*FIELDS)
    return sorted(messages, key=lambda message: message.pk)


def _keys(messages: Iterable[Message]) -> set[str]:
    return {message.unique_key for message in messages if message.unique_key is not None}


def _groups(messages: Iterable[Message]) -> dict[OrderingGroup, set[int]]:
    groups = defaultdict(set)
    for message in messages:
        if message.line is not None:
            groups[OrderingGroup(message.queue, message.line)].add(message.pk)
    return groups


def _immovable(connection: BaseDatabaseWrapper, moving: list[Message], queue: str) -> BulkCount:
    """Return the messages that would run beside another one with their key or of their group.

    That includes a discarded call whose code has yet to stop.
    """
    store, duplicates = for_connection(connection), set()
    stopping = store.cancellations.stored()
    taken = {row.unique_key for row in store.duplicates.holders(queue, _keys(moving))}
    held = {(lease.queue, lease.unique_key) for lease in stopping}
    for message in moving:
        if (key := message.unique_key) is not None:
            if key in taken or (message.queue, key) in held:
                duplicates.add(message.pk)
            taken.add(key)
    busy = {(lease.queue, lease.line) for lease in stopping}
    grouped = {
        id
        for group, ids in _groups(moving).items()
        if group in busy or changes_store(connection).members(group) != ids - duplicates
        for id in ids - duplicates
    }
    return BulkCount(duplicates=sorted(duplicates), grouped=sorted(grouped))


def _record_run_after(connection: BaseDatabaseWrapper, ids: Sequence[int], at: datetime) -> None:
    """Update the `run_after` of results, and keep a cancellation lease from recalling a message."""
    by_properties = defaultdict(list)
    for message in _read(connection.alias, ids):
        if message.content_type == TASK and isinstance(message.properties, dict):
            properties = message.properties | {"run_after": at.isoformat()}
            by_properties[encode_json(properties, "properties")].append(message.pk)
    for encoded, calls in by_properties.items():
        changes_store(connection).set_properties(calls, encoded)
    cancellations = for_connection(connection).cancellations
    recalling = [lease for lease in cancellations.stored() if set(lease.followers) & set(ids)]
    for lease in cancellations.lock(recalling) if recalling else ():
        cancellations.write(lease._replace(followers=sorted(set(lease.followers) - set(ids))))
