"""Move waiting messages to another queue, each ordering group whole or not at all."""

from collections import defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING

from django.db.backends.base.base import BaseDatabaseWrapper

from ..queue.support.batches import MAX_BATCH_BYTES, within_bytes
from ..store import for_connection
from ..store.base.rows import OrderingGroup
from ..types import BulkCount, OrderingMode
from .store.changes import changes_store

if TYPE_CHECKING:
    from ..models import Message

MAX_MOVED = 5_000
"""Maximum messages of a group that SQLite moves, because it holds its write lock for all."""


@dataclass(frozen=True, slots=True)
class Move:
    """The steps of a move into `queue`, in order. Each ignores the messages that are there."""

    connection: BaseDatabaseWrapper
    queue: str

    def check_sizes(self, messages: Sequence[Message]) -> None:
        """Raise ValueError if the group of one of the messages is too large to move."""
        if self.connection.vendor == "sqlite":
            for group in _groups(self._moving(messages)):
                self._members(group)

    def batch(self, messages: Sequence[Message]) -> set[int] | None:
        """Return a batch of about this size that has all messages of the groups that move."""
        if not (groups := _groups(self._moving(messages))):
            return None
        ungrouped = {message.pk for message in messages}.difference(*groups.values())
        parts, size = [ungrouped] if ungrouped else [], len(ungrouped)
        for group, selected in groups.items():
            parts.append(selected | self._members(group))
            if (size := size + len(parts[-1])) >= len(messages):
                break
        ids = [id for part in parts for id in part][:MAX_MOVED]
        fitting = set(within_bytes(self.connection.alias, ids))
        return parts[0].union(*(part for part in parts if part <= fitting))

    def lock(self, messages: Sequence[Message]) -> None:
        """Take PostgreSQL's locks of an enqueue into the queue, which precede those of rows."""
        store, moving = for_connection(self.connection), self._moving(messages)
        store.enqueue.check_rules(self.queue, [])
        store.duplicates.holders(self.queue, _keys(moving))
        lines = set(self.new_lines(moving).values())
        joined = {OrderingGroup(self.queue, line) for line in lines if line is not None}
        changes_store(self.connection).lock_groups({*_groups(moving), *joined})

    def apply(self, messages: Sequence[Message]) -> BulkCount:
        """Move the messages that can move; return the others."""
        moving, by_line = self._moving(messages), defaultdict(list)
        skipped = _immovable(self.connection, moving, self.queue)
        kept = set(skipped.kept)
        for id, line in self.new_lines(moving).items():
            if id not in kept:
                by_line[line].append(id)
        groups = for_connection(self.connection).groups
        for line, members in by_line.items():
            changes_store(self.connection).move(members, self.queue, line)
            if line is not None:
                groups.promote_first(OrderingGroup(self.queue, line))
        return skipped

    def new_lines(self, messages: Iterable[Message]) -> dict[int, str | None]:
        """Return the ordering groups in the new queue. A debounced message keeps its series."""
        if not (config := for_connection(self.connection).queues.queue_config(self.queue)):
            return {}
        is_strict = config.ordering_mode == OrderingMode.STRICT_FIFO
        return {m.pk: "" if is_strict else m.group_id or m.line or None for m in messages}

    def _moving(self, messages: Iterable[Message]) -> list[Message]:
        return [message for message in messages if message.queue != self.queue]

    def _members(self, group: OrderingGroup) -> set[int]:
        """Return the unfinished messages of a group; raise ValueError if it is too large."""
        ids = changes_store(self.connection).members(group)
        if self.connection.vendor == "sqlite" and (
            len(ids) > MAX_MOVED or len(within_bytes(self.connection.alias, [*ids])) < len(ids)
        ):
            raise ValueError(
                f"The group of #{min(ids)} is too large to move: it has {len(ids):,} calls, and "
                f"SQLite moves at most {MAX_MOVED:,} or {MAX_BATCH_BYTES // 2**20} MiB at once. "
                "Discard its calls, and retry them into the other queue."
            )
        return ids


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
