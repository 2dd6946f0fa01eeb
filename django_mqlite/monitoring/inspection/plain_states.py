"""The states that people see. "Retrying" and "waiting" each take a part of the scheduled state."""

import re
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple

from django.db import connections
from django.db.models import QuerySet
from django.utils.translation import gettext_lazy as _

from ... import timing
from ...extensions.app_hooks import workflow_hooks
from ...message import TASK
from ...queue.delivery.cancellation_leases import awaited_cancellations
from ...types import Page, QueueStats, State
from ...utils.validation import MAX_INTEGER
from ..lists import lists_by_id

if TYPE_CHECKING:
    from ...models import Message

ALL_RUNS = "all"

RUN_REASONS = {
    ALL_RUNS: _("All"),
    "waiting": _("waiting"),
    "event": _("waiting for an event"),
    "children": _("waiting for children"),
    "sleep": _("sleeping"),
    "unused_event": _("with an unused event"),
}

MAX_WAITS = 5_000
"""The most runs that are read to count the waiting messages."""


class PlainCounts(NamedTuple):
    """The unfinished messages of a queue. Each is in exactly one of these numbers."""

    ready: int
    running: int
    retrying: int
    scheduled: int
    waiting: int
    is_partial: bool
    """True if some of the scheduled messages may be waiting runs that were not read."""


def plain_counts(using: str, queues: Sequence[QueueStats]) -> dict[str, PlainCounts]:
    """Return the counts by queue. A run that awaits an event until a deadline counts as waiting."""
    timed: Counter[str | None] = Counter()
    if any(stats.counts[State.SCHEDULED] > stats.retrying for stats in queues):
        timed.update(workflow_hooks().count_timed_waits(using, limit=MAX_WAITS))
    return {
        stats.queue: PlainCounts(
            ready=stats.counts[State.ACTIVE],
            running=stats.counts[State.LOCKED],
            retrying=stats.retrying,
            scheduled=max(0, stats.counts[State.SCHEDULED] - stats.retrying - timed[stats.queue]),
            waiting=stats.counts[State.DEFERRED] + timed[stats.queue],
            is_partial=timed.total() >= MAX_WAITS
            and stats.counts[State.SCHEDULED] > stats.retrying + timed[stats.queue],
        )
        for stats in queues
    }


def waiting_parts(messages: QuerySet[Any]) -> list[QuerySet[Any]]:
    """Split the waiting messages into two query sets, because no one index has them all."""
    awaits_event = workflow_hooks().runs_condition("event")
    return [
        messages.filter(awaits_event).exclude(state=State.DEFERRED).order_by("-pk"),
        messages.filter(state=State.DEFERRED).order_by("queue", "pk"),
    ]


def page_of(parts: Iterable[QuerySet[Any]], *, limit: int, after: str | None) -> Page:
    """Return a page of the query sets in turn. Raises ValueError for an invalid position."""
    if not re.fullmatch("[0-9]{0,7}", after or ""):
        raise ValueError(f"after must be the `next` of a page, not {after!r}")
    start = int(after or 0)
    end = min(start + limit, MAX_INTEGER - 1)
    ids: list[int] = []
    for part in parts:
        ids += part.values_list("pk", flat=True)[: end + 1 - len(ids)]
    return Page(ids=tuple(ids[start:end]), next=str(end) if len(ids) > end else None)


def attach_waits(
    using: str,
    messages: Iterable[Message],
    quote: Callable[[Message, str], str] = lambda message, name: name,
) -> None:
    """Set `run_wait` on the runs among these messages that wait, with at most one query.

    `quote` shows or hides the name of a step or an event.
    """
    suspended = {
        message.pk: message
        for message in messages
        if message.state in (State.SCHEDULED, State.DEFERRED) and message.content_type == TASK
    }
    quotes = {id: partial(quote, message) for id, message in suspended.items()}
    if suspended:
        for id, wait in workflow_hooks().waits_of(using, quotes).items():
            suspended[id].run_wait = wait


def attach_batches(using: str, messages: Iterable[Message]) -> None:
    """Set `incomplete_batch` on the completed batches with failures, with at most one query."""
    calls = {m.pk: m for m in messages if m.state == State.COMPLETED and m.content_type == TASK}
    if calls:
        for id, counts in workflow_hooks().incomplete_batches(using, calls).items():
            calls[id].incomplete_batch = counts


def attach_stopping(using: str, messages: Iterable[Message]) -> None:
    """Set `stopping_call` to the call whose code has to stop before a message starts or ends."""
    suspects = {message.pk: message for message in messages if _may_await_code(message)}
    for id, lease in awaited_cancellations(using, suspects).items():
        suspects[id].stopping_call = lease.id


def attach_filling(using: str, messages: Iterable[Message]) -> None:
    """Set `filling` on the ready messages whose list waits for further calls."""
    ready, now = [m for m in messages if m.state == State.ACTIVE], timing.now_ms()
    for queue in {message.queue for message in ready}:
        lists = lists_by_id(connections[using], queue, now=now)
        for message in ready:
            if (waiting := lists.get(message.pk)) and waiting.ready_at > now:
                message.filling = len(waiting.rows), waiting.rule.size, waiting.ready_at


def _may_await_code(message: Message) -> bool:
    if message.state in (State.ACTIVE, State.SCHEDULED):
        return (message.error_class, message.line, message.unique_key) != (None, None, None)
    return message.dead_letter_reason == "Discarded" or message.error_class == "TimeoutError"
