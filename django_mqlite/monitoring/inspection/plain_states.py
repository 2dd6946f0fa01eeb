"""The states that people see. "Retrying" and "waiting" each take a part of the scheduled state."""

import re
from collections import Counter
from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING, Any, NamedTuple

from django.db.models import Q, QuerySet

from ...extensions import extensions
from ...message import CELERY_RETRY, TASK
from ...types import Page, QueueStats, State
from ...utils.validation import MAX_INTEGER
from .runs import runs_condition

if TYPE_CHECKING:
    from ...models import Message

WAITING, NOT_DUE = "waiting", "not_due"
"""The values of the filters for the messages that are shown as waiting, and as scheduled."""

STATE_NAMES = {
    "ready": State.ACTIVE,
    "running": State.LOCKED,
    "successful": State.COMPLETED,
    "failed": State.DEAD_LETTERED,
    "dead": State.DEAD_LETTERED,
}
LISTED_STATES = "ready, running, retrying, scheduled, waiting, blocked, completed, failed"

IS_RETRY = Q(delivery_count__gt=0) | Q(reply_to=CELERY_RETRY)
"""The scheduled messages that are shown as retrying. Celery's retry() sends a new message."""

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
        for extension in extensions.values():
            timed.update(extension.count_timed_waits(using, limit=MAX_WAITS))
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


def stored_state(name: str) -> State:
    """Return a state by its stored name, or its name in the admin or Django. Raises ValueError."""
    return STATE_NAMES.get(name.lower()) or State(name.lower().replace("-", "_"))


def plain_condition(state: str) -> Q:
    """Return the condition for WAITING or NOT_DUE."""
    if state == WAITING:
        return Q(state=State.DEFERRED) | runs_condition("event")
    return Q(state=State.SCHEDULED) & ~IS_RETRY & ~runs_condition("event")


def waiting_parts(messages: QuerySet[Any]) -> list[QuerySet[Any]]:
    """Split the WAITING messages into two query sets, because no one index has them all."""
    return [
        messages.filter(runs_condition("event")).exclude(state=State.DEFERRED).order_by("-pk"),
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


def attach_waits(using: str, messages: "Iterable[Message]") -> None:
    """Set `run_wait` on the runs among these messages that wait, with at most one query."""
    suspended = {
        message.pk: message
        for message in messages
        if message.state in (State.SCHEDULED, State.DEFERRED) and message.content_type == TASK
    }
    for extension in extensions.values() if suspended else ():
        for id, wait in extension.waits_of(using, list(suspended)).items():
            suspended[id].run_wait = wait
