"""The warnings and the advice for work that cannot start: it is held up, or has no worker."""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from itertools import islice

from django.db import connections
from django.utils.translation import gettext as _

from ...extensions.app_hooks import celery_hooks
from ...extensions.tasks import open_queues, queues_of_tasks
from ...handlers import get_handlers
from ...queue.delivery.cancellation_leases import awaited_cancellations
from ...queue.support.base import get_model
from ...queue.workers import live_workers
from ...store import for_connection
from ...types import State, WorkerRecord
from ...utils.formatting import TASK_TYPES, printable
from .explain.context import commands_for
from .explain.message import explain, has_handler

MAX_CHECKED, MAX_WARNINGS = 1_000, 5

OBSTACLES = ("behind_discarded", "behind_head", "cost_rate", "paused", "rate", "rate_per_key")
"""The codes of the explanations for which a free worker does not start a due message."""

QUEUE_FLAG = "-Q {}`"
"""The end of the command that starts Celery's worker, which accepts a list of queues."""


def delay_warnings(using: str, ids: Iterable[int]) -> list[str]:
    """Return a sentence for each message that cannot start yet, or whose code has not stopped.

    Of several messages, only those that wait for code are named: the rest of a group always waits.
    """
    connection, suspects = connections[using], set(ids)
    if len(suspects) > 1:
        running = {lease.id for lease in for_connection(connection).cancellations.stored()}
        checked = {*islice(sorted(suspects), MAX_CHECKED), *(running & suspects)}
        suspects = set(awaited_cancellations(using, checked if running else ()))
    warnings = []
    for id in sorted(suspects)[:MAX_WARNINGS]:
        explanation = explain(connection, id, quote_errors=False)
        words = {**explanation.facts, "reason": explanation.text}
        if explanation.code in OBSTACLES:
            warnings.append(_("#%(id)d cannot start yet: %(reason)s.") % words)
        elif explanation.code == State.DEAD_LETTERED and "worker" in words:
            warnings.append(_("The code of #%(id)d is still running on %(worker)s.") % words)
    return list(map(printable, warnings))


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
    messages = get_model("Message").unscoped.using(using).filter(queue=queue).order_by()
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
