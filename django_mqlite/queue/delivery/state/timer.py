"""The time limits of a delivery, and the time that its code has used."""

from collections.abc import Callable, Sequence
from typing import NamedTuple

from ....timing import monotonic_ms
from ....utils.error_text import OVERDUE
from ....utils.tracebacks import Place, traceback_of

SLOW_QUERY_MS = 100
"""The package's own queries count towards a timeout if they are quicker than this. Otherwise a
handler that only calls the package in a loop would never time out."""

WIND_DOWN_MS = 30_000
"""The time, plus the timeout, for code that runs after a handler, such as middleware."""


class SoftLimit(NamedTuple):
    """A time before the timeout, and the exception that the code receives then."""

    after_ms: int
    error: type[BaseException]


class Timer:
    """A stopwatch with a deadline. Its `Delivery` starts and stops it; any thread may read it."""

    clock: Callable[[], int] = staticmethod(monotonic_ms)

    timeout_ms: int | None = None

    soft_limit: SoftLimit | None = None

    raises_at_timeout = False
    """True if the timeout raises an exception in any thread, not only in the main thread."""

    has_limit = False
    """True once the timer has started with a timeout or a soft limit."""

    stack: Sequence[Place] | None = None
    """The stack of the code at the deadline, once the watcher has noticed the timeout."""

    _started_at = 0
    """The time on `clock` of the last start, plus the waits since then that are not timed."""

    _deadline = 0
    """The time on `clock` after which the delivery is overdue, if it has a `timeout_ms`."""

    _stopped_at: int | None = 0
    """The time on `clock` at which the timer was stopped; None while it runs."""

    @property
    def elapsed_ms(self) -> int:
        """The time that the project's code has used. Only the process that runs it knows this."""
        return self._now() - self._started_at

    @property
    def is_overdue(self) -> bool:
        return self.timeout_ms is not None and self._now() > self._deadline

    @property
    def deadline(self) -> int | None:
        """The time on `clock` at which the timeout expires; None while it does not apply."""
        return None if self._stopped_at is not None or self.timeout_ms is None else self._deadline

    def _now(self) -> int:
        stopped_at = self._stopped_at
        return self.clock() if stopped_at is None else stopped_at

    def error(self) -> TimeoutError:
        """Return the error with which the delivery fails if it is overdue."""
        seconds = (self.timeout_ms or 0) / 1_000
        error = TimeoutError(f"the attempt ran longer than its timeout, {seconds:g} s")
        setattr(error, OVERDUE, True)
        return self.at_deadline(error)

    def at_deadline[E: BaseException](self, error: E) -> E:
        """Return the error with a traceback that shows where the code was at the deadline."""
        return error.with_traceback(traceback_of(self.stack or ()))

    def record_stack(self, stack: Sequence[Place] | None) -> None:
        self.stack = stack

    def use_clock(self, clock: Callable[[], int]) -> None:
        self.clock = clock

    def raise_at_limits(self, soft_limit: SoftLimit | None) -> None:
        """Have the limits raise an exception in the code, whichever thread runs it."""
        self.soft_limit, self.raises_at_timeout = soft_limit, True

    def start(self, timeout_ms: int | None) -> None:
        """Start the timeout, or restart it unless it has expired."""
        if not self.is_overdue:
            self.restart(timeout_ms)
        if timeout_ms is not None or self.soft_limit is not None:
            self.has_limit = True
        self._stopped_at = None

    def restart(self, timeout_ms: int | None) -> None:
        """Start over, even if the timeout has expired."""
        self._started_at = self.clock()
        self._deadline = self._started_at + (timeout_ms or 0)
        # Last, or another thread could see the old deadline expire.
        self.timeout_ms, self._stopped_at = timeout_ms, None

    def wind_down(self) -> None:
        """Give the code after the handler a deadline of its own, unless the handler is overdue."""
        if (timeout_ms := self.timeout_ms) is not None and not self.is_overdue:
            self._deadline, self._stopped_at = self.clock() + timeout_ms + WIND_DOWN_MS, None

    def pause(self) -> int | None:
        """Stop the timer; return the time for resume(), or None if it was not running."""
        if self._stopped_at is not None:
            return None
        self._stopped_at = paused_at = self.clock()
        return paused_at

    def resume(self, paused_at: int) -> None:
        if (waited_ms := self.clock() - paused_at) >= SLOW_QUERY_MS:
            self._postpone(waited_ms)
        self._stopped_at = None

    def exclude_wait(self, seconds: float) -> None:
        """Leave out a wait that has just ended, unless the timer is stopped or has expired."""
        if self._stopped_at is None and not self.is_overdue:
            self._postpone(round(seconds * 1_000))

    def _postpone(self, waited_ms: int) -> None:
        self._started_at += waited_ms
        self._deadline += waited_ms

    def copy_deadline(self, deadline: int | None, timeout_ms: int | None) -> None:
        """Follow the timer of the child process that runs the handler."""
        self.timeout_ms = None
        if deadline is not None:
            self._deadline, self._stopped_at = deadline, None
            self.timeout_ms = timeout_ms

    def cancel(self) -> None:
        """Remove the timeout, even if it has expired."""
        self.timeout_ms = None
