"""Stop handlers at their time limits, and when their leases end.

Every pool, and an inline delivery, takes the same measures:

1. At a soft limit, the code receives that limit's exception.
2. At the timeout or after a discard, a coroutine is cancelled. A function sees its lease as lost,
   and is interrupted if it runs in the main thread. A timeout also ends queries and subprocesses.
   After a discard, a task with a loop of iterate() first gets CANCEL_GRACE_MS to finish its item.
3. CANCEL_GRACE_MS later, the handler is interrupted in any thread, and its transactions are rolled
   back. A child process retires, because the interruption may leave one of its locks held.
   If the code does not stop then, it *overruns*: see `worker/claiming/overruns.py`.
4. CANCEL_GRACE_MS after its cancellation or interruption, it is *stuck*, and its process retires.

A lease is renewed until the code has stopped, so that no retry starts beside it.
"""

import math
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from threading import Lock, Thread
from typing import Protocol
from weakref import WeakKeyDictionary

from ...exceptions import Discarded, LockLost
from ...logs import log_fields, log_name
from ...models import Message
from ...queue.delivery.state import Delivery
from ..brief_logger import logger
from ..surroundings.activity import REPEAT_AFTER
from ..surroundings.handler_connections import abort_transactions
from .interrupts import interrupt
from .result import is_overdue, is_settled
from .stacks import current_stack

CHECK_INTERVAL = 0.05

CANCEL_GRACE_MS = 5_000
"""Milliseconds that a handler has to end after its timeout, or after its message was discarded."""

STOP_MS = 500
"""Milliseconds that a thread has to react to its interruption, before it counts as overrunning."""


class Owner(Protocol):
    """The pool of the watched deliveries."""

    def timed_out(self, message: Message, *, overruns: bool) -> None:
        """Receive a delivery at its deadline, and again if its code outlasts the grace period."""

    def end_grace(self) -> None:
        """Learn that code has outlasted its grace period, before the code is interrupted."""

    def give_up(self, message: Message) -> None: ...


@dataclass(slots=True)
class Measures:
    """The steps that the watcher has taken against one delivery, and those that are pending."""

    is_warned: bool = False
    is_past_grace: bool = False
    overruns_at: float = math.inf
    stuck_at: float = math.inf
    lease_error: BaseException | None = None
    """The end of the lease, until the handler has been notified of it."""
    due_error: BaseException | None = None
    due_at: int = 0
    """The time at which that error stops the code. After a discard, a loop may finish its item."""
    discarded_at: int | None = None


