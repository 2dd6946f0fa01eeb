"""Run a handler for one message and return the result of the delivery.

An exception fails only the delivery that raised it, even if its attributes or `__str__` raise too.
Nothing carries over to the next delivery: open transactions are rolled back, and queries with
unread rows are closed. If the handler's own settle was rolled back, the way it ended decides.
"""

import asyncio
import contextlib
import gc
import inspect
import traceback
from collections.abc import Awaitable, Iterator, Mapping
from concurrent.futures import Future
from dataclasses import dataclass, field, replace
from functools import partial
from threading import Thread
from types import FrameType
from typing import Any, TypeVar, cast

from asgiref.sync import async_to_sync
from django.db import Error, connections, transaction

from .. import timing
from ..exceptions import LockLost, TransactionLeftOpen
from ..handlers import Handler, check_has_run, handler_of
from ..handlers.retries import DEFAULT_POLICY, RetryPolicy, outcome_of
from ..message import TASK, timeout_ms_of
from ..models import Message
from ..tracing import delivery_span
from ..transactions import is_in_transaction, leave_standby, write_transaction
from ..types import Abandonment, Completion, HandlerResult, Outcome, State
from ..utils.error_text import ErrorDetails, describe_error
from ..utils.foreign_code import get_logger
from ..verbs.settle import Settlement
from .activity import Activity, current_activity
from .delivery_context import DeliveryContexts, DeliveryThread, close_old_connections
from .forks import ForkGuard, end_forked_children

logger = get_logger("django_mqlite.worker")

T = TypeVar("T")


COMPLETION = Completion()

POLICY_TIMEOUT = 2.0
"""Seconds to wait for the retry policy of a stuck delivery; the queue's backoff applies then."""


@dataclass(slots=True)  # frozen or keyword-only instances are slower to create
class DeliveryResult:
    """The result of a delivery. `returned` is set only if the handler returned a HandlerResult."""

    message: Message
    error: BaseException | None
    returned: Outcome | None = None
    retries: RetryPolicy = DEFAULT_POLICY
    outcome: Outcome = field(init=False)
    """The outcome that the handler returned, or the one that follows from `error`."""
    details: ErrorDetails | None = field(init=False, default=None)
    """The text of the error. Errors are foreign code, so it is read in the thread or task of the
    handler, never by the consumer."""

    def __post_init__(self) -> None:
        if self.error is None:
            self.outcome = self.returned or COMPLETION
            return
        if self.message.postponed_ms is not None:
            self.outcome = Abandonment(delay_ms=self.message.postponed_ms, counts=False)
        else:
            attempt = self.message.delivery_count
            self.outcome = self.returned or outcome_of(self.error, self.retries, attempt=attempt)
        self.details = describe_error(self.error)

    @property
    def settled(self) -> bool:
        """True if the handler settled the message itself, or in its atomic transaction."""
        return self.message.state != State.LOCKED

    def settlement(self) -> Settlement:
        return Settlement(self.message, self.outcome, self.error, self.details)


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
            if (limit_ms := self._timeout_ms(message)) is None:
                result = _result(handler, message, self.using)
            else:
                result = self._result_within(limit_ms, handler, message)
            result = clean_up_delivery(handler, result)
            if own_thread.is_used:  # by an event loop that the handler ran itself
                result = own_thread.end(partial(clean_up_delivery, handler, result)).result()
            finish(result.error)
        return result

    def _result_within(self, limit_ms: int, handler: Handler, message: Message) -> DeliveryResult:
        """Run the handler with a timeout. An atomic handler that exceeds it is rolled back."""
        limited = replace(handler, function=partial(_call_within, limit_ms, handler))
        with self._activity(message) as activity:
            activity.atomic_database = connections[self.using] if handler.atomic else None
            result = activity.call(_result, limited, message, self.using)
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
        limit_ms = self._timeout_ms(message)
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
        if (limit_ms := self._timeout_ms(message)) is None:
            result = await _handle_async(handler, message)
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
            result = await _handle_async(handler, message)
            if is_overdue(message, limit_ms):
                if not _handles_cancel(message):
                    result = failed(handler, message, overdue_error(limit_ms))
                await activity.end()
        return result

    def _timeout_ms(self, message: Message) -> int | None:
        """Return the task's own timeout, or that of the queue's handler."""
        handler = self.handlers.get(message.queue)
        return timeout_ms_of(message) or (None if handler is None else handler.timeout_ms)


def overdue_error(limit_ms: int) -> TimeoutError:
    """Return the error of a delivery that exceeded its handler's timeout."""
    return TimeoutError(f"the handler ran longer than its timeout, {limit_ms / 1000:g} s")


