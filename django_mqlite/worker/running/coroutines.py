"""Await a coroutine handler, inside any middleware. `Plan.run_async()` does the rest."""

import asyncio
from collections.abc import Awaitable, Callable
from concurrent.futures import Future
from functools import partial
from typing import cast

from asgiref.sync import async_to_sync, sync_to_async
from django.db import close_old_connections

from ...conf import get_settings
from ...handlers import Handler, check_has_run
from ...models import Message
from ...queue.delivery.under_lease import confirm_lease
from ..stop_signals import ainterrupt_if_stopped
from ..surroundings.activity import Activity
from ..surroundings.forks import ForkGuard
from .interrupts import Interruption
from .middleware import await_in_middleware
from .result import DeliveryResult, delivery_result, failed, is_overdue, may_be_released
from .timeouts import counts_although_late


async def handle_async(handler: Handler, message: Message) -> DeliveryResult:
    """Await the handler; if the worker has stopped it, also end the work that it has started."""
    with Activity(message.delivery).as_current() as activity:
        result = await _handle(handler, message)
        if is_overdue(message):
            if not _handles_cancel(message):
                result = failed(handler, message, message.delivery.timer.error())
            await activity.end()
        elif message.delivery.claim.is_lost or _is_interrupted(result):
            await activity.end()  # a call in to_thread() outlives its cancellation
    return result


def _is_interrupted(result: DeliveryResult) -> bool:
    return result.error is not None and result.message.delivery.is_interrupted


async def _handle(handler: Handler, message: Message) -> DeliveryResult:
    # This frame is in the traceback of the error, so no local may refer to that afterwards.
    try:
        if may_be_released(message):
            await sync_to_async(confirm_lease)(message)
        if handler.precondition and not await sync_to_async(_check)(handler.precondition):
            returned = None
        elif get_settings().middleware:
            returned = await await_in_middleware(message, partial(_await_handler, handler, message))
        else:
            returned = await _await_handler(handler, message)
        return delivery_result(message, returned)
    except BaseException as error:  # noqa: BLE001 - SystemExit ends the attempt, not the worker
        await ainterrupt_if_stopped(error)
        return failed(handler, message, error)


def _check(precondition: Callable[[], bool]) -> bool:
    """Return the connection afterwards, or a coroutine that never queries would hold it."""
    try:
        return precondition()
    finally:
        close_old_connections()


async def _await_handler(handler: Handler, message: Message) -> object:
    if not message.delivery.begin():
        raise Interruption
    returned = await ForkGuard(_call(handler, message))
    if message.delivery.code.is_shutting_down:
        message.delivery.raise_if_interrupted()
    if is_overdue(message) and not _is_cancelling():
        counts_although_late(message)  # it has blocked its event loop
    check_has_run(returned)
    return returned


async def _call(handler: Handler, message: Message) -> object:
    return await cast(Awaitable[object], handler.function(message))


def _is_cancelling() -> bool:
    task = asyncio.current_task()
    return task is not None and task.cancelling() > 0


def _handles_cancel(message: Message) -> bool:
    """Return True if a coroutine that was cancelled at its timeout keeps its own result.

    It may catch the cancellation, finish its work and return. That counts as a success unless it
    takes so long that the watcher has marked the delivery as lost.
    """
    return _is_cancelling() and not message.delivery.claim.is_lost


async def wait_for_thread(future: Future[DeliveryResult]) -> DeliveryResult:
    """Wait for the result even if the delivery is cancelled, because its thread is in use."""
    wrapped = asyncio.wrap_future(future)
    while True:
        try:
            return await asyncio.shield(wrapped)
        except asyncio.CancelledError:
            if wrapped.cancelled():
                raise


def run_to_completion(awaitable: Awaitable[object]) -> object:
    """Return the result of an awaitable that a handler has returned in a thread."""
    return async_to_sync(_wait_for)(awaitable)


async def _wait_for(awaitable: Awaitable[object]) -> object:
    return await ForkGuard(_awaited(awaitable))


async def _awaited(awaitable: Awaitable[object]) -> object:
    return await awaitable
