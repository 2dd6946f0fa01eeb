"""Raise an exception in the thread that runs a delivery's code, at a moment when that is safe.

In the main thread of `--pool processes`, a signal raises it, which also ends a blocking call such
as sleep() or recv(). Any other thread, and every thread on Windows, receives it when it next runs
Python code.
"""

import ctypes
import signal
import sys
import time
from threading import Thread, main_thread
from traceback import walk_stack
from types import FrameType

from ...delivery import Delivery, Phase
from ...platforms import system

FRAGILE_MODULES = (
    "django_mqlite.", "django.db.backends.", "django.db.transaction", "django.db.utils", "psycopg",
    "contextlib", "weakref", "_weakrefset",
)  # fmt: skip
FRAGILE_FUNCTIONS = ("acquire", "release", "__enter__", "__exit__")
"""An exception in this code could leave a lock held, a transaction open or a connection busy."""

UNINTERRUPTED = ("__del__", "start_tracked")
"""A finalizer ignores exceptions, and a subprocess that is starting cannot be killed yet."""

SERIALIZER = "kombu.serialization"
"""It turns any exception into an EncodeError, which a task would not recognize as its limit."""

LIBSQL = "django_mqlite.libsql.connection"
"""Its requests share a pool of sockets with the worker's own threads."""

RETRY_INTERVAL = 0.005

SIGNAL = system.INTERRUPT_SIGNAL
"""SIGALRM is left to the tasks."""

_signalled: list[Delivery] = []
"""The delivery for which the last signal was sent."""


class Interruption(BaseException):
    """End a handler. This is not a TimeoutError, which network code catches and retries."""


def use_signal() -> None:
    """Interrupt the main thread with a signal from now on. Call it in that thread."""
    if SIGNAL is not None:
        signal.signal(SIGNAL, _on_signal)


def _on_signal(number: int, frame: FrameType | None) -> None:
    if _signalled and frame is not None and _is_safe(frame):
        _signalled[0].raise_interruption()


def interrupt(delivery: Delivery) -> None:
    """Raise Interruption in the delivery's code as soon as possible, without waiting for that."""

    def keep_trying() -> None:
        while delivery.interruption and delivery.phase is Phase.RUNNING and delivery.thread:
            try_to_raise(delivery)
            time.sleep(RETRY_INTERVAL)

    request(delivery, Interruption)
    Thread(target=keep_trying, name="mqlite-interrupt", daemon=True).start()


def request(delivery: Delivery, error: type[BaseException]) -> None:
    """Make the exception due. None follows an Interruption, so that `finally` blocks can finish."""
    with delivery.guard:
        if not delivery.is_interrupted:
            delivery.interruption, delivery.is_interrupted = error, error is Interruption


def try_to_raise(delivery: Delivery) -> bool:
    """Send the due exception unless the thread is in fragile code; return whether it was sent."""
    with delivery.guard:
        thread, frame = delivery.thread, _frame_of(delivery)
        if not (thread and frame and delivery.interruption and delivery.is_interruptible):
            return False
        if SIGNAL and thread == main_thread().ident and signal.getsignal(SIGNAL) is _on_signal:
            _signalled[:] = [delivery]
            signal.pthread_kill(thread, SIGNAL)
            return _is_safe(frame)
        if not _is_safe(frame) or _frame_of(delivery) is not frame:  # it may have moved on
            return False
        error, delivery.interruption = delivery.interruption, None
        ctypes.pythonapi.PyThreadState_SetAsyncExc(ctypes.c_ulong(thread), ctypes.py_object(error))
        return True


def is_in_subprocess(delivery: Delivery) -> bool:
    """Return whether the delivery's thread is waiting for a subprocess."""
    frame = _frame_of(delivery)
    return frame is not None and any(_module(f) == "subprocess" for f, _ in walk_stack(frame))


def _frame_of(delivery: Delivery) -> FrameType | None:
    return sys._current_frames().get(delivery.thread or 0)  # noqa: SLF001


def _is_safe(frame: FrameType) -> bool:
    if _module(frame).startswith(FRAGILE_MODULES) or frame.f_code.co_name in FRAGILE_FUNCTIONS:
        return False
    return not any(_protects_its_calls(outer) for outer, _ in walk_stack(frame))


def _protects_its_calls(frame: FrameType) -> bool:
    name = frame.f_code.co_name
    is_fragile = name in FRAGILE_FUNCTIONS and _module(frame).startswith(FRAGILE_MODULES)
    return is_fragile or name in UNINTERRUPTED or _module(frame) in (SERIALIZER, LIBSQL)


def _module(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__"))
