"""Recognize a failure that the signal for a shutdown has caused, by ending a subprocess.

Heroku and systemd send TERM to every process, and a terminal does so with Ctrl-C. A failed delivery
counts as interrupted if such a signal has ended one of its subprocesses, and the worker stops too.
"""

import asyncio
import signal
import sys
from collections import deque
from contextlib import suppress
from contextvars import ContextVar
from functools import cache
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

Process = Popen[Any] | BaseProcess

STOP_CODES = (-signal.SIGTERM, -signal.SIGINT, 128 + signal.SIGTERM, 128 + signal.SIGINT, 255)
"""The exit codes after TERM or INT, as Python, a shell and ffmpeg report them."""

SIGNAL_DELAY = 2.0
"""Seconds by which the worker's signal may follow that of a subprocess."""

EXIT_TIMEOUT = 1.0
"""Seconds to wait for the exit code of a process that has begun to exit."""

REASON = "the signal that stopped the worker also ended a subprocess"


class Subprocesses:
    """The processes that one delivery has started."""

    def __init__(self, delivery: Delivery, shutdown: Shutdown) -> None:
        self.delivery, self.shutdown = delivery, shutdown
        self._processes: deque[Process] = deque()
        self._has_stopped_process = False

    def add(self, process: Process) -> None:
        """Add the process, and check two earlier ones, so that their pipes do not pile up."""
        with suppress(IndexError):
            for _ in range(2):
                if not _has_ended(earlier := self._processes.popleft()):
                    self._processes.append(earlier)
                elif _was_stopped(earlier):
                    self._has_stopped_process = True
        self._processes.append(process)

    def may_explain(self, error: BaseException) -> bool:
        """Return True if a signal from outside has ended one of the processes."""
        if self.delivery.timer.is_overdue or self.delivery.claim.is_lost:
            return False
        return call_guarded(lambda: _has_stop_code(error) or self._any_stopped(), lambda _: False)

    def _any_stopped(self) -> bool:
        ended = [process for process in self._processes.copy() if _has_ended(process)]
        for process in ended:  # the handler may have failed at a closed pipe, without waiting
            _wait_for(process)
        return self._has_stopped_process or any(map(_was_stopped, ended))


_current: ContextVar[Subprocesses | None] = ContextVar("mqlite_subprocesses", default=None)

_signaled_here: WeakValueDictionary[int, object] = WeakValueDictionary()
"""The subprocesses that this process has signaled itself, as `with Pool()` does after an error."""


def watch_delivery(delivery: Delivery, shutdown: Shutdown | None) -> None:
    """Record the processes that the current context starts, if it belongs to a worker."""
    _current.set(None if shutdown is None else Subprocesses(delivery, shutdown))


def watch_process(process: Process) -> None:
    if (subprocesses := _current.get()) is not None:
        _watch_own_signals()
        subprocesses.add(process)


def interrupt_if_stopped(error: BaseException) -> bool:
    """Mark the current delivery as interrupted if a shutdown explains its error; then return True.

    This may block for SIGNAL_DELAY, which does not count toward the timeout.
    """
    if (subprocesses := _current.get()) is None or not subprocesses.may_explain(error):
        return False
    with subprocesses.delivery.querying():
        if is_stopping := subprocesses.shutdown.wait(SIGNAL_DELAY):
            subprocesses.delivery.ending.interrupt()
    return is_stopping


async def ainterrupt_if_stopped(error: BaseException) -> None:
    """Call interrupt_if_stopped() without blocking the event loop."""
    if (subprocesses := _current.get()) is not None and subprocesses.may_explain(error):
        with suppress(asyncio.CancelledError):  # the delivery is ending anyway
            await asyncio.to_thread(interrupt_if_stopped, error)


def _has_stop_code(error: BaseException) -> bool:
    """Check the error too, because a thread of the handler may lack the delivery's context."""
    causes = (cause for member in members_of(error) for cause in chain_of(member))
    return any(isinstance(c, CalledProcessError) and c.returncode in STOP_CODES for c in causes)


def _was_stopped(process: Process) -> bool:
    with suppress(ValueError):  # multiprocessing's process is closed
        code = process.exitcode if isinstance(process, BaseProcess) else process.returncode
        return code in STOP_CODES and _signaled_here.get(process.pid or 0) is not process
    return False


def _has_ended(process: Any) -> bool:
    """Return True once the process has freed its memory, which precedes closing its pipes.

    poll() would report the end too late, and would take the exit code away from asyncio.
    """
    try:
        return psutil.Process(process.pid).memory_info().vms == 0
    except (psutil.NoSuchProcess, ValueError):
        return True
    except UNREADABLE:
        return False


def _wait_for(process: Process) -> None:
    with suppress(TimeoutExpired, ValueError, OSError):
        if isinstance(process, BaseProcess):
            process.join(EXIT_TIMEOUT)
        else:
            process.wait(EXIT_TIMEOUT)


@cache
def _watch_own_signals() -> None:
    sys.addaudithook(_record_own_signal)


def _record_own_signal(event: str, arguments: tuple[Any, ...]) -> None:
    if event in {"os.kill", "os.killpg"} and arguments[1]:
        process = started_processes.get(pid := arguments[0])
        if process is not None and not _has_ended(process):
            _signaled_here[pid] = process
