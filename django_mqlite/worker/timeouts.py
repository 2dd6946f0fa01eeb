"""Stop the handlers of this process that exceed their timeout, and report those that do not end."""

import time
from collections.abc import Callable, Mapping
from threading import Thread

from .. import timing
from ..handlers import Handler
from ..logs import CurrentMessage
from ..message import timeout_ms_of
from ..models import Message
from ..types import State
from ..utils.foreign_code import get_logger
from .handler_calls import call
from .pool import Pool

logger = get_logger("django_mqlite.worker")

CHECK_INTERVAL = 0.1


def timeout_ms(message: Message, handlers: Mapping[str, Handler]) -> int | None:
    """Return the task's own timeout, or that of the queue's handler."""
    handler = handlers.get(message.queue)
    return timeout_ms_of(message) or (None if handler is None else handler.timeout_ms)


def overdue_error(limit_ms: int) -> TimeoutError:
    """Return the error of a delivery that exceeded its handler's timeout."""
    return TimeoutError(f"the handler ran longer than its timeout, {limit_ms / 1000:g} s")


def is_overdue(message: Message, limit_ms: int) -> bool:
    """Return True if the handler exceeded its timeout and has not settled the message."""
    ran_ms = timing.now_ms() - timing.epoch_ms(message.claimed_at)
    return message.state == State.LOCKED and ran_ms > limit_ms


def call_within(limit_ms: int, handler: Handler, message: Message) -> object:
    """Call the handler; raise TimeoutError if it returns or raises after its timeout."""
    try:
        returned = call(handler, message)
    except BaseException as error:
        if is_overdue(message, limit_ms):
            raise overdue_error(limit_ms) from error
        raise
    if is_overdue(message, limit_ms):
        raise overdue_error(limit_ms)
    return returned


class Timeouts:
    """The timeouts of the running handlers.

    The lease of an overdue handler is still renewed, so that no retry starts beside it.
    """

    def __init__(
        self,
        pool: Pool,
        by_queue_ms: Mapping[str, int | None],
        *,
        grace_ms: int,
        on_timeout: Callable[[Message], None],
        on_stuck: Callable[[Message], None],
    ) -> None:
        """Call `on_timeout` at a handler's timeout, and `on_stuck` if it runs `grace_ms` longer."""
        self._pool = pool
        self._by_queue_ms = by_queue_ms
        self._grace_ms = grace_ms
        self._on_timeout = on_timeout
        self._on_stuck = on_stuck
        self._overdue: set[str | None] = set()
        self._stuck: set[str | None] = set()
        self._thread: Thread | None = None

    def watch(self) -> None:
        """Poll in a new thread while a timeout applies: the caller may wait for the database."""
        if not (self._thread and self._thread.is_alive()) and self._limited():
            self._thread = Thread(target=self._run, name="mqlite-timeouts", daemon=True)
            self._thread.start()

    def _run(self) -> None:
        while self._limited():
            self.poll()
            time.sleep(CHECK_INTERVAL)

    def _limited(self) -> list[tuple[Message, int]]:
        """Return each unsettled message that has a timeout and is not stuck, and its timeout."""
        return [
            (message, limit_ms)
            for message in self._pool.running
            if (limit_ms := timeout_ms_of(message) or self._by_queue_ms.get(message.queue))
            and message.state == State.LOCKED
            and message.claimed_token not in self._stuck
        ]

    def poll(self) -> None:
        self._overdue &= {message.claimed_token for message in self._pool.running}
        for message, limit_ms in self._limited():
            self._check(message, limit_ms)

    def _check(self, message: Message, limit_ms: int) -> None:
        token = message.claimed_token
        excess_ms = timing.now_ms() - timing.epoch_ms(message.claimed_at) - limit_ms
        if excess_ms > 0 and token not in self._overdue:
            self._overdue.add(token)
            self._stop(message, overdue_error(limit_ms))
        elif excess_ms > self._grace_ms:
            self._stuck.add(token)
            message.lease_lost = True
            self._on_stuck(message)

    def _stop(self, message: Message, error: TimeoutError) -> None:
        self._on_timeout(message)
        if not self._pool.cancel(message, error):
            message.lease_lost = True
            logger.warning(
                "message #%s of %s: %s; a thread cannot be cancelled",
                message.pk,
                message.queue,
                error,
                extra=CurrentMessage.of(message)._asdict(),
            )
