"""Change the time, the priority or the queue of waiting messages, which keep their ids."""

from collections import defaultdict
from collections.abc import Iterable, Sequence
from contextlib import suppress
from copy import copy
from dataclasses import dataclass
from datetime import datetime
from functools import partial
from typing import TYPE_CHECKING

from django.db import connections
from django.db.backends.base.base import BaseDatabaseWrapper
from django.utils.dateparse import parse_datetime

from .. import timing
from ..exceptions import PriorityRefused
from ..extensions import extensions
from ..extensions.app_hooks import workflow_hooks
from ..message import TASK, encode_json, new_message
from ..message.task_properties import workflow_role
from ..queue.sending.costs import check_costs
from ..queue.support.base import get_model, require_queue
from ..queue.support.conditions import HasId
from ..store import for_connection
from ..tenants.name_field import as_stored
from ..transactions.notifier import notify_after_commit
from ..types import BulkCount, NewMessage, State
from ..utils.foreign_code import safe_repr
from ..utils.local_time import aware_time
from ..utils.validation import optional_text
from .bulk import Operation, lock_messages
from .queue_moves import Move
from .store.changes import changes_store

if TYPE_CHECKING:
    from ..models import Message

WAITING = (State.ACTIVE, State.SCHEDULED, State.DEFERRED)

FIELDS = (
    "queue", "line", "group_id", "limit_key", "unique_key", "priority", "subject", "content_type",
    "reply_to", "properties", "state", "visible_at", "turn", "cost",
)  # fmt: skip


def read_run_after(text: str) -> datetime | float:
    """Return the time, by default in the project's time zone, or the seconds of a duration."""
    with suppress(ValueError, OverflowError):
        if (at := parse_datetime(text) if "-" in text else None) is not None:
            return aware_time(at)
        return timing.run_after_ms(text) / 1000
    raise ValueError(
        f"Invalid time {safe_repr(text)}: use a time such as 2030-01-31T09:00, or a duration such "
        "as 2h."
    )


def own_due_time(message: Message) -> int:
    """Return when it is due; 0 if it is ready, or waits for a rate, which can change.

    A ready message has a time in the future if the clock has been set back.
    """
    at = timing.epoch_ms(message.visible_at) if message.visible_at else 0
    return 0 if message.state == State.ACTIVE or message.turn == -at else at


def require_future(run_after: object) -> None:
    """Raise ValueError for a past date, which is likely a typo and would start the work now."""
    if isinstance(run_after, datetime) and timing.epoch_ms(aware_time(run_after)) < timing.now_ms():
        raise ValueError(
            f"{run_after.isoformat(sep=' ')} is in the past: use a later time, or a duration."
        )


