"""The table of workers."""

from typing import Any

from django.utils.translation import gettext

from ...formatting import format_duration
from ...formatting.workers import queue_labels
from ...types import State, WorkerRecord
from ..charts import grouped
from ..formatting import printable
from .situation import Situation, Urls

SHOWN_QUEUES = 4
"""The most queues that are named for a worker."""


def worker_row(worker: WorkerRecord, situation: Situation, urls: Urls) -> dict[str, Any]:
    """Return the row of a worker."""
    labels = queue_labels(worker.queues[:SHOWN_QUEUES], worker.queue_slots)
    names = [printable(label) for label in labels]
    more = len(worker.queues) - len(names)
    if more:
        names.append(gettext("%(count)s more") % {"count": grouped(more)})
    is_dead = worker in situation.dead
    return {
        "worker": printable(worker.worker),
        "url": urls.of_messages(state=State.LOCKED, worker=worker.worker),
        "is_lost": worker.worker in situation.health.lost_workers,
        "is_dead": is_dead,
        "host": printable(worker.host),
        "queues": ", ".join(names),
        "slots": grouped(worker.slots),
        "busy": "–" if is_dead else grouped(worker.in_flight),
        "is_busy": not is_dead and 0 < worker.slots <= worker.in_flight,
        "age": format_duration(max(0, situation.now - worker.seen_at)),
    }
