"""Inline delivery: handle messages as a worker would, in the caller's thread and connection."""

import asyncio
import time
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import replace
from datetime import timedelta
from functools import partial
from typing import cast

from django.db.models import Q

from ... import timing
from ...exceptions import TransactionLeftOpen
from ...extensions.app_hooks import workflow_hooks
from ...extensions.tasks import handler_of, list_rules
from ...handlers import Handler, get_handlers
from ...handlers.lists import QueueRules
from ...handlers.retries import MAX_POSTPONEMENTS
from ...logs import filter_task_logs, set_current_message
from ...message.task_properties import REPLY_TO, WORKFLOW_ROLE
from ...models import Message
from ...queue.delivery import claim as claiming
from ...queue.delivery.claim_rows import ClaimOptions
from ...queue.delivery.settle import Settlement, settle_message, settle_together
from ...queue.delivery.state import Delivery
from ...queue.lists.members import leased
from ...queue.lists.settles import split
from ...queue.lookup import message_of_task
from ...queue.support.decorator import operation
from ...queue.upkeep.copies import refuse_copy
from ...timing import SystemClock, clock_in_use
from ...types import UNFINISHED, State
from ...utils.tracing import delivery_span
from ..running.executor import call_under_lease, call_with_steps
from ..running.lists import for_list
from ..running.result import DeliveryResult, delivery_result, failed, is_settled
from ..running.watcher import Watcher
from ..surroundings.cleanup import sync_state_from_database
from ..surroundings.context import isolated_context
from ..surroundings.log_capture import capture_logs
from ..upkeep.reaper import run_round, urgent_sweeps
from .connections import worker_connections
from .pauses import end_requested_pauses

LEASE = timedelta(hours=1)
"""The lease of an inline delivery, which nobody renews. It ends if the process is killed."""

LONG_LEASE = timedelta(days=365)
"""The lease under a FakeClock, which a handler may advance by far more than LEASE."""

MAX_DELIVERIES = 10_000
"""The deliveries after which an InlineWorker gives up: tasks may enqueue tasks forever."""

AWAITS_TOKEN = Q(state=State.SCHEDULED, turn__lt=0)
"""The messages that are scheduled until the rates of their limit key allow them."""


_claim = operation(retries=True)(claiming.claim)


