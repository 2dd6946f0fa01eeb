"""Dormant queues: those without a handler or a known task, which may still receive tasks.

A call can name any declared queue with `.using(queue_name=…)`. A worker cannot simply serve them
all: a queue without a handler may belong to an HTTP client, whose messages would fail here. It
starts to serve such a queue once the queue's next message is a task.
"""

import time
from collections.abc import Callable, Container

from django.db import connections

from ...extensions.app_hooks import celery_hooks
from ...extensions.tasks import task_content_types
from ...models import Message
from ...utils.engines import engine_of
from ...utils.foreign_code import get_logger
from ..options import WorkerOptions

logger = get_logger("django_mqlite.worker")

PEEK_INTERVAL = 1.0
"""Seconds between two reads of a queue whose next message is not a task."""

DISCOVERY_INTERVAL = 2.0
"""Seconds between two queries for the queues that the Celery app has created."""


def next_is_task(using: str, queue: str) -> bool | None:
    """Return whether the queue's next message is a task; None if no message is waiting."""
    for message in Message.unscoped.db_manager(using).peek(queue, limit=1):
        return message.content_type in task_content_types()
    return None


class DormantQueues:
    """The queues that a worker serves, to which the dormant queues with tasks are added."""

    def __init__(self, options: WorkerOptions) -> None:
        self.served = options.queues
        self.on_added: Callable[[tuple[str, ...]], None] = lambda served: None
        self._options = options
        self._peek_at = dict.fromkeys(options.dormant_queues, 0.0)
        self._discover_at = time.monotonic() + DISCOVERY_INTERVAL
        self._query_cost = engine_of(connections[options.using]).query_cost
        self.searches_rarely = self._query_cost > 1
        """True if the worker has to call notice_commit(), as on libSQL."""
        self.waiting = self._peek_at.keys()
        """The queues that have had no task yet. Those that --queues names are in `served` too."""

    def discover(self, *, at_once: bool = False) -> bool:
        """Add the queues that the Celery app has created; return whether there was a new one."""
        selection, now = self._options.selection, time.monotonic()
        if selection is None or not (at_once or now >= self._discover_at):
            return False
        self._discover_at = now + DISCOVERY_INTERVAL * self._query_cost
        created = celery_hooks().created_queues(self._options.using)
        new = selection.among(created - {*self.served, *self.waiting})
        self._peek_at.update(dict.fromkeys(new, 0.0))
        return bool(new)

    def notice_commit(self) -> None:
        """Search soon, even if queries are costly, because the commit may have created a queue."""
        self._discover_at = min(self._discover_at, time.monotonic() + DISCOVERY_INTERVAL)

    def add_those_with_tasks(self, claimable: Container[str]) -> None:
        """Serve each of the claimable dormant queues whose next message is a task."""
        now = time.monotonic()
        for queue in [q for q, at in self._peek_at.items() if at <= now and q in claimable]:
            self._peek_at[queue] = now + PEEK_INTERVAL
            if next_is_task(self._options.using, queue):
                del self._peek_at[queue]
                self.served = tuple(dict.fromkeys((*self.served, queue)))
                logger.info("worker %s now serves %s, which has tasks", self._options.name, queue)
                self.on_added(self.served)
