"""The place where the code of a delivery runs, and the means to interrupt it."""

import sys
from collections.abc import Callable
from threading import get_ident
from types import CoroutineType
from typing import Protocol

from ....utils.imports import is_importing


class Cancellable(Protocol):
    """The queries and subprocesses of the code; see `worker/surroundings/activity.py`."""

    @property
    def is_querying(self) -> bool: ...

    def cancel_query(self) -> None: ...

    def interrupt(self) -> None: ...

    def end_calls(self) -> None: ...

    def kill_processes(self) -> None: ...


class RunningCode:
    """The part of a delivery through which other threads reach its code.

    They hold the delivery's `guard` while they interrupt it.
    """

    thread: int | None = None
    """The id of the thread that runs the handler; None for a coroutine."""

    sync_thread: int | None = None
    """The id of the thread that runs the delivery's calls of sync_to_async()."""

    coroutine: CoroutineType[object, object, object] | None = None
    """The outermost coroutine of an async handler's task, while that runs."""

    cancel: Callable[[BaseException], None] | None = None
    """Cancel an async handler, with the error of its delivery. Any thread may call it."""

    activity: Cancellable | None = None

    interruption: type[BaseException] | None = None
    """The exception that is waiting to be raised in the handler's thread."""

    is_stop_requested = False
    """True once an exception that ends the code has been requested."""

    _is_cut_short = False

    @property
    def is_disturbed(self) -> bool:
        """True if the code may return with its work half done."""
        return self._is_cut_short or (self.is_stop_requested and self.interruption is None)

    @property
    def is_importing(self) -> bool:
        """True while the code imports a module, and so must not be disturbed."""
        frames = sys._current_frames()  # noqa: SLF001
        return any(is_importing(frames.get(id or 0)) for id in (self.thread, self.sync_thread))

    def use_this_thread(self) -> None:
        self.thread = get_ident()

    def use_sync_thread(self, ident: int | None) -> None:
        self.sync_thread = ident

    def use_coroutine(self, coroutine: object) -> None:
        self.coroutine = coroutine if isinstance(coroutine, CoroutineType) else None

    def cancel_with(self, cancel: Callable[[BaseException], None]) -> None:
        self.cancel = cancel

    def swap_activity(self, activity: Cancellable | None) -> Cancellable | None:
        """Replace the activity, and return the previous one."""
        previous, self.activity = self.activity, activity
        return previous

    def request_interruption(self, error: type[BaseException], *, is_final: bool) -> bool:
        """Make the exception due; return False if a final one has been requested before."""
        if self.is_stop_requested:
            return False
        self.interruption, self.is_stop_requested = error, is_final
        return True

    def take_interruption(self) -> type[BaseException] | None:
        """Return the due exception, which the caller must raise in the handler's thread."""
        error, self.interruption = self.interruption, None
        return error

    def withdraw_interruption(self) -> None:
        self.interruption, self.is_stop_requested = None, False

    def mark_cut_short(self) -> None:
        """Record that the code has seen its lease as lost, or has lost a query or a subprocess."""
        self._is_cut_short = True

    def detach(self) -> None:
        """Forget the thread and the coroutine, so that no interruption can hit later work."""
        self.thread = self.coroutine = self.cancel = None
