"""Recognize a failure that the signal for a shutdown has caused, by ending a subprocess.

Heroku and systemd send TERM to every process, and a terminal does so with Ctrl-C. A failed delivery
counts as interrupted if such a signal has ended one of its subprocesses, and the worker stops too.
"""

import asyncio
import math
import signal
import time
from collections.abc import Callable
from contextlib import suppress
from contextvars import ContextVar
from functools import cache, wraps
from multiprocessing.process import BaseProcess
from subprocess import CalledProcessError, Popen, TimeoutExpired
from typing import Any
from weakref import WeakValueDictionary

import psutil

from ..queue.delivery.state import Delivery
from ..utils.error_text import chain_of, members_of
from ..utils.foreign_code import call_guarded
from .shutdown import Shutdown
from .subprocesses import UNREADABLE, started_processes

Method = Callable[..., Any]

STOP_CODES = (-signal.SIGTERM, -signal.SIGINT, 128 + signal.SIGTERM, 128 + signal.SIGINT)
"""The exit codes after TERM or INT, as Python and a shell report them."""

SIGNAL_DELAY = 2.0
"""Seconds by which the worker's signal may follow that of a subprocess."""

EXIT_TIMEOUT = 1.0
"""Seconds to wait for the exit code of a process that has begun to exit."""

REASON = "the signal that stopped the worker also ended a subprocess"


class Subprocesses:
    """The processes of one delivery. It keeps only their pids, so that their pipes are freed."""

    def __init__(self, delivery: Delivery, shutdown: Shutdown) -> None:
        self.delivery, self.shutdown = delivery, shutdown
        self.running: dict[int, tuple[int, ...]] = {}
        """The stop codes of each process whose end the handler has not seen yet."""
        self.stopped_at = -math.inf
        """The monotonic time at which it last saw a stop code."""
        self.has_sent_signal = False

    def may_explain(self, error: BaseException) -> bool:
        if self.delivery.timer.is_overdue or self.delivery.claim.is_lost:
            return False
        # The processes of a thread without the delivery's context show only in the error.
        is_unknown = self.stopped_at == -math.inf and not self.has_sent_signal
        if is_unknown and call_guarded(lambda: _has_stop_code(error), lambda _: False):
            self.stopped_at = time.monotonic()
        return self.stopped_at > -math.inf or any(map(_has_ended, list(self.running)))

    def collect(self) -> None:
        """Read the missing exit codes: the handler may have failed at a closed pipe."""
        for process in map(started_processes.get, filter(_has_ended, list(self.running))):
            with suppress(TimeoutExpired, ValueError, OSError):
                if isinstance(process, BaseProcess):
                    process.join(EXIT_TIMEOUT)
                elif isinstance(process, Popen):
                    process.wait(EXIT_TIMEOUT)


_current: ContextVar[Subprocesses | None] = ContextVar("mqlite_subprocesses", default=None)

_owners: WeakValueDictionary[int, Subprocesses] = WeakValueDictionary()
"""The owner of each pid, because a process pool waits for its processes in another thread."""


def watch_delivery(delivery: Delivery, shutdown: Shutdown | None) -> None:
    """Record the processes that the current context starts, if it belongs to a worker."""
    _current.set(None if shutdown is None else Subprocesses(delivery, shutdown))


def watch_process(process: Any) -> None:
    if (subprocesses := _current.get()) is not None:
        _wrap_methods()
        subprocesses.running[process.pid] = _stop_codes(getattr(process, "args", ""))
        _owners[process.pid] = subprocesses


def interrupt_if_stopped(error: BaseException) -> bool:
    """Mark the current delivery as interrupted if a shutdown explains its error; then return True.

    This may block for SIGNAL_DELAY, which does not count toward the timeout.
    """
    if (subprocesses := _current.get()) is None or not subprocesses.may_explain(error):
        return False
    with subprocesses.delivery.querying():
        subprocesses.collect()
        shutdown, latest = subprocesses.shutdown, subprocesses.stopped_at + SIGNAL_DELAY
        shutdown.wait(max(0, latest - time.monotonic()))
        if is_interrupted := shutdown.requested_at <= latest:
            subprocesses.delivery.ending.interrupt()
    return is_interrupted


async def ainterrupt_if_stopped(error: BaseException) -> None:
    """Call interrupt_if_stopped() without blocking the event loop."""
    if (subprocesses := _current.get()) is not None and subprocesses.may_explain(error):
        with suppress(asyncio.CancelledError):  # the delivery is ending anyway
            await asyncio.to_thread(interrupt_if_stopped, error)


def _stop_codes(command: object) -> tuple[int, ...]:
    """Add the code with which ffmpeg answers a signal. For ssh and PHP, it is a normal error."""
    return (*STOP_CODES, 255) if "ffmpeg" in repr(command) else STOP_CODES


def _has_stop_code(error: BaseException) -> bool:
    return any(
        isinstance(cause, CalledProcessError) and cause.returncode in _stop_codes(cause.cmd)
        for member in members_of(error)
        for cause in chain_of(member)
    )


def _has_ended(pid: int) -> bool:
    """Return True once the process has freed its memory, which precedes closing its pipes.

    poll() would report the end too late, and would take the exit code away from asyncio.
    """
    try:
        return psutil.Process(pid).memory_info().vms == 0
    except psutil.NoSuchProcess:
        return True
    except UNREADABLE:
        return False


@cache
def _wrap_methods() -> None:
    """Observe exit codes, and the handler's own signals. Python has no hook for either."""
    for kind, name, wrap in (
        (Popen, "poll", _recording_exit),
        (Popen, "wait", _recording_exit),
        (Popen, "send_signal", _recording_signal),
        (BaseProcess, "join", _recording_exit),
        (BaseProcess, "terminate", _recording_signal),
        (asyncio.subprocess.Process, "wait", _recording_async_exit),
        (asyncio.subprocess.Process, "send_signal", _recording_signal),
        (asyncio.subprocess.Process, "terminate", _recording_signal),
    ):
        method = getattr(kind, name)
        setattr(kind, name, wraps(method)(wrap(method)))


def _recording_exit(method: Method) -> Method:
    def call(process: Any, /, *args: Any, **kwargs: Any) -> Any:
        result = method(process, *args, **kwargs)
        with suppress(ValueError):  # another thread has closed multiprocessing's process
            _record_exit(process.pid, getattr(process, "exitcode", result))
        return result

    return call


def _recording_async_exit(method: Method) -> Method:
    async def call(process: Any) -> Any:
        _record_exit(process.pid, code := await method(process))
        return code

    return call


def _record_exit(pid: int, code: int | None) -> None:
    owner = None if code is None else _owners.pop(pid, None)
    if owner and code in owner.running.pop(pid, ()):
        owner.stopped_at = time.monotonic()


def _recording_signal(method: Method) -> Method:
    def call(process: Any, /, *args: Any, **kwargs: Any) -> Any:
        if (owner := _owners.get(process.pid)) and not _has_ended(process.pid):
            owner.running.pop(process.pid, None)
            owner.has_sent_signal = True
        return method(process, *args, **kwargs)

    return call