def is_overdue(message: Message, limit_ms: int) -> bool:
    """Return True if the handler exceeded its timeout and has not settled the message."""
    ran_ms = timing.now_ms() - timing.epoch_ms(message.locked_at)
    return message.state == State.LOCKED and ran_ms > limit_ms


def _call_within(limit_ms: int, handler: Handler, message: Message) -> object:
    try:
        returned = call(handler, message)
    except BaseException as error:
        if is_overdue(message, limit_ms):
            raise overdue_error(limit_ms) from error
        raise
    if is_overdue(message, limit_ms):
        raise overdue_error(limit_ms)
    return returned


def _handles_cancel(message: Message) -> bool:
    """Return True if the coroutine was cancelled at its timeout and still has its lease.

    Such a coroutine may catch the cancellation and return. Its lease ends after the grace period.
    """
    task = asyncio.current_task()
    return task is not None and task.cancelling() > 0 and not message.lease_lost


# The frames of these two functions are in the traceback of the error, so their locals must not
# refer to it: such a cycle would keep all objects in the handler's frames alive.


def _result(handler: Handler, message: Message, using: str) -> DeliveryResult:
    try:
        return delivery_result(message, run_handler(handler, message, using))
    except BaseException as error:  # noqa: BLE001 - SystemExit ends the delivery, not the worker
        return failed(handler, message, error)


async def _handle_async(handler: Handler, message: Message) -> DeliveryResult:
    try:
        returned = await ForkGuard(_call_async(handler, message))
        check_has_run(returned)
        return delivery_result(message, returned)
    except BaseException as error:  # noqa: BLE001 - see _result()
        return failed(handler, message, error)


async def _call_async(handler: Handler, message: Message) -> object:
    return await cast(Awaitable[object], handler.function(message))


async def _wait_for_thread(future: Future[T]) -> T:
    """Wait for the result even if the delivery is cancelled, because its thread is in use."""
    wrapped = asyncio.wrap_future(future)
    while True:
        try:
            return await asyncio.shield(wrapped)
        except asyncio.CancelledError:
            if wrapped.cancelled():
                raise


def clean_up_delivery(handler: Handler, result: DeliveryResult) -> DeliveryResult:
    """Clean up the connections of this thread and return the result of the delivery."""
    clear_frame_locals(result.error)
    rolled_back = clean_up_connections()
    if result.settled and (rolled_back or not handler.atomic):
        sync_state_from_database(result.message)
        close_old_connections()  # the query may have taken one from the pool
    if result.error is not None:
        for connection in connections.all(initialized_only=True):
            leave_standby(connection)
    if rolled_back and result.error is None:
        # Everything that the handler wrote was rolled back, so the delivery has failed.
        return failed(handler, result.message, TransactionLeftOpen(rolled_back))
    return result


def clear_frame_locals(error: BaseException | None) -> None:
    """Clear the local variables of the frames in the error's traceback.

    Some of them, for example in asgiref and Django's database errors, refer to the error. Such a
    cycle would keep objects of the handler alive, for example a half-read query, until the garbage
    collector runs. Errors are ignored, because clearing a frame can run foreign code.
    """
    if error is None:
        return
    seen: set[int] = set()
    errors: list[BaseException | None] = [error]
    with contextlib.suppress(Exception):
        while errors:
            error = errors.pop()
            if error is None or id(error) in seen:
                continue
            seen.add(id(error))
            for frame, _ in traceback.walk_tb(error.__traceback__):
                _clear(frame)
            errors += [error.__cause__, error.__context__]
            if isinstance(error, BaseExceptionGroup):
                errors += error.exceptions


def _clear(frame: FrameType) -> None:
    """Clear a frame that has ended.

    An error that several deliveries raise has frames of coroutines that are still running, and
    Python before 3.13 would end them. Only a frame that has ended refers to its code object.
    """
    if frame.f_code in gc.get_referents(frame):
        frame.clear()


def failed(handler: Handler, message: Message, error: BaseException) -> DeliveryResult:
    """Return the result of a delivery whose handler raised `error`."""
    return DeliveryResult(message=message, error=error, retries=handler.retries)


def delivery_result(message: Message, returned: object) -> DeliveryResult:
    """Return the result of a delivery whose handler returned `returned`."""
    if isinstance(returned, HandlerResult):
        return DeliveryResult(message=message, error=returned.error, returned=returned.outcome)
    return DeliveryResult(message, None)


def run_handler(handler: Handler, message: Message, using: str) -> object:
    """Run the handler in this thread, in a transaction if it is atomic, and return its result."""
    if handler.atomic:
        return _run_atomic(handler, message, using)
    return call(handler, message)


