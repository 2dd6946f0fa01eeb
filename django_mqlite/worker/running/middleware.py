"""Run a handler inside the around_delivery() of each middleware; the first is the outermost.

A middleware cannot turn a failure into a success, or a success into a failure. It can fail the
delivery before the handler starts, and replace the handler's exception with another.
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import AbstractContextManager, ExitStack, suppress
from contextvars import Context, copy_context
from functools import partial
from typing import Any

from asgiref.sync import sync_to_async
from django.core.exceptions import ImproperlyConfigured
from django.db import connections

from ...handlers.middleware import middleware_with, path_of
from ...logs import log_name
from ...models import Message
from ...types import HandlerResult
from ...utils.foreign_code import call_guarded, get_logger, safe_repr

logger = get_logger("django_mqlite.worker")


def call_in_middleware(call: Callable[[Message], object], message: Message) -> object:
    """Return the result of `call`, which runs the handler in this thread."""
    wrappers = Wrappers(message)
    with wrappers.stack:
        wrappers.enter()
        return wrappers.note(call(message))


async def await_in_middleware(message: Message, call: Callable[[], Awaitable[object]]) -> object:
    """Return the result of `call`, which runs a coroutine handler.

    Unless all middleware is `async_safe`, it runs in the delivery's thread for synchronous calls.
    There it can query the database, and it prepares the connections that the coroutine will use.
    """
    wrappers = Wrappers(message)
    if all(getattr(middleware, "async_safe", False) for middleware in wrappers.middleware):
        with wrappers.stack:
            wrappers.enter()
            return wrappers.note(await call())
    async with InThread(wrappers):
        return wrappers.note(await call())


class Wrappers:
    """The context managers around one delivery. Leaving `stack` exits those that were entered."""

    def __init__(self, message: Message) -> None:
        self.middleware = middleware_with("around_delivery")
        self.stack = ExitStack()
        self._message = message
        self._returned_error: BaseException | None = None

    def enter(self) -> None:
        """Enter each context manager. Raises their errors, and ImproperlyConfigured."""
        transactions = _open_transactions()
        for middleware in self.middleware:
            manager = middleware.around_delivery(self._message)
            if not isinstance(manager, AbstractContextManager):
                raise ImproperlyConfigured(
                    f"{path_of(middleware)}.around_delivery() must return a context manager, not "
                    f"{safe_repr(manager)}: use @contextlib.contextmanager or nullcontext()."
                )
            manager.__enter__()
            self.stack.push(partial(self._exit, middleware, manager))
            if _open_transactions() > transactions:  # its rollback could undo a reported success
                raise ImproperlyConfigured(
                    f"{path_of(middleware)}.around_delivery() must not run the delivery in a "
                    "transaction: use atomic=True on the task or handler."
                )

    def note(self, returned: object) -> object:
        """Return the handler's result. If it contains an error, the middleware will see that."""
        if isinstance(returned, HandlerResult):
            self._returned_error = returned.error
        return returned

    def _exit(
        self, middleware: object, manager: Any, kind: Any, error: Any, traceback: Any
    ) -> None:
        """Exit a context manager, and ignore its request to suppress the error."""
        if error is not None:
            manager.__exit__(kind, error, traceback)
            return
        if (error := self._returned_error) is not None:
            kind, traceback = type(error), error.__traceback__
        leave = partial(manager.__exit__, kind, error, traceback)
        call_guarded(leave, partial(self._log_late_error, middleware))

    def _log_late_error(self, middleware: object, error: BaseException) -> None:
        if error is not self._returned_error:
            logger.error(
                "%s failed after %s had returned; the error is ignored",
                path_of(middleware),
                log_name(self._message),
                exc_info=error,
            )


def _open_transactions() -> int:
    return sum(connection.in_atomic_block for connection in connections.all(initialized_only=True))


class InThread:
    """Enter and exit the wrappers of a coroutine in its thread for synchronous calls.

    Both happen in one Context, because a context variable can be reset only where it was set.
    """

    def __init__(self, wrappers: Wrappers) -> None:
        self._wrappers = wrappers
        self._context = Context()

    async def __aenter__(self) -> None:
        try:
            if (failure := await sync_to_async(_error_of)(self._enter)) is not None:
                raise failure
        except BaseException as error:  # after a cancellation, _enter() may still be running
            await self.__aexit__(type(error), error, error.__traceback__)
            raise

    def _enter(self) -> None:
        self._context = copy_context()
        self._context.run(self._wrappers.enter)
        for variable, value in self._context.items():
            variable.set(value)  # sync_to_async() passes it on to the coroutine

    async def __aexit__(self, *details: object) -> None:
        """Exit even if the delivery is cancelled, because later deliveries use the thread."""
        # Not create_task(): a handler may have set a task factory that raises.
        exiting = asyncio.Task(sync_to_async(_error_of)(partial(self._exit, *details)))
        while not exiting.done():
            with suppress(asyncio.CancelledError):
                await asyncio.wait([exiting])
        if (replacement := exiting.result()) is not None:
            raise replacement

    def _exit(self, *details: Any) -> None:
        self._context.run(self._wrappers.stack.__exit__, *details)


def _error_of(function: Callable[[], None]) -> BaseException | None:
    """Return the function's error, because asyncio mishandles StopIteration and SystemExit."""
    return call_guarded(function, lambda error: error)
