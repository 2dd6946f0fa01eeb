"""Handler timeouts of inline deliveries, where no other thread watches the handler."""

import asyncio
import time
from collections.abc import Awaitable
from dataclasses import replace
from functools import partial
from threading import get_ident
from typing import cast

from ... import timing
from ...handlers import Handler
from ...models import Message
from ..delivery.handler_calls import is_overdue

CHECK_INTERVAL = 0.01
"""Seconds between two checks of a coroutine's deadline."""


def start_timeout(handler: Handler, message: Message, timeout_ms: int | None) -> Handler:
    """Start the delivery's timeout, and return the handler to call.

    A coroutine is cancelled. A function is not interrupted, so it fails when it has ended.
    """
    delivery, clock = message.delivery, timing.clock_in_use()
    delivery.clock, delivery.thread = partial(_real_and_moved_ms, clock), get_ident()
    delivery.start(timeout_ms)
    if timeout_ms is None or not handler.is_async:
        return handler
    return replace(handler, function=partial(_run_async, handler))


def _real_and_moved_ms(clock: timing.Clock) -> int:
    """Return the real time plus that of a FakeClock, because both count."""
    moved_ms = 0 if isinstance(clock, timing.SystemClock) else clock.now_ms()
    return time.monotonic_ns() // 1_000_000 + moved_ms


async def _run_async(handler: Handler, message: Message) -> object:
    error = message.delivery.timeout_error()
    watch = asyncio.ensure_future(_cancel_when_overdue(message, asyncio.current_task()))
    try:
        return await cast(Awaitable[object], handler.function(message))
    except asyncio.CancelledError as cancelled:
        if watch.done():
            raise error from cancelled
        raise
    finally:
        watch.cancel()


async def _cancel_when_overdue(message: Message, task: "asyncio.Task[object] | None") -> None:
    while not is_overdue(message):  # noqa: ASYNC110 - moving a FakeClock sets no event
        await asyncio.sleep(CHECK_INTERVAL)
    message.delivery.timeout_ms = None  # it may catch the cancellation and return, as in a worker
    if task is not None:
        task.cancel()
