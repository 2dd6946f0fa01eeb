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

from django.db import OperationalError

from ...queue.delivery.state import Delivery, Phase
from ...utils.platforms import system
from ..surroundings.activity import cancel_query, runs_query
from ..surroundings.handler_connections import connections_of
from ..surroundings.safe_moments import is_protected, is_safe, module_of

RETRY_INTERVAL = 0.005

QUERY_GRACE_MS = 100
"""The time that a query may run past a limit. Cancelling it breaks the task's transaction."""

SIGNAL = system.INTERRUPT_SIGNAL
"""The signal that interrupts the main thread. It is not SIGALRM, which tasks may use themselves."""

_signalled: list[Delivery] = []
"""The delivery for which the last signal was sent."""


class Interruption(BaseException):
    """End a handler. This is not a TimeoutError, which network code catches and retries."""


def own_error(delivery: Delivery, error: BaseException | None) -> BaseException | None:
    """Return the error of overdue code, unless it is the interruption or a cancelled query."""
    if delivery.timer.stack and isinstance(error, Interruption | OperationalError):
        return None
    if error is not None and isinstance(error.__context__, Interruption):
        BaseException.__setattr__(error, "__context__", None)  # the class may be frozen
    return error


def use_signal() -> None:
    """Interrupt the main thread with a signal from now on. Call it in that thread."""
    if SIGNAL is not None:
        signal.signal(SIGNAL, _on_signal)


def _on_signal(number: int, frame: FrameType | None) -> None:
    if _signalled and frame is not None and is_safe(frame):
        _signalled[0].raise_interruption()


def interrupt(delivery: Delivery, error: type[BaseException] = Interruption) -> None:
    """Raise the error in the delivery's code as soon as possible, without waiting for that.

    After an Interruption, further calls do nothing: a second exception would abort the handler's
    `finally` blocks.
    """
    with delivery.guard:
        if not delivery.code.request_interruption(error, is_final=error is Interruption):
            return
    arguments = (delivery, error)
    Thread(target=_keep_trying, args=arguments, name="mqlite-interrupt", daemon=True).start()


def _keep_trying(delivery: Delivery, error: type[BaseException]) -> None:
    """Wait until the thread is outside fragile code, and end the query or subprocess it awaits."""
    code, cancel_at = delivery.code, delivery.timer.elapsed_ms + QUERY_GRACE_MS
    while code.interruption is error and delivery.phase is Phase.RUNNING and code.thread:
        with delivery.guard:
            activity, is_late = code.activity, delivery.timer.elapsed_ms >= cancel_at
            if activity is None or not activity.is_querying or code.is_importing:
                may_wait = code.is_shutting_down or _is_in_subprocess(delivery)
                if _try_to_raise(delivery):
                    if may_wait and activity is not None:
                        activity.kill_processes()
                elif code.is_shutting_down and is_late:
                    _cancel_queries(delivery)
                    cancel_at += QUERY_GRACE_MS
            elif delivery.is_interruptible and is_late:
                activity.cancel_query()
                cancel_at += QUERY_GRACE_MS
        time.sleep(RETRY_INTERVAL)


def _try_to_raise(delivery: Delivery) -> bool:
    """Send the due exception unless the thread is in fragile code; return whether it was sent."""
    with delivery.guard:
        thread, frame = delivery.code.thread, _frame_of(delivery)
        if not (thread and frame and delivery.code.interruption and delivery.is_interruptible):
            return False
        if SIGNAL and thread == main_thread().ident and signal.getsignal(SIGNAL) is _on_signal:
            _signalled[:] = [delivery]
            signal.pthread_kill(thread, SIGNAL)
            return is_safe(frame)
        if not is_safe(frame) or _frame_of(delivery) is not frame:  # it may have moved on
            return False
        error = delivery.code.take_interruption()
        ctypes.pythonapi.PyThreadState_SetAsyncExc(ctypes.c_ulong(thread), ctypes.py_object(error))
        return True


def _cancel_queries(delivery: Delivery) -> None:
    """Cancel the thread's query if that will raise the due exception, rather than its own error."""
    code, frame = delivery.code, _frame_of(delivery)
    if code.interruption and delivery.is_interruptible and not code.is_importing:
        for connection in filter(runs_query, connections_of(code.thread)):
            if frame is not None and not is_protected(frame):
                code.mark_cut_short()
                cancel_query(connection.connection)


def _is_in_subprocess(delivery: Delivery) -> bool:
    """Return whether the delivery's thread is waiting for a subprocess."""
    frame = _frame_of(delivery)
    return frame is not None and any(module_of(f) == "subprocess" for f, _ in walk_stack(frame))


def _frame_of(delivery: Delivery) -> FrameType | None:
    return sys._current_frames().get(delivery.code.thread or 0)  # noqa: SLF001
