"""The time limits of inline deliveries."""

import asyncio
import time
from collections.abc import Awaitable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace
from functools import partial
from typing import cast

from ... import timing
from ...handlers import Handler
from ...models import Message
from ...queue.delivery.state import Delivery
from ..running.watcher import Watcher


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
