"""Stop the handlers of this process that exceed their timeout, and report those that do not end."""

import time
from collections.abc import Callable, Mapping
from threading import Lock, Thread
from weakref import WeakSet

from ...delivery import Delivery
from ...handlers import Handler
from ...logs import CurrentMessage, queue_and_task
from ...models import Message
from ...utils.foreign_code import get_logger
from .handler_calls import is_overdue
from .pool import Pool

logger = get_logger("django_mqlite.worker")

CHECK_INTERVAL = 0.1

CANCEL_GRACE_MS = 5_000
"""Milliseconds that a handler has to end after its timeout, or after its message was discarded.

After that time, the handler is stuck, and its process retires."""


def timeout_of(handler: Handler, handlers: Mapping[str, Handler]) -> int | None:
    """Return the timeout of a task's handler, or else that of its queue's handler."""
    of_queue = handlers.get(handler.queue)
    return handler.timeout_ms or (None if of_queue is None else of_queue.timeout_ms)


class Timeouts:
    """The timeouts of the running handlers.

    The lease of an overdue handler is still renewed, so that no retry starts beside it.
    """

    def __init__(
        self,
        pool: Pool,
        *,
        on_timeout: Callable[[Message], None],
        on_stuck: Callable[[Message], None],
        on_poll: Callable[[], None] = lambda: None,
    ) -> None:
        """Call `on_timeout` at a handler's timeout, and `on_stuck` CANCEL_GRACE_MS later."""
        self._pool = pool
        self._on_timeout = on_timeout
        self._on_stuck = on_stuck
        self._on_poll = on_poll
        self._overdue: WeakSet[Delivery] = WeakSet()
        self._stuck: WeakSet[Delivery] = WeakSet()
        self._guard = Lock()
        self._is_watching = False

    def watch(self) -> None:
        """Poll in a thread of its own, which never waits for the database, while handlers run."""
        with self._guard:
            if not self._is_watching:
                Thread(target=self._run, name="mqlite-timeouts", daemon=True).start()
                self._is_watching = True

    def _run(self) -> None:
        while True:
            time.sleep(CHECK_INTERVAL)
            self.poll()
            with self._guard:
                if all(message.delivery.has_ended for message in self._pool.running):
                    self._is_watching = False
                    return

    def poll(self) -> None:
        self._on_poll()
        for message in self._pool.running:
            delivery = message.delivery
            if (deadline := delivery.deadline) is None or not is_overdue(message):
                continue
            if delivery not in self._overdue:
                self._overdue.add(delivery)
                self._stop(message, delivery.timeout_error())
            elif delivery.clock() > deadline + CANCEL_GRACE_MS and delivery not in self._stuck:
                self._stuck.add(delivery)
                delivery.is_lost = True
                self._on_stuck(message)

    def _stop(self, message: Message, error: TimeoutError) -> None:
        self._on_timeout(message)
        if not self._pool.cancel(message, error):
            message.delivery.is_lost = True
            facts = CurrentMessage.of(message)._asdict()
            logger.warning(
                "message #%s of %s: %s", message.pk, queue_and_task(message), error, extra=facts
            )
