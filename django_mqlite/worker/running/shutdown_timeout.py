"""Stop the handlers that outlast the shutdown timeout, and let them clean up.

1. At the timeout, `should_stop` becomes true, and no further handler is called.
2. INTERRUPT_AFTER later, a function is interrupted, and a coroutine is cancelled.
3. ROLL_BACK_AFTER the timeout, the worker ends the transactions that blocked code has not left,
   because another handler's cleanup may need their locks.
4. After the pool's `cleanup_timeout`, it ends those of the cleanups too, and releases the messages.

An attempt that this has disturbed is interrupted, however it ends; see `Delivery.is_interrupted`.
"""

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from threading import Event, Thread

from ...exceptions import Interrupted
from ...queue.delivery.state import STILL_RUNNING, Delivery, Phase
from ..shutdown import Shutdown
from ..surroundings.handler_connections import connections_of, context_connections
from .interrupts import interrupt
from .late_transactions import end_transactions, guard_transactions
from .pool import Pool

CHECK_INTERVAL = 0.02
"""Seconds between two checks: a lock may pass to another handler that has waited for it."""

INTERRUPT_AFTER = 0.1
"""Seconds in which code can read `should_stop` before it is interrupted."""

ORDERLY_STOP = 1.0
"""The longer time for code that has read it. An interruption would abort its cleanup."""

ROLL_BACK_AFTER = 0.5


@contextmanager
def stopping_late_handlers(pool: Pool, shutdown: Shutdown, timeout: float) -> Iterator[None]:
    """Take these steps in a separate thread, because the main loop may be waiting for a lock."""
    is_stopping, has_ended = Event(), Event()

    def on_request() -> None:
        # Another child may roll back before this one's next check, and so pass on the write lock.
        for message in pool.running:
            message.delivery.begin_only_if(lambda: shutdown.seconds_left(timeout) > 0)
        is_stopping.set()

    shutdown.on_request(on_request)
    context_connections.clear()  # an earlier drain() may have added the caller's own connection

    def watch() -> None:
        is_stopping.wait()
        while not (pool.running and shutdown.seconds_left(timeout) <= 0):
            if has_ended.wait(CHECK_INTERVAL):
                return
        late, stop_guarding = LateHandlers(pool), guard_transactions()
        while not has_ended.is_set():
            late.poll(-shutdown.seconds_left(timeout))
            has_ended.wait(CHECK_INTERVAL)
        if not pool.is_busy:  # otherwise, the process exits, and its code may run until then
            stop_guarding()

    watcher = Thread(target=watch, name="mqlite-shutdown", daemon=True)
    watcher.start()
    try:
        yield
    finally:
        has_ended.set()
        is_stopping.set()
        watcher.join()


class LateHandlers:
    """The handlers that are still running after the shutdown timeout."""

    def __init__(self, pool: Pool) -> None:
        self._pool = pool
        self._cancelled: set[Delivery] = set()

    def poll(self, seconds: float) -> None:
        """Take the steps that are due this long after the timeout."""
        deliveries = [message.delivery for message in self._pool.running]
        # First, because an atomic task that waits for the write lock must not start now.
        begun = [delivery for delivery in deliveries if not delivery.withdraw()]
        for delivery in begun:
            with delivery.guard:
                if not delivery.has_ended:
                    self._stop(delivery, seconds)
        if seconds >= ROLL_BACK_AFTER:
            _roll_back(deliveries, is_final=seconds >= self._pool.cleanup_timeout)

    def _stop(self, delivery: Delivery, seconds: float) -> None:
        code = delivery.code
        self._pool.has_stopped_code = True
        delivery.announce_shutdown()
        is_due = seconds >= (ORDERLY_STOP if code.is_disturbed else INTERRUPT_AFTER)
        if not (is_due and delivery.phase is Phase.RUNNING):
            return
        if code.thread is not None:
            interrupt(delivery)
        # A timeout or a lost lease has cancelled the coroutine already.
        elif code.cancel and code.is_shutting_down and delivery not in self._cancelled:
            self._cancelled.add(delivery)
            if code.activity is not None:  # first, so that it misses the calls of the cleanup
                code.activity.interrupt()
            code.cancel(Interrupted(STILL_RUNNING))


def _roll_back(deliveries: list[Delivery], *, is_final: bool) -> None:
    for delivery in deliveries:
        with delivery.guard:
            is_saving = delivery.own_queries or not (is_final or delivery.phase is Phase.RUNNING)
            used = connections_of(delivery.code.thread, delivery.code.sync_thread)
            if not is_saving and end_transactions(used, of_cleanups=is_final):
                delivery.code.mark_cut_short()
    with suppress(RuntimeError):  # a thread has just connected
        end_transactions(list(context_connections), of_cleanups=is_final)
