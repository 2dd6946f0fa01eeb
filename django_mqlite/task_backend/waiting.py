"""wait() and await_finished() of a result: wait for a worker, or in tests take its place."""

import asyncio
import math
import time
from collections.abc import Callable
from contextlib import suppress

import psutil
from asgiref.sync import sync_to_async
from django.db import connections
from django.tasks import TaskResultStatus
from django.utils.asyncio import async_unsafe

from .. import timing
from ..columns import Stored
from ..exceptions import TransactionRefused
from ..limits.pauses import end_of
from ..models import Message
from ..queue.delivery.claim import claimable_limits
from ..queue.waiting import await_task, wait_for_task
from ..queue.workers import LIVE_WITHIN_MS, registered_workers
from ..timing import Duration, epoch_ms, milliseconds
from ..transactions import in_callers_transaction, is_in_transaction
from ..transactions.django_internals import is_test_run
from ..transactions.pools import release_pooled_connections
from ..types import UNFINISHED, State
from ..utils.loop_marks import without_mark
from ..worker.inline.pauses import requested_pauses_of
from ..worker.inline.worker import AWAITS_TOKEN, InlineWorker
from .compat import AnyResult, TaskResultDoesNotExist

INLINE_PAUSE = 0.02
"""Seconds between two attempts to run a task inline that cannot be delivered yet."""


class Waiting:
    """One wait for a task, in a function or in a coroutine."""

    def __init__(
        self,
        result: AnyResult,
        timeout: Duration | None,
        *,
        backend: object,
        update: Callable[[Message], None],
    ) -> None:
        """`update` copies the state of the task's message to the result."""
        self.result = result
        self._backend, self._update = backend, update
        self.queue = result.task.queue_name
        self.timeout = None if timeout is None else milliseconds(timeout, "timeout") / 1000
        self.using = Message.objects.database
        self.worker: InlineWorker | None = None
        self.message: Message | None = None
        self._deadline = time.monotonic() + (math.inf if self.timeout is None else self.timeout)
        self._pauses_left = math.inf if self.timeout is None else self.timeout
        """The seconds left for pauses. The deadline never comes if freezegun stops monotonic()."""
        self._is_in_test_case = False

    @without_mark
    @async_unsafe("wait() would block the event loop: use `await result.await_finished()`.")
    def wait(self) -> None:
        """Block until the task has ended, and update the result."""
        if not self.begin():
            return
        if self.worker is None:
            self.message = wait_for_task(self.using, self.result.id, self.timeout, self.queue)
        else:
            while pause := self.run_inline(self.worker):
                time.sleep(pause)
        self.end()

    async def await_finished(self) -> None:
        """Run wait() from a coroutine. Its transaction is that of its synchronous thread."""
        if not await sync_to_async(self.begin)():
            return
        if self.worker is None:
            self.message = await await_task(self.using, self.result.id, self.timeout, self.queue)
        else:
            while pause := await sync_to_async(self.run_inline)(self.worker):  # noqa: ASYNC110
                await asyncio.sleep(pause)
        await sync_to_async(self.end)()

    def begin(self) -> bool:
        """Refuse a transaction and decide who runs the task; return False if it has succeeded."""
        connection = connections[self.using]
        if connection.connection is not None and in_callers_transaction(self.using):
            raise TransactionRefused(
                "A task's result cannot be awaited inside a transaction: workers cannot see a task "
                "before the commit, and may need the locks that the transaction holds. Wait after "
                "the atomic() block. With ATOMIC_REQUESTS, decorate the view with "
                "@transaction.non_atomic_requests; in an atomic task, enqueue a follow-up task."
            )
        if self.result.status == TaskResultStatus.SUCCESSFUL:  # a failed task may be redriven
            return False
        self._is_in_test_case = is_test_run() and is_in_transaction(connection)
        if (
            self._is_in_test_case
            or getattr(self._backend, "eager", False)
            or (is_test_run() and not _test_has_worker(self.using))
        ):
            is_fake = hasattr(timing.clock_in_use(), "advance")
            self.worker = InlineWorker(self.using, name="wait()", ends_pauses=not is_fake)
        else:
            release_pooled_connections()
        return True

    def run_inline(self, worker: InlineWorker) -> float:
        """Run what is due; return the seconds until the next attempt, or 0 if there is none."""
        while True:
            started = timing.now_ms()
            messages = worker.finish_with_children(self.result.id, self.queue, worker.finish)
            self.message = messages[0] if messages else None
            if self.message is None or self.message.state not in UNFINISHED:
                return 0
            waits = (_due_in(message, since=started) for message in messages)
            due_in = min((wait for wait in waits if wait is not None), default=None)
            left = min(self._deadline - time.monotonic(), self._pauses_left)
            is_due_in_time = due_in is not None and due_in <= left
            advance = getattr(timing.clock_in_use(), "advance", None)  # of a FakeClock
            if not (due_in and is_due_in_time and advance):
                release_pooled_connections()
                self._pauses_left -= INLINE_PAUSE
                can_change = is_due_in_time or not self._is_in_test_case
                return max(0, min(left, INLINE_PAUSE)) if can_change else 0
            advance(due_in)
            self._deadline -= due_in

    def end(self) -> None:
        """Update the result from the message; raise unless the task has ended."""
        result = self.result
        if self.message is None:
            keeps_none = getattr(self._backend, "result_ttl_ms", None) == 0
            raise TaskResultDoesNotExist(
                f"Task {result.id} has no result: "
                + (
                    "RESULT_TTL is 0, so a task is deleted when it succeeds. Raise RESULT_TTL."
                    if keeps_none
                    else "it was pruned or deleted, or its transaction was rolled back."
                )
            )
        self._update(self.message)
        if self.message.state in UNFINISHED:
            within = "" if self.timeout is None else f" within {self.timeout:g} s"
            raise TimeoutError(
                f"Task {result.id} has not finished{within}: it is {result.status}. "
                f"`manage.py mqlite why {result.id}` shows what it is waiting for."
            )


def _due_in(message: Message, *, since: int) -> float | None:
    """Return the seconds until the message is due and the limits let it run, if it waits.

    An operator's pause is not waited for. The result is 0 if the message became due after `since`,
    the time of the last claim.
    """
    if message.state == State.SCHEDULED and message.visible_at:
        due = epoch_ms(message.visible_at)
    else:
        messages = Message.unscoped.db_manager(message._state.db)
        limit = claimable_limits(messages.database).get(message.queue)
        due = limit.opens_at if limit and limit.free_leases > 0 else 0
        keyed = messages.annotate(key=Stored("limit_key"))  # with the suffix of its tenant
        own = keyed.filter(pk=message.pk).values("key")[:1]
        of_key = keyed.filter(AWAITS_TOKEN, queue=message.queue, key=own)
        due = max([due, *map(epoch_ms, of_key.values_list("visible_at", flat=True))])
        due = max(due, end_of(requested_pauses_of(message)) or 0)
    return max(0, due - timing.now_ms()) / 1000 if due > since else None


def _test_has_worker(using: str) -> bool:
    """Return whether a worker is registered, or the test has started one that is not ready yet."""
    now = time.time() * 1000  # a worker in another process does not follow a FakeClock
    for worker in registered_workers(using):
        ages = (abs(clock - worker.seen_at) for clock in (now, timing.now_ms()))
        if worker.queues and min(ages) <= LIVE_WITHIN_MS:
            return True
    for child in psutil.Process().children(recursive=True):
        with suppress(psutil.Error):
            arguments = set(child.cmdline())
            if "runworker" in arguments or {"mqlite", "worker"} <= arguments:
                return True
    return False
