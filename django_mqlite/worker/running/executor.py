"""One attempt, from top to bottom: find its plan, prepare, call the handler, and clean up.

An exception fails only the attempt that raised it, even if its attributes or `__str__` raise too.
"""

import inspect
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import partial

from django.core.signals import setting_changed
from django.db import connections

from ...conf import get_settings
from ...exceptions import TransactionLeftOpen
from ...extensions.tasks import extension_for, handler_of
from ...handlers import Handler, check_has_run
from ...message import TASK, timeout_ms_of
from ...models import Message
from ...queue.delivery.under_lease import confirm_lease
from ...transactions import leave_standby
from ...types import HandlerResult
from ...utils.foreign_code import is_interrupt, run_guarded
from ...utils.loop_marks import call_with_mark, hide_mark
from ...utils.tracing import delivery_span
from ..stop_signals import interrupt_if_stopped
from ..surroundings.activity import Activity
from ..surroundings.cleanup import (
    clean_up_connections,
    clear_frame_locals,
    close_old_connections,
    end_sessions_if_stopped,
    sync_state_from_database,
)
from ..surroundings.context import mutable_values
from ..surroundings.forks import end_forked_children
from ..surroundings.sync_threads import DeliveryContexts
from .atomic import call_atomically
from .coroutines import handle_async, run_to_completion, wait_for_thread
from .interrupts import Interruption, own_error
from .lists import call_list_atomically, for_list
from .middleware import call_in_middleware
from .result import DeliveryResult, delivery_result, failed, is_overdue, is_settled, may_be_released
from .timeouts import counts_although_late

type Call = Callable[[Message], object]
"""A handler's function, or a step together with everything inside it."""

type Step = Callable[[Call, Message], object]
"""A feature that surrounds the call of a handler, such as a transaction."""


class Executor:
    """The handlers of a worker process. It decides how to run a task when it first meets it."""

    def __init__(
        self,
        *,
        handlers: Mapping[str, Handler],
        using: str,
        contexts: DeliveryContexts | None = None,
        in_main_thread: bool = False,
    ) -> None:
        """`in_main_thread` is True if handlers run there, so that each can be interrupted."""
        self.contexts = contexts or DeliveryContexts()
        self._handlers, self._using, self._in_main_thread = handlers, using, in_main_thread
        self._plans: dict[tuple[str, str | None], Plan] = {}
        """For each queue and task, the plan of the last call, if other calls can use it."""
        setting_changed.connect(self._forget_plans)

    def plan_of(self, message: Message) -> Plan:
        """Return the plan for the message. This may import the module of a task."""
        key = message.queue, message.subject
        is_usual = message.delivery.claim.read_error is None and not message.delivery.members
        plan = self._plans.get(key) if is_usual else None
        if plan is None or not (plan.handler.fits and plan.handler.fits(message)):
            plan = self._new_plan(message)
            if plan.handler.fits:
                self._plans[key] = plan
        return plan

    def _new_plan(self, message: Message) -> Plan:
        is_task = message.content_type == TASK
        handler = self._import_task(message) if is_task else handler_of(message, self._handlers)
        if message.delivery.members:
            handler = for_list(handler)
        timeout_ms = handler.timeout_among(self._handlers)
        return Plan(
            handler=handler,
            call=call_with_steps(handler, message, self._using),
            timeout_ms=timeout_ms,
            is_interruptible=timeout_ms is not None or self._in_main_thread,
            contexts=self.contexts,
        )

    def _import_task(self, message: Message) -> Handler:
        """Look the handler up in a context of its own, and under a timeout: an import may hang."""
        of_queue = self._handlers.get(message.queue)
        if timeout_ms := timeout_ms_of(message) or (of_queue.timeout_ms if of_queue else None):
            message.delivery.start(timeout_ms)
        handler = self.contexts.call(handler_of, message, self._handlers)
        message.delivery.finish()
        return handler

    def _forget_plans(self, **kwargs: object) -> None:
        self._plans.clear()

    def send_signals(self, send: Callable[[], object]) -> None:
        """Call receivers in the surroundings of an attempt, and clean up after them."""
        close_old_connections()
        self.contexts.call(run_guarded, send)
        hide_mark()
        clean_up_connections()


def steps_around(handler: Handler, using: str, *, is_list: bool = False) -> list[Step]:
    """Return the features that surround the handler, the outermost first. Most have none."""
    steps: list[Step] = []
    if handler.precondition:
        steps.append(partial(_call_if, handler.precondition))
    if get_settings().middleware:
        steps.append(call_in_middleware)
    if handler.atomic:
        steps.append(partial(call_list_atomically if is_list else call_atomically, using))
    return steps


def call_with_steps(handler: Handler, message: Message, using: str) -> Call:
    """Return the function that calls the message's handler inside its steps."""
    function = handler.function
    if not extension_for(message.content_type):  # an extension does this for the task's code
        function = partial(call_with_mark, function)
    call: Call = partial(_call_handler, function)
    for step in reversed(steps_around(handler, using, is_list=bool(message.delivery.members))):
        call = partial(step, call)
    return call


