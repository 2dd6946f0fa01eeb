"""Run handlers in the main thread, where a signal can interrupt them.

The loop that would normally run there moves to a new thread.
"""

import signal
from collections.abc import Callable
from concurrent.futures import Future
from functools import cache
from threading import Thread
from typing import Any, Protocol

from django.db import connections

from ...utils.platforms import system
from .interrupts import use_signal

RESTORED = (signal.SIGTERM, *system.CONSOLE_SIGNALS, *system.TASK_SIGNALS)


class Workable(Protocol):
    """A pool without threads of its own."""

    @property
    def is_busy(self) -> bool: ...

    def work(self) -> None: ...

    def close(self) -> None: ...


def swap_threads[T](consume: Callable[[], T], pool: Workable, exit_now: Callable[[T], None]) -> T:
    """Run the pool's handlers here and `consume` in a new thread; return its result.

    If a handler is still running then, this thread cannot return, so `exit_now` gets the result.
    """
    result: Future[T] = Future()

    def run() -> None:
        try:
            result.set_result(consume())
        except BaseException as error:  # noqa: BLE001 - the main thread raises it
            result.set_exception(error)
        finally:
            connections.close_all()
            pool.close()
        if pool.is_busy and result.exception() is None:
            exit_now(result.result())

    use_signal()
    # Handlers must not inherit the connections of the startup, which lack their settings, such as
    # the long wait for SQLite's write lock.
    connections.close_all()
    consumer = Thread(target=run, name="mqlite-consumer", daemon=True)
    consumer.start()
    pool.work()
    consumer.join()
    return result.result()


def restoring_signals[T](deliver: Callable[[T], None]) -> Callable[[T], None]:
    """Wrap `deliver` so that it restores the signal handlers and the wakeup descriptor afterwards.

    A handler in the main thread can change them; asyncio, for example, removes the descriptor. The
    worker would then no longer notice SIGTERM.
    """

    @cache
    def original() -> tuple[int, dict[signal.Signals, Any]]:
        handlers = {number: signal.getsignal(number) for number in RESTORED}
        signal.set_wakeup_fd(descriptor := signal.set_wakeup_fd(-1), warn_on_full_buffer=False)
        return descriptor, handlers

    def call(message: T) -> None:
        descriptor, handlers = original()
        try:
            deliver(message)
        finally:
            system.cancel_alarm()
            signal.set_wakeup_fd(descriptor, warn_on_full_buffer=False)
            for number, handler in handlers.items():
                # None: it was not installed from Python.
                if handler is not None and signal.getsignal(number) is not handler:
                    signal.signal(number, handler)

    return call
