"""The ticks that expired before a worker started them.

Dropping a late tick is the purpose of its time to live, so it leaves no dead letter. One row keeps
the last such times of each schedule, so that `health` notices one that no longer runs at all.
It does the same for the other messages of a queue that deletes them when they expire.
"""

import json
from collections.abc import Sequence
from typing import NamedTuple

from django.db import connections
from django.db.backends.base.base import BaseDatabaseWrapper

from ... import timing
from ...extensions.tasks import extension_for
from ...recurrence import schedule_of
from ...store import for_connection
from ..support.base import get_model

MIN_DROPPED = 3
"""The ticks that a schedule must have dropped since its last success to count as stopped."""

KEPT_MS = 8 * 86_400_000
"""The time after which a schedule without further drops is forgotten: over a week."""

MAX_SCHEDULES = 100

MAX_GAP_MS = 900_000
"""A longer gap starts a new streak. Otherwise, a few drops each day would look like an outage."""


class Drops(NamedTuple):
    """The times of a schedule's first and last drops. `task` is None for a plain message."""

    queue: str
    task: str | None
    first: int
    last: Sequence[int]

    def streak_since(self, succeeded_at: int) -> int:
        """Return since when the schedule has only dropped its ticks, or 0."""
        is_streak = len(self.last) >= MIN_DROPPED and self.last[0] > succeeded_at
        return min(max(self.first, succeeded_at), self.last[0]) if is_streak else 0


class Tick(NamedTuple):
    """A message that has expired, with the name under which it is recorded."""

    id: int
    schedule: str
    queue: str
    task: str | None


def dropped_ticks(using: str) -> dict[str, Drops]:
    """Return the recent drops by schedule; none if another program has damaged them."""
    try:
        rows = json.loads(for_connection(connections[using]).sweeps.dropped_ticks() or "{}")
        drops = {
            name: Drops(str(queue), task and str(task), int(first), list(map(int, last)))
            for name, (queue, task, first, last) in rows.items()
        }
        return {
            name: row for name, row in drops.items() if timing.now_ms() - row.last[-1] < KEPT_MS
        }
    except AttributeError, LookupError, TypeError, ValueError:
        return {}


def key_of_queue(queue: str) -> str:
    """Return the name under which messages are recorded that no schedule has enqueued."""
    return f"queue:{queue}"


def unstarted(using: str, ids: Sequence[int]) -> tuple[list[Tick], list[Tick]]:
    """Return those of the messages that no worker has tried: the ticks, and the others."""
    rows = get_model("Message").unscoped.using(using).filter(pk__in=ids, errors__isnull=True)
    columns = ("pk", "properties", "queue", "content_type", "subject")
    ticks, others = [], []
    for id, properties, queue, content_type, subject in rows.order_by().values_list(*columns):
        if name := schedule_of(properties):
            ticks.append(Tick(id, name, queue, subject if extension_for(content_type) else None))
        else:
            others.append(Tick(id, key_of_queue(queue), queue, None))
    return ticks, others


def record_drops(connection: BaseDatabaseWrapper, ticks: Sequence[Tick], *, now: int) -> None:
    """Remember that these ticks have expired, inside a write transaction."""
    drops = dropped_ticks(connection.alias)
    for tick in ticks:
        before = drops.pop(tick.schedule, Drops(tick.queue, tick.task, now, ()))
        last = [*before.last, now][-MIN_DROPPED:]
        first = before.first if before.last and now - before.last[-1] <= MAX_GAP_MS else now
        drops[tick.schedule] = Drops(tick.queue, tick.task, first, last)
    newest = dict(list(drops.items())[-MAX_SCHEDULES:])
    for_connection(connection).sweeps.write_dropped_ticks(json.dumps(newest), now=now)