def _call_if(precondition: Callable[[], bool], call: Call, message: Message) -> object:
    return call(message) if precondition() else None


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """The decisions that all attempts with one handler share, and the course of an attempt."""

    handler: Handler
    call: Call
    timeout_ms: int | None
    is_interruptible: bool
    contexts: DeliveryContexts

    def run(self, message: Message) -> DeliveryResult:
        """Run one attempt in this thread and a new context; an exception becomes its error."""
        return self.contexts.new_context().run(self._run, message)

    def _run(self, message: Message) -> DeliveryResult:
        own_thread = self.contexts.enter(message)
        message.delivery.code.use_this_thread()
        hide_mark()  # Playwright marks its loop as running, and the import may have started it
        close_old_connections()
        with delivery_span(message) as finish:
            message.delivery.start(self.timeout_ms)
            handle = self._handle_interruptibly if self.is_interruptible else self._handle
            result = handle(message)
            hide_mark()  # so may a middleware or a hook
            result = self._clean_up(result)
            if own_thread.is_used:  # by an event loop that the handler ran itself
                result = own_thread.end(partial(self._clean_up, result)).result()
            finish(result.error)
        self._leave(result)
        try:
            return result
        finally:
            del result  # its error refers to this frame, and the cycle would keep the body alive

    def _handle(self, message: Message) -> DeliveryResult:
        # This frame is in the traceback of the error, so no local may refer to that afterwards:
        # such a cycle would keep all objects in the handler's frames alive.
        try:
            return delivery_result(message, call_under_lease(self.call, message))
        except BaseException as error:  # noqa: BLE001 - SystemExit ends the attempt, not the worker
            interrupt_if_stopped(error)
            return failed(self.handler, message, error)

    def _handle_interruptibly(self, message: Message) -> DeliveryResult:
        """Track the handler's queries and subprocesses, so that the watcher can end them."""
        with Activity(message.delivery).as_current() as activity:
            result = activity.call(self._handle, message)
        if is_overdue(message) or message.delivery.code.is_stop_requested:
            activity.kill_processes()
        return result

    def _clean_up(self, result: DeliveryResult) -> DeliveryResult:
        """Clean up the connections of this thread, and return the result of the attempt."""
        message, has_failed = result.message, result.error is not None
        if has_failed or message.delivery.claim.is_lost:
            clear_frame_locals(result.error)
            end_sessions_if_stopped(message.delivery)
        rolled_back = clean_up_connections()
        # If the handler has settled the message itself, a rollback may have undone that.
        is_certain = self.handler.atomic or message.delivery.is_settled
        if (is_settled(message) or message.delivery.members) and (rolled_back or not is_certain):
            sync_state_from_database(message)
            close_old_connections()  # the query may have taken one from the pool
        if has_failed:
            for connection in connections.all(initialized_only=True):
                leave_standby(connection)
        elif rolled_back:  # everything that the handler wrote is gone, so the attempt has failed
            return failed(self.handler, message, TransactionLeftOpen(rolled_back))
        return result

    def _leave(self, result: DeliveryResult) -> None:
        if has_failed := result.error is not None:
            result.context = mutable_values()
        self.contexts.leave(has_failed=has_failed)

    async def run_async(self, message: Message) -> DeliveryResult:
        """Run one attempt of a coroutine handler, in a context from `contexts.new_context()`.

        Cancellation is returned as an error.
        """
        own_thread = self.contexts.enter(message)
        with delivery_span(message) as finish:
            message.delivery.start(self.timeout_ms)
            result = await handle_async(self.handler, message)
            if own_thread.is_used or is_settled(message):
                result = await wait_for_thread(own_thread.end(partial(self._clean_up, result)))
            else:
                clear_frame_locals(result.error)
            finish(result.error)
        self._leave(result)
        return result


def call_under_lease(call: Call, message: Message) -> object:
    """Call the steps and the handler, unless another worker may have the message by now."""
    try:
        if may_be_released(message):
            confirm_lease(message)
        return call(message)
    except BaseException as error:  # a step may raise before the handler has run
        message.delivery.finish()
        if type(error) is Interruption and is_overdue(message):
            raise message.delivery.timer.error() from None
        raise


def _call_handler(function: Call, message: Message) -> object:
    """Call the handler's function, and return its result.

    Raises TimeoutError if it raises after its timeout, or if the timeout has disturbed it.
    Raises Interrupted if a shutdown has.
    """
    if not message.delivery.begin():
        raise Interruption
    try:
        try:
            result = end_forked_children(function, message)
            if type(result) is not HandlerResult and inspect.isawaitable(result):
                result = end_forked_children(run_to_completion, result)
        finally:
            message.delivery.finish()
    except BaseException as error:
        if is_overdue(message) and not is_interrupt(error):
            raise message.delivery.timer.error() from own_error(message.delivery, error)
        raise
    if message.delivery.code.is_shutting_down and not _is_failure(result):
        message.delivery.raise_if_interrupted()
    if is_overdue(message) and not counts_although_late(message):
        raise message.delivery.timer.error()
    if type(result) is not HandlerResult:
        check_has_run(result)
    return result


def _is_failure(result: object) -> bool:
    return isinstance(result, HandlerResult) and result.error is not None