class Watcher:
    """A thread that never waits for the database, and runs only while there is a limit to watch."""

    def __init__(
        self,
        running: Callable[[], Sequence[Message]],
        *,
        owner: Owner | None = None,
        in_main_thread: bool = False,
        is_replaceable: bool = False,
    ) -> None:
        """Create a watcher for the messages that `running` returns.

        Without an `owner`, no handler ever counts as stuck. A handler that ignores a discard counts
        as stuck only if the process `is_replaceable`, which means that it is a child.
        """
        self._running = running
        self._owner = owner
        self._in_main_thread = in_main_thread
        self._is_replaceable = is_replaceable
        self._measures: WeakKeyDictionary[Delivery, Measures] = WeakKeyDictionary()
        self._guard = Lock()
        self._is_watching = False

    def watch(self, delivery: Delivery) -> Measures:
        """Check the running delivery until it has ended."""
        with self._guard:
            if not self._is_watching:
                Thread(target=self._run, name="mqlite-watcher", daemon=True).start()
                self._is_watching = True
            return self._measures.setdefault(delivery, Measures())

    def end_lease(self, message: Message, *, discarded: bool) -> None:
        """Notify the handler that its lease has ended, unless its own settle was the cause."""
        self.watch(message.delivery).lease_error = (
            Discarded(f"#{message.pk} was discarded")
            if discarded
            else LockLost(message.queue, message.pk, "renew")
        )

    def _run(self) -> None:
        while True:
            time.sleep(CHECK_INTERVAL)
            self.poll()
            with self._guard:
                if not self._watched():
                    self._is_watching = False
                    return

    def _watched(self) -> list[tuple[Message, Measures]]:
        return [
            (message, measures)
            for message in self._running()
            if (measures := self._measures.get(message.delivery)) and not message.delivery.has_ended
        ]

    def poll(self) -> None:
        """Take the measures that are due."""
        for message, measures in self._watched():
            self._check_lease(message, measures)
            self._check_limits(message, measures)

    def _check_lease(self, message: Message, measures: Measures) -> None:
        delivery, error = message.delivery, measures.lease_error
        is_discarded = isinstance(error, Discarded)
        if error is not None and (is_discarded or not delivery.own_queries):
            measures.lease_error = None
            if is_settled(message) or (measures.is_past_grace and is_overdue(message)):
                return  # this worker has ended the lease
            delivery.claim.lose(is_logged=True)
            text = "%s was taken from this worker (%s); the outcome of this attempt will be ignored"
            _log(
                message,
                text,
                "it was discarded" if is_discarded else "a heartbeat was late, or it was released",
            )
            is_in_loop = is_discarded and delivery.progress.loops is not None
            measures.due_error = error
            measures.due_at = delivery.timer.clock() + (CANCEL_GRACE_MS if is_in_loop else 0)
        if (error := measures.due_error) is not None and delivery.timer.clock() >= measures.due_at:
            measures.due_error = None
            self._stop_lost(delivery, measures, error)
        elif measures.discarded_at is not None:
            self._check_grace(message, measures, since=measures.discarded_at)

    def _stop_lost(self, delivery: Delivery, measures: Measures, error: BaseException) -> None:
        if delivery.code.cancel is not None:
            delivery.code.cancel(error)
        if isinstance(error, Discarded) and self._in_main_thread:
            _stop(delivery, raises=True)
        if isinstance(error, Discarded) and self._is_replaceable:
            measures.discarded_at = delivery.timer.clock()

    def _check_limits(self, message: Message, measures: Measures) -> None:
        delivery = message.delivery
        if (deadline := delivery.deadline) is not None and is_overdue(message):
            if delivery.timer.stack is None:
                self._time_out(message)
            else:
                self._check_grace(message, measures, since=deadline)
        elif delivery.timer.soft_limit and delivery.is_interruptible and not measures.is_warned:
            limit_ms, error = delivery.timer.soft_limit
            if delivery.timer.elapsed_ms > limit_ms:
                measures.is_warned = True
                _log(message, "%s is past its soft limit")
                interrupt(delivery, error)

    def _time_out(self, message: Message) -> None:
        delivery = message.delivery
        delivery.timer.record_stack(current_stack(delivery))
        if self._owner is not None:
            self._owner.timed_out(message, overruns=False)
        error, cancel = delivery.timer.error(), delivery.code.cancel
        _stop(delivery, raises=self._in_main_thread or delivery.timer.raises_at_timeout)
        if cancel is not None:
            cancel(error)
        else:
            for own in (message, *delivery.members):
                own.delivery.claim.lose()
            _log(message, "%s: %s", error)

    def _check_grace(self, message: Message, measures: Measures, *, since: int) -> None:
        owner, now = self._owner, message.delivery.timer.clock()
        if owner is None or now < since + CANCEL_GRACE_MS:
            return
        if not measures.is_past_grace:
            owner.end_grace()
            _end_grace(message.delivery, measures, now=now)
        if now >= measures.overruns_at and is_overdue(message):
            measures.overruns_at = math.inf
            owner.timed_out(message, overruns=True)
        if now >= measures.stuck_at:
            measures.stuck_at = math.inf
            _log(message, "%s is stuck; unless it stops, this process exits after its other work")
            owner.give_up(message)


def _end_grace(delivery: Delivery, measures: Measures, *, now: int) -> None:
    measures.is_past_grace = True
    measures.overruns_at = measures.stuck_at = now
    if delivery.code.thread is not None and not delivery.code.is_stop_requested:
        measures.overruns_at, measures.stuck_at = now + STOP_MS, now + CANCEL_GRACE_MS
    delivery.claim.lose()
    interrupt(delivery)
    Thread(target=_roll_back, args=[delivery], name="mqlite-rollback", daemon=True).start()


def _stop(delivery: Delivery, *, raises: bool) -> None:
    if raises:
        interrupt(delivery)
    if (activity := delivery.code.activity) is not None:
        activity.interrupt()


def _roll_back(delivery: Delivery) -> None:
    """Keep a handler from holding locks until its code stops, which may take long."""
    while True:
        with delivery.guard:
            if delivery.has_ended:  # its threads may run other deliveries now
                return
            abort_transactions(delivery.code.thread)
            abort_transactions(delivery.code.sync_thread)
        time.sleep(REPEAT_AFTER)


def _log(message: Message, text: str, *arguments: object) -> None:
    logger.warning(text, log_name(message), *arguments, extra=log_fields(message))
