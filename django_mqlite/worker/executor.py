"""Run a delivery in its own context and span, within its timeout, and clean up after it.

An exception fails only the delivery that raised it, even if its attributes or `__str__` raise too.
"""

import asyncio
import contextlib
from collections.abc import Iterator, Mapping
from concurrent.futures import Future
from dataclasses import dataclass, field, replace
from functools import partial
from threading import Thread

from django.db import connections

from ..handlers import Handler, handler_of
from ..message import TASK
from ..models import Message
from ..tracing import delivery_span
from .cancellation import Activity, current_activity
from .cleanup import clean_up_delivery, clear_frame_locals, close_old_connections
from .delivery_context import DeliveryContexts, DeliveryThread
from .delivery_result import DeliveryResult, failed
from .handler_calls import handle, handle_async
from .timeouts import call_within, is_overdue, overdue_error, timeout_ms

POLICY_TIMEOUT = 2.0
"""Seconds to wait for the retry policy of a stuck delivery; the queue's backoff applies then."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Executor:
    """Run handlers, each delivery in its own context."""

    handlers: Mapping[str, Handler]
    using: str
    contexts: DeliveryContexts = field(default_factory=DeliveryContexts)
    _activities: dict[int, Activity] = field(default_factory=dict)
    """The running deliveries that have a timeout, by the id() of their message."""

    def is_async(self, message: Message) -> bool:
        """Return True if the message must be run with run_async()."""
        if message.content_type != TASK:  # only a task may import code of the project
            return handler_of(message, self.handlers).is_async
        context = self.contexts.new_context()
        return context.run(handler_of, message, self.handlers).is_async

    def run(self, message: Message) -> DeliveryResult:
        """Run the message's handler and return the result; exceptions are not propagated."""
        return self.contexts.new_context().run(self._run, message)

    def _run(self, message: Message) -> DeliveryResult:
        handler = handler_of(message, self.handlers)
        own_thread = self.contexts.enter(message)
        close_old_connections()
        with delivery_span(message) as finish:
            if (limit_ms := timeout_ms(message, self.handlers)) is None:
                result = handle(handler, message, self.using)
            else:
                result = self._result_within(limit_ms, handler, message)
            result = clean_up_delivery(handler, result)
            if own_thread.is_used:  # by an event loop that the handler ran itself
                result = own_thread.end(partial(clean_up_delivery, handler, result)).result()
            finish(result.error)
        return result

    def _result_within(self, limit_ms: int, handler: Handler, message: Message) -> DeliveryResult:
        """Run the handler with a timeout. An atomic handler that exceeds it is rolled back."""
        limited = replace(handler, function=partial(call_within, limit_ms, handler))
        with self._activity(message) as activity:
            activity.atomic_database = connections[self.using] if handler.atomic else None
            result = activity.call(handle, limited, message, self.using)
        if is_overdue(message, limit_ms):
            activity.kill_processes()
        return result

    @contextlib.contextmanager
    def _activity(self, message: Message) -> Iterator[Activity]:
        activity = self._activities[id(message)] = Activity()
        token = current_activity.set(activity)
        try:
            yield activity
        finally:
            current_activity.reset(token)
            del self._activities[id(message)]

    def interrupt(self, message: Message) -> None:
        """End the queries and subprocesses that a handler past its timeout may be waiting for."""
        if (activity := self._activities.get(id(message))) is not None:
            activity.interrupt()

    def release_write_lock(self, message: Message) -> None:
        """Let others write beside a stuck handler. The process must take no more messages."""
        if (activity := self._activities.get(id(message))) is not None:
            activity.release_write_lock()

    def timed_out(self, message: Message) -> DeliveryResult | None:
        """Return the result of an unfinished delivery if it has exceeded its timeout.

        The retry policy is read in another thread: the handler may be stuck in the import of its
        task, and a backoff function is foreign code.
        """
        limit_ms = timeout_ms(message, self.handlers)
        if limit_ms is None or not is_overdue(message, limit_ms):
            return None
        error = overdue_error(limit_ms)
        results = [DeliveryResult(message, error)]

        def apply_policy() -> None:
            results.append(failed(handler_of(message, self.handlers), message, error))
            connections.close_all()

        thread = Thread(target=apply_policy, name="mqlite-policy", daemon=True)
        thread.start()
        thread.join(POLICY_TIMEOUT)
        return results[-1]

    async def run_async(self, message: Message) -> DeliveryResult:
        """Run a coroutine handler, in a context from `contexts.new_context()`; return the result.

        Cancellation is returned as an error.
        """
        own_thread = self.contexts.enter(message)
        with delivery_span(message) as finish:
            result = await self._run_async(message, own_thread)
            finish(result.error)
        return result

    async def _run_async(self, message: Message, own_thread: DeliveryThread) -> DeliveryResult:
        handler = handler_of(message, self.handlers)
        if (limit_ms := timeout_ms(message, self.handlers)) is None:
            result = await handle_async(handler, message)
        else:
            result = await self._handle_async_within(limit_ms, handler, message)
        if own_thread.is_used or result.settled:
            return await _wait_for_thread(
                own_thread.end(partial(clean_up_delivery, handler, result))
            )
        clear_frame_locals(result.error)
        return result

    async def _handle_async_within(
        self, limit_ms: int, handler: Handler, message: Message
    ) -> DeliveryResult:
        with self._activity(message) as activity:
            result = await handle_async(handler, message)
            if is_overdue(message, limit_ms):
                if not _handles_cancel(message):
                    result = failed(handler, message, overdue_error(limit_ms))
                await activity.end()
        return result


def _handles_cancel(message: Message) -> bool:
    """Return True if the coroutine was cancelled at its timeout and still has its lease.

    Such a coroutine may catch the cancellation and return. Its lease ends after the grace period.
    """
    task = asyncio.current_task()
    return task is not None and task.cancelling() > 0 and not message.lease_lost


async def _wait_for_thread(future: Future[DeliveryResult]) -> DeliveryResult:
    """Wait for the result even if the delivery is cancelled, because its thread is in use."""
    wrapped = asyncio.wrap_future(future)
    while True:
        try:
            return await asyncio.shield(wrapped)
        except asyncio.CancelledError:
            if wrapped.cancelled():
                raise
