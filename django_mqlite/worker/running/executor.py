"""Run a delivery in its own context and span, within its timeout, and clean up after it.

An exception fails only the delivery that raised it, even if its attributes or `__str__` raise too.
"""

import asyncio
from collections.abc import Callable, Coroutine, Mapping
from concurrent.futures import Future
from dataclasses import dataclass, field
from functools import partial
from threading import Thread
from typing import Any

from django.db import connections

from ...exceptions import TransactionLeftOpen
from ...extensions.tasks import extension_for, handler_of
from ...handlers import Handler
from ...message import TASK, timeout_ms_of
from ...models import Message
from ...queue.delivery.state import Delivery
from ...transactions import leave_standby
from ...utils.foreign_code import run_guarded
from ...utils.loop_marks import hide_mark
from ...utils.tracing import delivery_span
from ..shutdown import Shutdown
from ..stop_signals import watch_delivery
from ..surroundings.activity import Activity
from ..surroundings.cleanup import (
    clean_up_connections,
    clear_frame_locals,
    close_old_connections,
    end_sessions_if_stopped,
    sync_state_from_database,
)
from ..surroundings.context import mutable_values
from ..surroundings.sync_threads import DeliveryContexts, DeliveryThread
from .handler_calls import handle, handle_async, is_overdue
from .result import DeliveryResult, failed

POLICY_TIMEOUT = 2.0
"""Seconds to wait for the retry policy of a stuck delivery; the queue's backoff applies then."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Executor:
    """Run handlers, each delivery in its own context."""

    handlers: Mapping[str, Handler]
    using: str
    contexts: DeliveryContexts = field(default_factory=DeliveryContexts)
    in_main_thread: bool = False
    """True if handlers run in the main thread, where each of them can be interrupted."""
    shutdown: Shutdown | None = None
    _found: dict[Delivery, Handler] = field(default_factory=dict)
    """The handlers that is_async() has looked up, until they run."""

    def is_async(self, message: Message) -> bool:
        """Return True if the message must be run with run_async()."""
        if message.content_type != TASK:  # only the lookup of a task imports the project's code
            extension = extension_for(message.content_type)
            if extension and not extension.has_async_tasks:
                return False
            return self._handler_of(message).is_async
        of_queue = self.handlers.get(message.queue)
        if timeout_ms := timeout_ms_of(message) or (of_queue.timeout_ms if of_queue else None):
            self._start(message, timeout_ms)  # the import may hang
        is_async = self.contexts.call(self._handler_of, message).is_async
        if timeout_ms:
            message.delivery.finish()
        return is_async

    def _handler_of(self, message: Message) -> Handler:
        """Look the handler up, and keep it for the run that follows."""
        self._found[message.delivery] = handler = handler_of(message, self.handlers)
        return handler

    def _start(self, message: Message, timeout_ms: int | None) -> bool:
        """Start the delivery's timeout; return whether the delivery can be interrupted."""
        message.delivery.start(timeout_ms)
        return timeout_ms is not None or self.in_main_thread

    def run(self, message: Message) -> DeliveryResult:
        """Run the message's handler and return the result; exceptions are not propagated."""
        return self.contexts.new_context().run(self._run, message)

    def _run(self, message: Message) -> DeliveryResult:
        handler = self._found.pop(message.delivery, None) or handler_of(message, self.handlers)
        own_thread = self.contexts.enter(message)
        watch_delivery(message.delivery, self.shutdown)
        message.delivery.code.use_this_thread()
        hide_mark()  # left by the import of the task's module
        close_old_connections()
        with delivery_span(message) as finish:
            if self._start(message, handler.timeout_among(self.handlers)):
                result = self._handle_interruptibly(handler, message)
            else:
                result = handle(handler, message, self.using)
            hide_mark()  # left by a middleware or a hook
            result = _clean_up(handler, result)
            if own_thread.is_used:  # by an event loop that the handler ran itself
                result = own_thread.end(partial(_clean_up, handler, result)).result()
            finish(result.error)
        self._leave(result)
        try:
            return result
        finally:
            del result  # its error refers to this frame, and the cycle would keep the body alive

    def _leave(self, result: DeliveryResult) -> None:
        if has_failed := result.error is not None:
            result.context = mutable_values()
        self.contexts.leave(has_failed=has_failed)

    def send_signals(self, send: Callable[[], object]) -> None:
        """Call receivers in the surroundings of a delivery, and clean up after them."""
        close_old_connections()
        self.contexts.call(run_guarded, send)
        hide_mark()
        clean_up_connections()

    def _handle_interruptibly(self, handler: Handler, message: Message) -> DeliveryResult:
        with Activity(message.delivery).as_current() as activity:
            result = activity.call(handle, handler, message, self.using)
        if is_overdue(message) or message.delivery.code.is_stop_requested:
            activity.kill_processes()
        return result

    def coroutine_of(self, message: Message) -> Coroutine[Any, Any, DeliveryResult]:
        """Return the call of run_async(), which may be cancelled before it starts."""
        return self.run_async(message, self._found.pop(message.delivery, None))

    async def run_async(self, message: Message, handler: Handler | None = None) -> DeliveryResult:
        """Run a coroutine handler, in a context from `contexts.new_context()`; return the result.

        Cancellation is returned as an error.
        """
        watch_delivery(message.delivery, self.shutdown)
        own_thread = self.contexts.enter(message)
        with delivery_span(message) as finish:
            handler = handler or handler_of(message, self.handlers)
            result = await self._run_async(handler, message, own_thread)
            finish(result.error)
        self._leave(result)
        return result

    async def _run_async(
        self, handler: Handler, message: Message, own_thread: DeliveryThread
    ) -> DeliveryResult:
        message.delivery.start(handler.timeout_among(self.handlers))
        result = await self._handle_async_within(handler, message)
        if own_thread.is_used or result.settled:
            return await _wait_for_thread(own_thread.end(partial(_clean_up, handler, result)))
        clear_frame_locals(result.error)
        return result

    async def _handle_async_within(self, handler: Handler, message: Message) -> DeliveryResult:
        with Activity(message.delivery).as_current() as activity:
            result = await handle_async(handler, message)
            if is_overdue(message):
                if not _handles_cancel(message):
                    result = failed(handler, message, message.delivery.timer.error())
                await activity.end()
            elif message.delivery.claim.is_lost:  # a call in to_thread() outlives its cancellation
                await activity.end()
        return result


