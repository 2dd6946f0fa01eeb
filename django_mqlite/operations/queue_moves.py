"""Move waiting messages to another queue, and keep the order of their groups."""

from collections import defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from heapq import nsmallest
from typing import TYPE_CHECKING

from django.db.backends.base.base import BaseDatabaseWrapper

from ..queue.support.base import get_model
from ..queue.support.batches import MAX_BATCH_BYTES, within_bytes
from ..queue.support.conditions import among
from ..store import for_connection
from ..store.base.rows import OrderingGroup
from ..types import BulkCount, OrderingMode, State
from .store.changes import changes_store

if TYPE_CHECKING:
    from ..models import Message

MAX_MOVED = 3_000
"""Maximum messages of a group that SQLite moves at once, because it holds its write lock for all.

A larger group moves in parts, oldest first. Its queue must be paused without an end, or the rest
could start beside the first part.
"""


@dataclass(frozen=True, slots=True)
class Move:
    """The steps of a move into `queue`, in order. Each ignores the messages that are there."""

    connection: BaseDatabaseWrapper
    queue: str

    def check_sizes(self, ids: Sequence[int]) -> None:
        """Raise ValueError for a group that is too large to move at once, and cannot in parts.

        The selection may lack the newest calls of such a group, which can arrive at any time.
        """
        messages = get_model("Message").unscoped.using(self.connection.alias).exclude(line=None)
        groups = defaultdict(set)
        for id, queue, line in among(messages, ids).values_list("pk", "queue", "line"):
            if line is not None and queue != self.queue:
                groups[OrderingGroup(queue, line)].add(id)
        for group, selected in groups.items():
            if self._at_once(group) is None and not _is_too_large(self.connection, selected):
                raise ValueError(
                    f"The group of #{min(selected)} moves only as a whole: select all of its calls."
                )

    def batch(self, messages: Sequence[Message]) -> set[int] | None:
        """Return a batch of about this size that has all messages of the groups that move."""
        if not (groups := _groups(self._moving(messages))):
            return None
        ungrouped = {message.pk for message in messages}.difference(*groups.values())
        parts, size = [ungrouped] if ungrouped else [], len(ungrouped)
        for group, selected in groups.items():
            parts.append(selected.union(self._at_once(group) or ()))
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
        skipped, in_parts = _immovable(self.connection, moving, self.queue)
        kept = set(skipped.kept)
        for id, line in self.new_lines(moving).items():
            if id not in kept:
                by_line[line].append(id)
        groups = for_connection(self.connection).groups
        for line, members in by_line.items():
            changes_store(self.connection).move(members, self.queue, line)
            if line is not None:
                groups.promote_first(OrderingGroup(self.queue, line))
        for group in in_parts:
            groups.promote_first(group)
        return skipped

    def new_lines(self, messages: Iterable[Message]) -> dict[int, str | None]:
        """Return the ordering groups in the new queue. A debounced message keeps its series."""
        if not (config := for_connection(self.connection).queues.queue_config(self.queue)):
            return {}
        is_strict = config.ordering_mode == OrderingMode.STRICT_FIFO
        return {m.pk: "" if is_strict else m.group_id or m.line or None for m in messages}

    def _moving(self, messages: Iterable[Message]) -> list[Message]:
        return [message for message in messages if message.queue != self.queue]

    def _at_once(self, group: OrderingGroup) -> set[int] | None:
        """Return the group's unfinished messages; None if it moves in parts. Raises ValueError."""
        ids = changes_store(self.connection).members(group)
        if not _is_too_large(self.connection, ids):
            return ids
        if not _is_paused(self.connection, group.queue):
            raise ValueError(
                f"The group of #{min(ids)} is too large to move: it has {len(ids):,} calls, and "
                f"SQLite moves at most {MAX_MOVED:,} or {MAX_BATCH_BYTES // 2**20} MiB at once. "
                f"Pause the queue {group.queue!r} first, without an end, so that the group can "
                "move in parts."
            )
        return None


def _keys(messages: Iterable[Message]) -> set[str]:
    return {message.unique_key for message in messages if message.unique_key is not None}


def _groups(messages: Iterable[Message]) -> dict[OrderingGroup, set[int]]:
    groups = defaultdict(set)
    for message in messages:
        if message.line is not None:
            groups[OrderingGroup(message.queue, message.line)].add(message.pk)
    return groups


def _is_too_large(connection: BaseDatabaseWrapper, ids: set[int]) -> bool:
    return connection.vendor == "sqlite" and (
        len(ids) > MAX_MOVED or len(within_bytes(connection.alias, [*ids])) < len(ids)
    )


def _is_paused(connection: BaseDatabaseWrapper, queue: str) -> bool:
    """Return False for a pause with an end, which may come between two parts."""
    queues = get_model("Queue").objects.using(connection.alias)
    return bool(queues.filter(name=queue, paused=True, paused_until=None).exists())


def _immovable(
    connection: BaseDatabaseWrapper, moving: list[Message], queue: str
) -> tuple[BulkCount, list[OrderingGroup]]:
    """Return the messages that would run beside another one with their key or of their group.

    That includes a discarded call whose code has yet to stop. Also return the groups of which only
    the first part moves.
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
    grouped, in_parts = set(), []
    for group, selected in _groups(moving).items():
        ids, members = selected - duplicates, changes_store(connection).members(group)
        if group in busy or (
            ids != members and not _is_first_part(connection, group, ids, members)
        ):
            grouped |= ids
        elif ids != members:
            in_parts.append(group)
    return BulkCount(duplicates=sorted(duplicates), grouped=sorted(grouped)), in_parts


def _is_first_part(
    connection: BaseDatabaseWrapper, group: OrderingGroup, ids: set[int], members: set[int]
) -> bool:
    return (
        set(nsmallest(len(ids), members)) == ids
        and _is_too_large(connection, members)
        and _is_paused(connection, group.queue)
        and not get_model("Message")
        .unscoped.using(connection.alias)
        .filter(queue=group.queue, line=group.line, state=State.LOCKED)
        .exists()
    )
