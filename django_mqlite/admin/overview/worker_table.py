"""The table of workers."""

from dataclasses import replace
from typing import Any

from django.http import HttpRequest
from django.utils.translation import gettext, ngettext

from ...models import Queue
from ...monitoring.statistics.deaths import format_memory, recent_deaths, signal_name
from ...types import Death, State, WorkerRecord
from ...utils.formatting import format_duration, queue_labels
from ..formatting import displayable, grouped, rough
from ..messages.page import MessagePage
from .situation import Situation, Urls

SHOWN_QUEUES = 4
"""The most queues that are named for a worker."""

SHOWN_CHILDREN = 5
"""The most dead children that are listed for a worker; a crash loop adds one every few seconds."""


def worker_summary(situation: Situation) -> dict[str, Any]:
    """Return the line of the folded table, which is open if a worker is gone or none runs.

    A process that only runs the reaper, such as `runbroker`, is not counted: it runs no work.
    """
    lost = situation.health.lost_workers
    live = [worker for worker in situation.workers if worker.queues and worker.worker not in lost]
    title = ngettext("%(count)s worker", "%(count)s workers", len(live))
    slots = {"busy": sum(w.in_flight for w in live), "slots": sum(w.slots for w in live)}
    return {
        "title": title % {"count": grouped(len(live))},
        "slots": gettext("%(busy)s of %(slots)s slots busy") % slots if live else "",
        "is_open": bool(lost or not live),
    }


def worker_rows(
    request: HttpRequest, message_admin: MessagePage | None, situation: Situation, urls: Urls
) -> list[dict[str, Any]]:
    """Return the rows of the workers, each with its own death and those of its children."""
    workers = [*situation.workers, *reversed(situation.dead)]
    deaths = recent_deaths(Queue.objects.database) if workers else []
    if not (isinstance(message_admin, MessagePage) and message_admin.may_view_every_row(request)):
        deaths = [replace(death, runs=()) for death in deaths]
    rows = []
    for worker in workers:
        own = [death for death in deaths if death.worker == worker.worker]
        children = [death for death in own if death.child_pid][:SHOWN_CHILDREN]
        shown = [*(death for death in own if not death.child_pid), *children]
        lines = [_death_line(death, situation.now, urls) for death in shown]
        row = worker_row(worker, situation, urls)
        rows.append(row | {"deaths": [line for line in lines if line["text"] or line["runs"]]})
    return rows


def _death_line(death: Death, now: int, urls: Urls) -> dict[str, Any]:
    """Return how a child ended, and the runs that ended with a process."""
    return {
        "text": _child_text(death, now) if death.child_pid else "",
        "runs": [(displayable(str(run)), urls.of_message(run.id)) for run in death.runs],
    }


def _child_text(death: Death, now: int) -> str:
    words = {"pid": death.child_pid, "time": format_duration(max(0, now - death.at))}
    parts = [gettext("process %(pid)s died %(time)s ago") % words]
    if death.exit_code is not None:
        parts.append(
            signal_name(death) or gettext("exit code %(code)s") % {"code": death.exit_code}
        )
    return " · ".join(filter(None, [*parts, format_memory(death.memory)]))


def worker_row(worker: WorkerRecord, situation: Situation, urls: Urls) -> dict[str, Any]:
    """Return the row of a worker."""
    labels = queue_labels(worker.queues[:SHOWN_QUEUES], worker.queue_slots)
    names = [displayable(label) for label in labels]
    more = len(worker.queues) - len(names)
    if more:
        names.append(gettext("%(count)s more") % {"count": grouped(more)})
    is_lost = worker.worker in situation.health.lost_workers
    return {
        "worker": displayable(worker.worker),
        "url": urls.of_messages(state=State.LOCKED, worker=worker.worker),
        "is_lost": is_lost,
        "is_stopping": worker.is_stopping,
        "host": displayable(worker.host),
        "queues": ", ".join(names) or gettext("none, runs only the reaper"),
        "slots": grouped(worker.slots) if worker.queues else "–",
        "busy": "–" if is_lost or worker in situation.dead else grouped(worker.in_flight),
        "memory": format_memory(worker.memory),
        "age": rough(situation.now - worker.seen_at),
    }