class InlineWorker:
    """Deliver the messages of a task's queue in their order, until that task has ended.

    The retries of the task and its group skip their backoff, except after many uncounted ones, and
    the task skips its debounce. Unlike drain(), this leaves the clock alone, which the threads of a
    development server share. With `ends_pauses`, it also ends the pauses that tasks have requested,
    if they hold the task.
    """

    def __init__(self, using: str, *, name: str, tasks: int = 1, ends_pauses: bool = True) -> None:
        refuse_copy(using)  # each time, because developers replace the database of a running server
        self._messages = Message.unscoped.db_manager(using)
        self._name = name
        self._ends_pauses = ends_pauses
        self.deliveries_left = MAX_DELIVERIES + tasks
        self.completed: dict[tuple[str | None, str], Message] = {}
        """The messages completed here, by task id and queue. They may not have been kept."""

    def finish(self, task_id: str, queue: str) -> Message | None:
        """Return the task's message when it has ended or nothing is due; None if it is gone."""
        using, handlers = self._messages.database, get_handlers()
        lists = list_rules(handlers, waits=False)
        while (message := self._read(task_id, queue)) and message.state == State.ACTIVE:
            if self.deliveries_left == 0:
                break
            claimed = claim(message.queue, using, worker=self._name, lists=lists)
            if not claimed:
                if self._may_go_on(message):
                    continue
                break
            self.deliveries_left -= 1
            deliver(claimed[0], handlers, using)
            self._after_delivery(leased(claimed), awaited=message)
        return message

    @worker_connections()
    def _may_go_on(self, message: Message) -> bool:
        """Return whether an empty claim has failed the task for its cost, or a pause has ended."""
        stored = self._messages.using(self._messages.database).filter(pk=message.pk)
        if stored.filter(state=State.DEAD_LETTERED).exists():
            return True
        return self._ends_pauses and end_requested_pauses(message)

    def finish_with_children(
        self, task_id: str, queue: str, finish: Callable[[str, str], Message | None]
    ) -> list[Message]:
        """Call `finish` for the task and, while it waits for children, for each of those.

        Returns the task's message, followed by its unfinished descendants; [] if it is gone.
        """
        before, descendants = None, list[Message]()
        while message := finish(task_id, queue):
            if message.state != State.DEFERRED or WORKFLOW_ROLE not in (message.properties or {}):
                return [message]
            children = self._unfinished_children(message)
            if (now := (self.deliveries_left, children)) == before:
                return [message, *descendants]
            before, descendants = now, []
            for child in children:
                messages = self.finish_with_children(*child, finish)
                descendants += [message for message in messages if message.state in UNFINISHED]
        return []

    def _unfinished_children(self, run: Message) -> list[tuple[str, str]]:
        """Return the task id and the queue of each unfinished child of the workflow run."""
        messages = self._messages.using(self._messages.database)
        children = messages.filter(reply_to=f"{REPLY_TO}{run.pk}").order_by()
        rows = children.values_list("pk", "message_id", "queue")
        # A union uses the index of each state, which leaves out the kept results.
        first, *others = (rows.filter(state=state) for state in UNFINISHED)
        unfinished = sorted(first.union(*others, all=True))
        return [(task_id, queue) for _, task_id, queue in unfinished if task_id]

    @worker_connections()
    def _read(self, task_id: str, queue: str) -> Message | None:
        sweeps = urgent_sweeps(keep=list)  # the leases of workers are left to their reapers
        while any(run_round(sweeps, self._messages.database).values()):
            pass  # more messages may be due
        message = message_of_task(self._messages.database, task_id, queue)
        is_debounced = message and message.debounce_until and message.unique_key
        if message and (message.delivery_count > 0 or is_debounced) and self._skip_backoff(message):
            return message_of_task(self._messages.database, task_id, queue)
        return message

    @worker_connections()
    def _after_delivery(self, messages: list[Message], *, awaited: Message) -> None:
        in_list = awaited in messages
        for message in messages:
            if in_list or (message.line is not None and message.line == awaited.line):
                self._skip_backoff(message)
            if message.state == State.COMPLETED:
                self.completed[message.message_id, message.queue] = message

    def _skip_backoff(self, message: Message) -> bool:
        """Make the message due now, unless its task keeps polling with Retry(counts=False)."""
        if message.state != State.SCHEDULED or message.delivery.ending.is_suspended:
            return False
        stored = self._messages.using(self._messages.database).filter(pk=message.pk)
        is_polling = stored.filter(uncounted_retries__gt=MAX_POSTPONEMENTS).exists()
        return not is_polling and self._messages.run_now(message.pk)


