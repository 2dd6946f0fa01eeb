"""The states that people see. "Retrying" and "waiting" each take a part of the scheduled state."""

from collections import Counter
from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING, NamedTuple

from ...extensions import extensions
from ...message import TASK
from ...types import QueueStats, State

if TYPE_CHECKING:
    from ...models import Message


class PlainCounts(NamedTuple):
    """The unfinished messages of a queue. Each is in exactly one of these numbers."""

    ready: int
    running: int
    retrying: int
    scheduled: int
    waiting: int


def plain_counts(using: str, queues: Sequence[QueueStats]) -> dict[str, PlainCounts]:
    """Return the counts by queue. A run that awaits an event until a deadline counts as waiting."""
    timed: Counter[str] = Counter()
    if any(stats.counts[State.SCHEDULED] > stats.retrying for stats in queues):
        for extension in extensions.values():
            timed.update(extension.count_timed_waits(using))
    return {
        stats.queue: PlainCounts(
            ready=stats.counts[State.ACTIVE],
            running=stats.counts[State.LOCKED],
            retrying=stats.retrying,
            scheduled=max(0, stats.counts[State.SCHEDULED] - stats.retrying - timed[stats.queue]),
            waiting=stats.counts[State.DEFERRED] + timed[stats.queue],
        )
        for stats in queues
    }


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
