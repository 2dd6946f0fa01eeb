"""Call a handler: a function or a coroutine, inside the middleware and any transaction."""

import inspect
from asyncio import Task, current_task, sleep
from collections.abc import Awaitable, Callable
from functools import partial
from typing import cast

from asgiref.sync import async_to_sync, sync_to_async
from django.db import close_old_connections, transaction

from ...conf import get_settings
from ...extensions.tasks import extension_for
from ...handlers import Handler, check_has_run
from ...models import Message
from ...queue.delivery.late_returns import accept_late_return
from ...queue.delivery.settle import Settlement
from ...queue.delivery.under_lease import (
    confirm_lease,
    find_settled,
    may_be_released,
    run_atomically,
    settle_in_transaction,
)
from ...types import HandlerResult, State
from ...utils.foreign_code import is_interrupt
from ...utils.loop_marks import call_with_mark
from ..stop_signals import ainterrupt_if_stopped, interrupt_if_stopped
from ..surroundings.cleanup import end_sessions_if_stopped
from ..surroundings.forks import ForkGuard, end_forked_children
from .interrupts import HALT_FOR, Interruption, halt, own_error
from .middleware import await_in_middleware, call_in_middleware
from .result import COMPLETION, DeliveryResult, delivery_result, failed

# The frames of these two functions are in the traceback of the error, so their locals must not
# refer to it: such a cycle would keep all objects in the handler's frames alive.


def handle(handler: Handler, message: Message, using: str) -> DeliveryResult:
    """Run the handler in this thread; an exception becomes the error of the result."""
    try:
        return delivery_result(message, run_handler(handler, message, using))
    except BaseException as error:  # noqa: BLE001 - SystemExit ends the delivery, not the worker
        interrupt_if_stopped(error)
        return failed(handler, message, error)


async def handle_async(handler: Handler, message: Message) -> DeliveryResult:
    """Await a coroutine handler; an exception becomes the error of the result."""
    try:
        if may_be_released(message):
            await sync_to_async(confirm_lease)(message)
        if handler.precondition and not await sync_to_async(_check)(handler.precondition):
            returned = None
        elif get_settings().middleware:
            returned = await await_in_middleware(message, partial(_run_async, handler, message))
        else:
            returned = await _run_async(handler, message)
        return delivery_result(message, returned)
    except BaseException as error:  # noqa: BLE001 - see handle()
        await ainterrupt_if_stopped(error)
        return failed(handler, message, error)


def _check(precondition: Callable[[], bool]) -> bool:
    """Return the connection afterwards, or a coroutine that never queries would hold it."""
    try:
        return precondition()
    finally:
        close_old_connections()


async def _run_async(handler: Handler, message: Message) -> object:
    if not message.delivery.begin():
        await sleep(HALT_FOR)
        raise Interruption
    returned = await ForkGuard(_call_async(handler, message))
    if is_overdue(message) and not cast(Task[object], current_task()).cancelling():
        _counts_although_late(message)  # it has blocked its event loop
    check_has_run(returned)
    return returned


async def _call_async(handler: Handler, message: Message) -> object:
    return await cast(Awaitable[object], handler.function(message))


def run_handler(handler: Handler, message: Message, using: str) -> object:
    """Run the handler in this thread, in a transaction if it is atomic, and return its result."""
    try:
        if may_be_released(message):
            confirm_lease(message)
        if handler.precondition and not handler.precondition():
            return None
        run = partial(_run_atomic, using=using) if handler.atomic else call
        if get_settings().middleware:
            return call_in_middleware(message, partial(run, handler, message))
        return run(handler, message)
    except BaseException as error:  # a middleware may raise before call() has run
        message.delivery.finish()
        if type(error) is Interruption and is_overdue(message):
            raise message.delivery.timer.error() from None
        raise


def _run_atomic(handler: Handler, message: Message, using: str) -> object:
    settlement = Settlement(message, COMPLETION)

    def run() -> object:
        # Registered before the handler's hooks. If one of those raises, the message must already
        # count as settled, because its completion has been committed.
        transaction.on_commit(message.delivery.mark_settled, using=using)
        return call(handler, message)

    try:
        return run_atomically(
            message, run, partial(_settle_as, settlement), find=partial(find_settled, settlement)
        )
    except BaseException:
        if not message.delivery.is_settled:
            message.state = State.LOCKED  # the completion, if any, was rolled back
        raise


def _settle_as(settlement: Settlement, returned: object, now: int) -> object:
    """Complete the message in the handler's transaction; raise the error of a failed task."""
    if settlement.message.state == State.LOCKED:
        if isinstance(returned, HandlerResult):
            if returned.error is not None:
                raise returned.error
            settlement.outcome = returned.outcome
        settle_in_transaction(settlement, now=now)
    return returned


def is_overdue(message: Message) -> bool:
    """Return True if the handler exceeded its timeout and has not settled the message."""
    return message.delivery.timer.is_overdue and message.state == State.LOCKED


def call(handler: Handler, message: Message) -> object:
    """Call the handler and return its result; awaitables are run to completion.

    Raises TimeoutError if it raises after its timeout, or if the timeout has disturbed it.
    """
    if not message.delivery.begin():
        halt()
    try:
        try:
            result = end_forked_children(_call, handler, message)
        finally:
            message.delivery.finish()
    except BaseException as error:
        if is_overdue(message) and not is_interrupt(error):
            raise message.delivery.timer.error() from own_error(message.delivery, error)
        raise
    if is_overdue(message) and not _counts_although_late(message):
        raise message.delivery.timer.error()
    if type(result) is not HandlerResult:
        check_has_run(result)
    return result


def _counts_although_late(message: Message) -> bool:
    """Accept the return, unless the worker may have rolled the attempt back or failed it."""
    end_sessions_if_stopped(message.delivery)  # afterwards, it no longer counts as overdue
    return not message.delivery.code.is_stop_requested and accept_late_return(message)


def _call(handler: Handler, message: Message) -> object:
    if extension_for(message.content_type):  # it restores the mark only for the task's own code
        result = handler.function(message)
    else:
        result = call_with_mark(handler.function, message)
    if result is not None and type(result) is not HandlerResult and inspect.isawaitable(result):
        return async_to_sync(_wait_for)(result)
    return result


async def _wait_for(result: Awaitable[object]) -> object:
    return await ForkGuard(_awaited(result))


async def _awaited(result: Awaitable[object]) -> object:
    return await result