@worker_connections()
def claim(
    queue: str, using: str, *, worker: str, lists: Mapping[str, QueueRules] = frozendict()
) -> list[Message]:
    """Claim a message or a list with a lease that outlasts its delivery: nobody renews it."""
    lease = LEASE if isinstance(clock_in_use(), SystemClock) else LONG_LEASE
    options = ClaimOptions(worker=worker, lock_ms=lease // timing.MILLISECOND, lists=lists)
    while True:
        claimed = _claim(using, Message, queue, options)
        if not workflow_hooks().discard_stopped(using, claimed):
            return claimed


def deliver(message: Message, handlers: Mapping[str, Handler], using: str) -> BaseException | None:
    """Run and settle one message; return the error of a failed delivery."""
    filter_task_logs()
    capture_logs()
    handler = handler_of(message, handlers)
    if handler.keeps_log:
        message.delivery.keep_log()
    if message.delivery.members:
        handler = for_list(handler)
    timeout = within_timeout(handler, message, handler.timeout_among(handlers))
    with timeout as handler, worker_connections() as left_open:
        # In a context of its own, so that the next delivery does not see its language, for example.
        result = isolated_context().run(_run, message, handler, using)
    if left_open and result.error is None:
        result = failed(handler, message, TransactionLeftOpen(left_open))
    if not message.delivery.members:
        _settle(result, using)
        return result.error
    settlements = _settle_list(result, using)
    errors = (own.error for own in settlements if isinstance(own.error, BaseException))
    return result.error or next(errors, None)


def _run(message: Message, handler: Handler, using: str) -> DeliveryResult:
    set_current_message(message)
    with delivery_span(message) as finish:
        result = _result(message, handler, using)
        finish(result.error)
    return result


def _result(message: Message, handler: Handler, using: str) -> DeliveryResult:
    try:
        call = call_with_steps(handler, message, using)
        return delivery_result(message, call_under_lease(call, message))
    except KeyboardInterrupt:
        raise
    except BaseException as error:  # noqa: BLE001 - every error fails the message
        return failed(handler, message, error)


@worker_connections()
def _settle(result: DeliveryResult, using: str) -> None:
    message = result.message
    sync_state_from_database(message)
    if not result.settled and not settle_message(
        using, message, result.outcome, error=result.error, details=result.details
    ):
        _read_state(message, using)


@worker_connections()
def _settle_list(result: DeliveryResult, using: str) -> list[Settlement]:
    sync_state_from_database(result.message)
    settlements = split(result.settlement())
    unsettled = [own for own in settlements if not is_settled(own.message)]
    for settlement, is_held in zip(unsettled, settle_together(using, unsettled), strict=True):
        if not is_held:
            _read_state(settlement.message, using)
    return settlements


def _read_state(message: Message, using: str) -> None:
    """Update an instance whose lease has ended: it was discarded or released, for example."""
    states = Message.unscoped.using(using).filter(pk=message.pk).values_list("state", flat=True)
    message.state = states.first() or message.state


@contextmanager
def within_timeout(handler: Handler, message: Message, timeout_ms: int | None) -> Iterator[Handler]:
    """Start the delivery's timeout, and yield the handler to call.

    A coroutine is cancelled, and Celery's limits raise their exceptions. Any other function is not
    interrupted, so it fails only if it raises an exception after its timeout.
    """
    delivery, running = message.delivery, [message]
    watcher = Watcher(running.copy)

    def watch(delivery: Delivery) -> None:
        if delivery.timer.raises_at_timeout:
            watcher.watch(delivery)

    delivery.timer.use_clock(partial(_real_and_moved_ms, timing.clock_in_use()))
    delivery.code.use_this_thread()
    delivery.watch_deadline(watch)
    delivery.start(timeout_ms)
    if timeout_ms is not None and handler.is_async:
        handler = replace(handler, function=partial(_run_async, handler, watcher))
    try:
        yield handler
    finally:
        running.clear()


def _real_and_moved_ms(clock: timing.Clock) -> int:
    """Return the real time plus that of a FakeClock.

    A handler in a test can exceed its timeout by running long, or by advancing the clock.
    """
    moved_ms = 0 if isinstance(clock, timing.SystemClock) else clock.now_ms()
    return time.monotonic_ns() // 1_000_000 + moved_ms


async def _run_async(handler: Handler, watcher: Watcher, message: Message) -> object:
    delivery, loop, task = message.delivery, asyncio.get_running_loop(), asyncio.current_task()
    timeout: asyncio.Future[BaseException] = loop.create_future()

    def cancel(error: BaseException) -> None:
        if task is not None and not timeout.done():
            timeout.set_result(error)
            delivery.timer.cancel()  # it may catch the cancellation and return, as in a worker
            task.cancel()

    def cancel_soon(error: BaseException) -> None:
        with suppress(RuntimeError):  # the coroutine has just ended, and its loop with it
            loop.call_soon_threadsafe(cancel, error)

    delivery.code.cancel_with(cancel_soon)
    watcher.watch(delivery)
    try:
        return await cast(Awaitable[object], handler.function(message))
    except asyncio.CancelledError as cancelled:
        if timeout.done():
            raise timeout.result() from cancelled
        raise
    finally:
        timeout.cancel()