def _run_atomic(handler: Handler, message: Message, using: str) -> object:
    committed: list[bool] = []
    try:
        with write_transaction(using):
            # Registered first, so that a hook of the handler that raises runs after it.
            transaction.on_commit(partial(committed.append, True), using=using)
            returned = call(handler, message)
            if message.state == State.LOCKED:
                _settle_as(message, returned)
    except BaseException:
        if not committed:
            message.state = State.LOCKED  # the completion, if any, was rolled back
        raise
    return returned


def _settle_as(message: Message, returned: object) -> None:
    """Complete the message in the handler's transaction; raise the error of a failed task."""
    outcome: Outcome = COMPLETION
    if isinstance(returned, HandlerResult):
        if returned.error is not None:
            raise returned.error
        outcome = returned.outcome
    if not Message.objects.db_manager(message._state.db).settle(message, outcome):
        raise LockLost(message.queue, message.pk, "complete")


def call(handler: Handler, message: Message) -> object:
    """Call the handler and return its result; awaitables are run to completion."""
    result = end_forked_children(_call, handler, message)
    check_has_run(result)
    return result


def _call(handler: Handler, message: Message) -> object:
    result = handler.function(message)
    if result is not None and inspect.isawaitable(result):
        return async_to_sync(_wait_for)(result)
    return result


async def _wait_for(result: Awaitable[object]) -> object:
    return await ForkGuard(_awaited(result))


async def _awaited(result: Awaitable[object]) -> object:
    return await result


def sync_state_from_database(message: Message) -> None:
    """Mark the message as locked again if the handler's own settle was rolled back.

    The worker then settles the delivery.
    """
    if message.state == State.LOCKED:
        return
    messages = Message.objects.using(message._state.db)
    with contextlib.suppress(Error):  # if the state is unknown, the lease decides
        if messages.filter(pk=message.pk, lock_token=message.claimed_token).exists():
            message.state = State.LOCKED


def clean_up_connections() -> list[str]:
    """Prepare the connections for the next message; return aliases with a rolled-back transaction.

    SQLite connections do not go stale, and reopening one costs more than a message, so they are
    closed only after an error. Other connections follow Django's rule. Errors are logged and never
    raised, because they would end the thread while the lease of its message is renewed forever.
    """
    rolled_back = []
    for connection in connections.all(initialized_only=True):
        try:
            if is_in_transaction(connection):
                rolled_back.append(connection.alias)
            _clean_up(connection)
        except Exception:
            logger.exception("discarding a broken connection to database %r", connection.alias)
            del connections[connection.alias]
    return rolled_back


def _clean_up(connection: Any) -> None:
    connection.queries_log.clear()  # with DEBUG, Django keeps all queries
    if connection.in_atomic_block:
        _close(connection)
        del connections[connection.alias]  # closed inside a block, it could not be reopened
    elif connection.vendor != "sqlite" and not is_in_transaction(connection):
        connection.close_if_unusable_or_obsolete()
    elif connection.errors_occurred or _left_open(connection):
        _close(connection)
    else:
        _end_queries(connection)


def _left_open(connection: Any) -> bool:
    """Return True if the handler left a transaction open or turned autocommit off.

    An open transaction would hold the write lock of the file as long as this thread lives.
    """
    if connection.connection is None:
        return False
    is_autocommit_changed = connection.autocommit != connection.settings_dict["AUTOCOMMIT"]
    return is_autocommit_changed or is_in_transaction(connection)


def _close(connection: Any) -> None:
    if connection.vendor == "sqlite" and connection.connection is not None:
        connection.connection.rollback()
        _end_queries(connection)  # otherwise SQLite keeps the closed connection open
    connection.close()


def _end_queries(connection: Any) -> None:
    """Close cursors with unread rows. Call this outside a transaction.

    The snapshot of an unfinished query would prevent checkpoints of the WAL and make the next
    write transaction fail.
    """
    driver = connection.connection
    if driver is not None and _is_half_read(connection):
        # Only the package's own engine keeps track of its cursors.
        for referrer in list(getattr(driver, "cursors", ())) or gc.get_referrers(driver):
            if isinstance(referrer, connection.Database.Cursor):
                referrer.close()


def _is_half_read(connection: Any) -> bool:
    """Return True if a query has unread rows: SQLite then rejects VACUUM with its own error.

    After a timeout, it rejects every statement as interrupted until that query has ended.
    """
    try:
        connection.connection.execute("VACUUM INTO 0")
    except connection.Database.Error as error:
        return "in progress" in str(error) or "interrupted" in str(error)
    return False
