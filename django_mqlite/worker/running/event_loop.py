"""The one event loop of a worker process, for its async handlers.

A handler that blocks the loop delays the other coroutines, but not threads or lease renewals.
A handler cannot end the loop: SystemExit, also from a task that it awaits, ends only its delivery.
"""

import asyncio
import contextlib
import math
import time
from collections.abc import Callable, Coroutine
from contextvars import Context, copy_context
from dataclasses import replace
from functools import partial
from threading import Lock, Thread
from typing import Any

from ...models import Message
from ...utils.foreign_code import get_logger
from ..surroundings.forks import new_event_loop
from .result import DeliveryResult

logger = get_logger("django_mqlite.worker")

STOP_TIMEOUT = 0.5
"""Seconds that close() waits for the loop, which a handler may be blocking."""

BLOCKED_AFTER = 5.0
"""Seconds without a callback after which the loop counts as blocked."""

type Run = Callable[[Message], Coroutine[Any, Any, DeliveryResult]]
type OnFinished = Callable[[DeliveryResult], None]


class EventLoop:
    """Run coroutines in a separate thread, which starts with the first coroutine."""

    def __init__(
        self,
        *,
        new_context: Callable[[], Context] = copy_context,
        on_broken: Callable[[], None] = lambda: None,
        has_thread: bool = True,
    ) -> None:
        """Create an event loop; `new_context` returns the context for a message's task.

        `on_broken` is called if the loop fails permanently, for example because a handler has
        closed one of its file descriptors. Without `has_thread`, the loop runs only in start().
        """
        self._new_context = new_context
        self._on_broken = on_broken
        self._has_thread = has_thread
        self._pinged_at = math.inf
        self._closing = False
        self._guard = Lock()
        self._loop: asyncio.AbstractEventLoop | None = None
        self._thread: Thread | None = None
        # Accessed only in the loop's thread.
        self._tasks: dict[int, asyncio.Task[DeliveryResult]] = {}
        self._cancel_reasons: dict[int, BaseException] = {}

    def start(self, run: Run, message: Message, on_finished: OnFinished) -> None:
        """Run the attempt as a task; `on_finished` is called in the loop's thread."""
        loop = self._running_loop()
        loop.call_soon_threadsafe(self._begin, run, message, on_finished)
        with message.delivery.guard:
            if not message.delivery.has_ended:
                message.delivery.code.cancel_with(partial(self._cancel_soon, message))
        if not self._has_thread:
            self._run_while(lambda: not message.delivery.has_ended)

    def is_blocked(self) -> bool:
        """Return whether a handler has blocked the loop for BLOCKED_AFTER seconds.

        Call it repeatedly: one call schedules a callback, and later calls check whether it has run.
        """
        if self._pinged_at == math.inf:
            self._pinged_at = time.monotonic()
            self._running_loop().call_soon_threadsafe(setattr, self, "_pinged_at", math.inf)
        return time.monotonic() - self._pinged_at >= BLOCKED_AFTER

    def _cancel_soon(self, message: Message, reason: BaseException) -> None:
        with contextlib.suppress(RuntimeError):  # the loop has been closed
            self._running_loop().call_soon_threadsafe(self._cancel, message, reason)

    def close(self) -> None:
        """Close the loop. Remaining tasks do not go on, because their messages are released."""
        self._closing = True
        if self._loop is None or self._thread is None:
            return
        if self._thread.is_alive():
            self._loop.call_soon_threadsafe(self._loop.stop)
            self._thread.join(timeout=STOP_TIMEOUT)
        if not self._thread.is_alive():  # a blocked loop ends with the process
            # Handlers may have damaged the loop, so errors are ignored.
            with contextlib.suppress(BaseException):
                self._loop.close()

    def _running_loop(self) -> asyncio.AbstractEventLoop:
        with self._guard:
            if self._loop is None:
                self._loop = new_event_loop()
            if self._thread is None and self._has_thread:
                run = partial(self._run_while, lambda: not self._closing)
                self._thread = Thread(target=run, name="mqlite-event-loop", daemon=True)
                self._thread.start()
            return self._loop

    def _run_while(self, is_needed: Callable[[], bool]) -> None:
        """Run the loop. Restart it if a handler stops it, or the other handlers would hang."""
        assert self._loop is not None  # noqa: S101 - set before the thread starts
        try:
            while is_needed():
                self._run_until_stopped(self._loop)
        except BaseException:
            logger.exception("the event loop failed; the worker is shutting down")
            self._on_broken()

    def _run_until_stopped(self, loop: asyncio.AbstractEventLoop) -> None:
        """Run the loop until close() or a handler stops it.

        asyncio raises the SystemExit or KeyboardInterrupt of a task twice: out of the loop, and
        where the handler awaits the task, which fails its delivery.
        """
        try:
            loop.run_forever()
        except (SystemExit, KeyboardInterrupt) as error:
            name = type(error).__name__
            logger.exception("an asyncio task or callback raised %s", name)
        else:
            if not self._closing and (self._has_thread or self._tasks):
                logger.error("a coroutine stopped the event loop; the loop was restarted")

    def _begin(self, run: Run, message: Message, on_finished: OnFinished) -> None:
        # Not loop.create_task(): a handler may have set a task factory that raises.
        task = asyncio.Task(
            run(message), loop=asyncio.get_running_loop(), context=self._new_context()
        )
        self._tasks[id(message)] = task
        message.delivery.code.use_coroutine(task.get_coro())
        task.add_done_callback(lambda done: on_finished(self._end(message, done)))
        if not self._has_thread:
            task.add_done_callback(lambda done: done.get_loop().stop())

    def _cancel(self, message: Message, reason: BaseException) -> None:
        task = self._tasks.get(id(message))
        if task is not None:
            self._cancel_reasons.setdefault(id(message), reason)
            if message.delivery.code.is_shutting_down:  # the coroutine may catch it, and return
                message.delivery.code.mark_cut_short()
            task.cancel()

    def _end(self, message: Message, task: asyncio.Task[DeliveryResult]) -> DeliveryResult:
        """Return the result of the finished task, which may have been cancelled before it ran."""
        del self._tasks[id(message)]
        reason = self._cancel_reasons.pop(id(message), None)
        if task.cancelled():
            return DeliveryResult(message=message, error=reason or asyncio.CancelledError())
        error = task.exception()
        if error is not None:  # not the handler's: run_async() catches those
            return DeliveryResult(message=message, error=error)
        finished = task.result()
        if reason is not None and isinstance(finished.error, asyncio.CancelledError):
            return replace(finished, error=reason)
        return finished
