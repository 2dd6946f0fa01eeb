"""Recognize a failure that the signal for a shutdown has caused, by ending a subprocess.

Heroku and systemd send TERM to every process, and a terminal does so with Ctrl-C. A failed delivery
counts as interrupted if such a signal has ended one of its subprocesses, and the worker stops too.
"""

import asyncio
import math
import signal
import time
from contextlib import suppress
from contextvars import ContextVar
from dataclasses import dataclass, field
from multiprocessing.process import BaseProcess
from subprocess import CalledProcessError, Popen, TimeoutExpired
from typing import Any

import psutil

from ..queue.delivery.state import Delivery
from ..utils.error_text import chain_of, members_of
from ..utils.foreign_code import call_guarded
from .shutdown import Shutdown
from .subprocesses import UNREADABLE

Process = Popen[Any] | BaseProcess

STOP_CODES = (-signal.SIGTERM, -signal.SIGINT, 128 + signal.SIGTERM, 128 + signal.SIGINT)
"""The exit codes after TERM or INT, as Python and a shell report them."""

SIGNAL_DELAY = 2.0
"""Seconds by which the worker's signal may follow that of a subprocess."""

EXIT_TIMEOUT = 1.0
"""Seconds to wait for the exit code of a process that has begun to exit."""

MAX_PROCESSES = 10
"""The number of a delivery's latest processes that are kept, with any pipes that are still open."""

REASON = "the signal that stopped the worker also ended a subprocess"


@dataclass(slots=True)
class Subprocesses:
    """The latest processes of one delivery."""

    delivery: Delivery
    shutdown: Shutdown
    stopped_at: float = -math.inf
    """The monotonic time at which a stop code was last read."""
    _latest: list[tuple[int, Process]] = field(default_factory=list)

    def add(self, process: Process) -> None:
        """Keep the process. Read the known codes now, so that they excuse no later failure."""
        running = []
        for pid, earlier in self._latest:
            if (code := getattr(earlier, "returncode", None)) is None:
                running.append((pid, earlier))
            else:
                self._record(earlier, code)
        self._latest = [*running, (process.pid or 0, process)][-MAX_PROCESSES:]

    def may_explain(self, error: BaseException) -> bool:
        if self.delivery.timer.is_overdue or self.delivery.claim.is_lost:
            return False
        # The processes of a thread without the delivery's context show only in the error.
        if call_guarded(lambda: _has_stop_code(error), lambda _: False):
            self.stopped_at = time.monotonic()
        return self.stopped_at > -math.inf or any(_has_ended(pid) for pid, _ in self._latest)

    def collect(self) -> None:
        """Wait for the remaining codes, because the handler may have failed at a closed pipe."""
        latest, self._latest = self._latest, []
        for pid, process in latest:
            if not _has_ended(pid):
                self._latest.append((pid, process))
                continue
            with suppress(TimeoutExpired, ValueError, OSError):  # ValueError: it has been closed
                self._record(process, _exit_code(process))

    def _record(self, process: Process, code: int | None) -> None:
        if code in _stop_codes(getattr(process, "args", "")):
            self.stopped_at = time.monotonic()


current_subprocesses: ContextVar[Subprocesses | None]
current_subprocesses = ContextVar("mqlite_subprocesses", default=None)
"""The processes that the current context has started, if it belongs to a worker's delivery."""


def watch_process(process: Process) -> None:
    if (subprocesses := current_subprocesses.get()) is not None:
        subprocesses.add(process)


def interrupt_if_stopped(error: BaseException) -> bool:
    """Mark the current delivery as interrupted if a shutdown explains its error; then return True.

    This may block for SIGNAL_DELAY, which does not count toward the timeout.
    """
    if (subprocesses := current_subprocesses.get()) is None or not subprocesses.may_explain(error):
        return False
    with subprocesses.delivery.querying():
        subprocesses.collect()
        shutdown, latest = subprocesses.shutdown, subprocesses.stopped_at + SIGNAL_DELAY
        shutdown.wait(max(0, latest - time.monotonic()))
        if is_caused_by_shutdown := shutdown.requested_at <= latest:
            subprocesses.delivery.ending.blame_shutdown(REASON)
    return is_caused_by_shutdown


async def ainterrupt_if_stopped(error: BaseException) -> None:
    """Call interrupt_if_stopped() without blocking the event loop."""
    if (subprocesses := current_subprocesses.get()) is not None and subprocesses.may_explain(error):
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


def _exit_code(process: Process) -> int | None:
    if isinstance(process, BaseProcess):
        process.join(EXIT_TIMEOUT)
        return process.exitcode
    return process.wait(EXIT_TIMEOUT)