def _clean_up(handler: Handler, result: DeliveryResult) -> DeliveryResult:
    """Clean up the connections of this thread and return the result of the delivery."""
    clear_frame_locals(result.error)
    if result.error is not None or result.message.delivery.claim.is_lost:
        end_sessions_if_stopped(result.message.delivery)
    rolled_back = clean_up_connections()
    is_certain = handler.atomic or result.message.delivery.is_settled
    if result.settled and (rolled_back or not is_certain):
        sync_state_from_database(result.message)
        close_old_connections()  # the query may have taken one from the pool
    if result.error is not None:
        for connection in connections.all(initialized_only=True):
            leave_standby(connection)
    if rolled_back and result.error is None:
        # Everything that the handler wrote was rolled back, so the delivery has failed.
        return failed(handler, result.message, TransactionLeftOpen(rolled_back))
    return result


def timed_out(message: Message, handlers: Mapping[str, Handler]) -> DeliveryResult:
    """Return the result of an unfinished delivery that has exceeded its timeout.

    The retry policy is read in another thread: the handler may be stuck in the import of its task,
    and a backoff function is foreign code.
    """
    error = message.delivery.timer.error()
    results = [DeliveryResult(message, error)]

    def apply_policy() -> None:
        results.append(failed(handler_of(message, handlers), message, error))
        connections.close_all()

    thread = Thread(target=apply_policy, name="mqlite-policy", daemon=True)
    thread.start()
    thread.join(POLICY_TIMEOUT)
    return results[-1]


def _handles_cancel(message: Message) -> bool:
    """Return True if a coroutine that was cancelled at its timeout keeps its own result.

    It may catch the cancellation, finish its work and return. That counts as a success unless it
    takes so long that the watcher has marked the delivery as lost.
    """
    task = asyncio.current_task()
    return task is not None and task.cancelling() > 0 and not message.delivery.claim.is_lost


async def _wait_for_thread(future: Future[DeliveryResult]) -> DeliveryResult:
    """Wait for the result even if the delivery is cancelled, because its thread is in use."""
    wrapped = asyncio.wrap_future(future)
    while True:
        try:
            return await asyncio.shield(wrapped)
        except asyncio.CancelledError:
            if wrapped.cancelled():
                raise