def rescheduling(
    using: str,
    *,
    run_after: datetime | timing.Duration | None = None,
    priority: int | None = None,
    queue: str | None = None,
    earlier: bool = True,
) -> Operation:
    """Return the operation of reschedule(), or without `earlier` that of postpone().

    A duration counts from now, for all batches.
    """
    if run_after is not None and not isinstance(run_after, datetime):
        run_after = timing.moment(timing.now_ms() + timing.run_after_ms(run_after))
    at = run_after and aware_time(run_after)
    new_message(
        "-", b"", max_body_bytes=0, visible_at=at, priority=0 if priority is None else priority
    )
    if (queue := optional_text(queue, "queue")) is not None:
        require_queue(connections[using], queue)
    target = Target(at, priority, queue, earlier)
    return Operation(
        states=WAITING,
        skips_running=True,
        check_all=target.check_sizes,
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
    earlier: bool
    """False if a message that is due after `run_after` keeps its time."""

    def check_sizes(self, using: str, ids: Sequence[int]) -> None:
        if self.queue is not None and connections[using].vendor == "sqlite":
            Move(connections[using], self.queue).check_sizes(ids)

    def check(self, using: str, ids: Sequence[int]) -> BulkCount:
        """Raise the error of an enqueue that has the new priority and queue."""
        if self.priority is not None or self.queue is not None:
            self._check_rules(using, _read(using, ids))
        return BulkCount()

    def _check_rules(self, using: str, messages: Sequence[Message]) -> None:
        """Give the messages the new priority and queue, and raise if an enqueue would."""
        connection, by_queue = connections[using], defaultdict(list)
        lines = Move(connection, self.queue).new_lines(messages) if self.queue else {}
        if self.queue:
            moving = (message for message in messages if message.queue != self.queue)
            new = [NewMessage(self.queue, b"", limit_key=m.limit_key, cost=m.cost) for m in moving]
            check_costs(connection, new)
        for message in messages:
            message.line = lines.get(message.pk, message.line)
            message.queue = self.queue or message.queue
            message.priority = message.priority if self.priority is None else self.priority
            if message.priority and message.group_id is not None:
                raise PriorityRefused(message.queue)
            names = ("content_type", "group_id", "priority")
            options = {name: getattr(message, name) for name in names}
            by_queue[message.queue].append(NewMessage(message.queue, b"", **options))
        for queue in sorted(by_queue):
            for_connection(connection).enqueue.check_rules(queue, by_queue[queue], lock=False)
        for extension in extensions.values():
            extension.check_rescheduled(using, messages)

    def whole_groups(self, using: str, ids: Sequence[int]) -> set[int] | None:
        return Move(connections[using], self.queue).batch(_read(using, ids)) if self.queue else None

    def lock(self, connection: BaseDatabaseWrapper, ids: Sequence[int]) -> None:
        if self.queue is not None and connection.vendor == "postgresql":
            Move(connection, self.queue).lock(_read(connection.alias, ids))
        lock_messages(connection, ids)

    def change(self, connection: BaseDatabaseWrapper, ids: Sequence[int], now: int) -> BulkCount:
        messages, at = _read(connection.alias, ids), self.run_after
        due = max(now, timing.epoch_ms(at)) if at else now
        waiting = self._waiting(connection.alias, messages) if at else []
        changes_only_time = self.priority is None and self.queue is None
        skipped = BulkCount(waiting=waiting if changes_only_time or due > now else ())
        messages = _without(messages, skipped.kept)
        if self.queue is not None:
            # The queue may have changed between the selection and lock().
            self._check_rules(connection.alias, list(map(copy, messages)))
            skipped = skipped.plus(Move(connection, self.queue).apply(messages))
            messages = _without(messages, skipped.kept)
        reschedule = partial(changes_store(connection).reschedule, priority=self.priority, now=now)
        count, timed = 0, []
        if at is not None:
            _end_recalls(connection, [message.pk for message in messages])
            timed = [
                m for m in _without(messages, waiting) if self.earlier or own_due_time(m) <= due
            ]
            _record_run_after(connection, timed, at)
            count = reschedule([message.pk for message in timed], visible_at=due)
        untimed = [message.pk for message in _without(messages, (m.pk for m in timed))]
        if changes_only_time:
            skipped = skipped.plus(BulkCount(later=untimed))
        elif untimed:
            count += reschedule(untimed, visible_at=None)
        notify_after_commit(connection)
        return skipped.plus(count)

    def _waiting(self, using: str, messages: Sequence[Message]) -> list[int]:
        """Return the messages whose wait a new time must not end, or could not prolong."""
        runs = [m.pk for m in messages if workflow_role(m.properties) in ("run", "batch")]
        waiting = workflow_hooks().wakeable_runs(using, runs) if runs else set()
        if not self.earlier:
            waiting |= {message.pk for message in messages if message.state == State.DEFERRED}
        return sorted(waiting)


def _read(using: str, ids: Sequence[int]) -> list[Message]:
    messages = get_model("Message").unscoped.using(using).filter(HasId(ids)).only(*FIELDS)
    return sorted(as_stored(messages), key=lambda message: message.pk)


def _without(messages: Iterable[Message], ids: Iterable[int]) -> list[Message]:
    omitted = set(ids)
    return [message for message in messages if message.pk not in omitted]


def _record_run_after(
    connection: BaseDatabaseWrapper, messages: Iterable[Message], at: datetime
) -> None:
    """Update the `run_after` of results."""
    by_properties = defaultdict(list)
    for message in messages:
        if message.content_type == TASK and isinstance(message.properties, dict):
            properties = message.properties | {"run_after": at.isoformat()}
            by_properties[encode_json(properties, "properties")].append(message.pk)
    for encoded, calls in by_properties.items():
        changes_store(connection).set_properties(calls, encoded)


def _end_recalls(connection: BaseDatabaseWrapper, ids: Sequence[int]) -> None:
    """Keep the end of a cancellation lease from making these messages due."""
    cancellations = for_connection(connection).cancellations
    recalling = [lease for lease in cancellations.stored() if set(lease.followers) & set(ids)]
    for lease in cancellations.lock(recalling) if recalling else ():
        cancellations.write(lease._replace(followers=sorted(set(lease.followers) - set(ids))))
