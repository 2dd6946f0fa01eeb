"""The facts that explanations are made from."""

from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any

from django.utils.translation import gettext as _

from ....extensions.app_hooks import celery_hooks
from ....extensions.tasks import queues_of_backends
from ....limits.state import UNLIMITED, QueueLimits
from ....queue.lists.waiting import WaitingList
from ....queue.workers import HeldLease, is_live
from ....store.base.rows import CancellationLease, MessageStatus
from ....types import Explanation, WorkerRecord
from ....utils.formatting import TASK_TYPES, format_cause, short_error
from ...statistics.backlog import Majority
from .holds import Reason


@dataclass(frozen=True, slots=True, kw_only=True)
class ExplainContext:
    """The other facts that decide when a message runs. `head` explains the head of its group."""

    now: int
    workers: tuple[WorkerRecord, ...]
    head: Explanation | None = None
    has_handler: bool = True
    ahead: int | None = 0
    """The number of messages that come first; None if keys take turns, so that it is not known."""
    majority: Majority = field(default_factory=Majority)
    """The task and the key that most of the queue's earlier messages have."""
    key: Reason | None = None
    """The reason why the message waits for its limit key, if it does."""
    pause: Reason | None = None
    """The pauses of its queue, its key and its group, if it has any."""
    rate: Reason | None = None
    """The rates of its queue that hold it back once it is due, if any do."""
    filling: Reason | None = None
    """The wait of its list for further calls, if that has not ended."""
    lists: Mapping[int, WaitingList] = frozendict()
    """The lists of the queue's first messages, by their ids; read only if the message is active."""
    cancellation: CancellationLease | None = None
    """The cancellation lease of a discarded call for which the message waits, or its own."""
    held: tuple[HeldLease, ...] = ()
    """The live leases in the slots that workers have for the message's queue."""
    limits: QueueLimits = UNLIMITED
    """The limits of the message's queue; read only if it waits."""

    def serving(self, queue: str) -> list[WorkerRecord]:
        """Return the live workers that still claim from the queue."""
        serving = (worker for worker in self.workers if queue in worker.queues)
        return [worker for worker in serving if self.is_live(worker) and not worker.is_stopping]

    @property
    def serves_any_queue(self) -> bool:
        return any(w.queues and self.is_live(w) and not w.is_stopping for w in self.workers)

    @property
    def worker_runs(self) -> bool:
        return any(map(self.is_live, self.workers))

    @property
    def reaper_runs(self) -> bool:
        return any(worker.reaps and self.is_live(worker) for worker in self.workers)

    def is_live(self, worker: WorkerRecord) -> bool:
        return is_live(worker, now=self.now)


def commands_for(queue: str) -> dict[str, str]:
    """Return the `command` that starts a worker for this or any queue, and its queue `flag`."""
    with suppress(Exception):  # another rule reports a broken module
        routed = set(celery_hooks().queues())
        if queue in routed or (routed and not queues_of_backends()):
            return {"command": "celery worker" + (queue and f" -Q {queue}"), "flag": "-Q"}
    return {"command": "manage.py runworker", "flag": "--queues"}


def worker_hint(context: ExplainContext) -> str:
    """Return the end of a sentence about a task or a schedule that waits for the reaper."""
    if context.reaper_runs:
        return ""
    commands = commands_for("")
    if context.worker_runs and commands["flag"] != "-Q":
        return _("; start `manage.py runworker` without `--no-reaper`")
    return _("; start `%(command)s`") % commands


def reaper_text(context: ExplainContext) -> dict[str, Any]:
    text = _("no worker is running: start `%(command)s`")
    if context.worker_runs:
        text = _("no reaper is running: start `%(command)s` or `manage.py runreaper`")
    return {"reaper": _("a reaper is running") if context.reaper_runs else text % commands_for("")}


def last_error(message: MessageStatus) -> str:
    is_task = message.content_type in TASK_TYPES
    error = format_cause(message.error_class, message.error_message, is_task=is_task)
    return error or _("no recorded error")


def explanation_of(
    message: MessageStatus, code: str, text: str, words: dict[str, Any] | None = None, **facts: Any
) -> Explanation:
    """Format the text with `words`, which are localized, and the facts, which scripts can read."""
    facts = {
        "id": message.id,
        "queue": message.queue,
        "state": message.state,
        "delivery_count": message.delivery_count,
        "max_delivery_count": message.max_delivery_count,
        "paused": bool(message.paused),
        "last_error": short_error(message.error_class, message.error_message),
        **facts,
    }
    return Explanation(code=code, text=text % (facts | (words or {})), facts=facts)
