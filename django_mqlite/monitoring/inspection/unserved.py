"""The advice for a queue that no worker serves, and the warning for a retry into one."""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress

from django.utils.translation import gettext as _

from ...extensions.celery import celery_hooks
from ...extensions.tasks import open_queues, queues_of_tasks
from ...handlers import get_handlers
from ...queue.support.base import get_model
from ...queue.workers import live_workers
from ...types import State, WorkerRecord
from ...utils.formatting import TASK_TYPES
from .explain.context import commands_for
from .explain.message import has_handler

QUEUE_FLAG = "-Q {}`"
"""The end of the command that starts Celery's worker, which accepts a list of queues."""


def unserved_advice(using: str, queue: str, live: Sequence[WorkerRecord]) -> str:
    """Return the step that gives the queue a consumer."""
    if not has_handler(using, queue):
        if _holds_tasks(using, queue):
            return _(
                "If you have renamed or removed it, keep the old name in MQLITE['QUEUES'] until it "
                "is empty, and restart the workers."
            )
        return _(
            "If you have renamed it, keep the old name in MQLITE['QUEUES'] and in any `@handler` "
            "until it is empty, and restart the workers. Otherwise, start the program that "
            "consumes it, or write a handler."
        )
    return worker_advice(queue, live)


def worker_advice(queue: str, live: Sequence[WorkerRecord]) -> str:
    """Return the step that makes a worker serve the queue."""
    advice = _("Start `%(command)s`.")
    if any(worker.queues for worker in live):
        advice = _("Check the workers' `%(flag)s` option, and restart them to pick up new queues.")
    return advice % commands_for(queue)


def _holds_tasks(using: str, queue: str) -> bool:
    """Return whether the queue's waiting work consists of tasks, judging by one message."""
    messages = get_model("Message").objects.using(using).filter(queue=queue).order_by()
    for state in (State.ACTIVE, State.SCHEDULED, State.LOCKED, State.DEFERRED):  # each has an index
        if sample := messages.filter(state=state).values_list("content_type", flat=True)[:1]:
            return sample[0] in TASK_TYPES
    return False


def unserved_warnings(using: str, queues: Iterable[str]) -> Iterator[str]:
    """Yield a warning for each of these queues in which retried work would wait for a worker."""
    text = _("Queue %(queue)s has no live worker.")
    workers = [worker for worker in live_workers(using) if worker.queues and not worker.is_stopping]
    served = {queue for worker in workers for queue in worker.queues}
    for queue in sorted(set(queues) - served):
        if not (workers and _is_dormant(using, queue)):
            yield f"{text % {'queue': queue}} {unserved_advice(using, queue, workers)}"


def _is_dormant(using: str, queue: str) -> bool:
    """Return whether the queue has tasks, and workers register for it only on finding one."""
    with suppress(Exception):  # `health` reports a broken module
        declared = open_queues() | celery_hooks().created_queues(using)
        dormant = declared - {*get_handlers(), *queues_of_tasks()}
        return queue in dormant and has_handler(using, queue)
    return False


def by_cause(reports: Mapping[str, str]) -> Iterator[tuple[list[str], str]]:
    """Yield the queues whose reports have the same cause and advice, with that text.

    The first sentence of each report is dropped: it only states that the queue has no worker.
    """
    queues, blank = defaultdict[str, list[str]](list), QUEUE_FLAG.format("")
    for queue, report in sorted(reports.items()):
        queues[report.partition(". ")[2].replace(QUEUE_FLAG.format(queue), blank)].append(queue)
    for text, names in queues.items():
        yield names, text.replace(blank, QUEUE_FLAG.format(",".join(names)))
