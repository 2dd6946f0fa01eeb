"""The state of one delivery of a message, in parts that ARCHITECTURE.md lists with their owners.

Any module may read a part, but changes it only through its methods. The defaults are class
attributes, because each claimed message creates all the parts.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from datetime import datetime
from enum import Enum, auto
from threading import RLock, get_ident
from typing import Any, NamedTuple, Self

from ..progress import Progress
from .claim import ClaimState
from .code import RunningCode
from .ending import Ending
from .timer import Timer


class Phase(Enum):
    CLAIMED = auto()
    RUNNING = auto()
    """The project's code is running."""
    FINISHED = auto()
    """The project's code has returned or raised."""
    SETTLED = auto()
    """The package has committed the outcome in the handler's thread, so nothing can undo it."""


class Summary(NamedTuple):
    """The facts of a delivery in a child that its settle and the worker's counts depend on."""

    is_loss_logged: bool
    is_suspended: bool
    postponed_ms: int | None
    retry_cause: str | None
    unwritten_progress: tuple[float, str] | None
    is_caused_by_shutdown: bool = False


class Delivery:
    """One delivery, from its claim until it is settled. It is `message.delivery`.

    It keeps the phase, and has the steps that involve more than one part.
    """

    phase = Phase.CLAIMED

    has_ended = False
    """True once the delivery has left its thread or the event loop."""

    own_queries = 0
    """The number of open querying() blocks."""

    _has_begun = _is_withdrawn = False

    _may_begin: Callable[[], bool] | None = None

    _on_deadline: Callable[[Delivery], object] | None = None

    def __init__(self, token: str | None = None, claimed_at: datetime | None = None) -> None:
        self.claim = ClaimState(token, claimed_at)
        self.timer = Timer()
        self.code = RunningCode()
        self.progress = Progress()
        self.ending = Ending()
        self.guard = RLock()
        """The lock for interrupting the handler. The handler's thread takes it when the handler
        ends, so that a late interruption cannot hit the worker's own code."""

    def __reduce__(self) -> tuple[Any, ...]:
        """Keep only the lease in a copy, for example one for a subprocess."""
        return Delivery, (self.claim.token, self.claim.claimed_at)

    @property
    def token(self) -> str | None:
        """The lock token; None for a message that was only read."""
        return self.claim.token

    @property
    def is_settled(self) -> bool:
        return self.phase is Phase.SETTLED

    @property
    def is_interruptible(self) -> bool:
        """True while the project's code runs, rather than the package's."""
        return self.phase is Phase.RUNNING and not self.own_queries

    @property
    def deadline(self) -> int | None:
        return self.timer.deadline

    # The steps, in their order

    def watch_deadline(self, callback: Callable[[Delivery], object]) -> None:
        """Call back whenever the deadline may have changed, once the delivery has a time limit."""
        self._on_deadline = callback

    def start(self, timeout_ms: int | None) -> None:
        """Record the start of the project's code. A timeout that has expired stays so."""
        self.phase = Phase.RUNNING
        self.timer.start(timeout_ms)
        self._report_deadline()

    def begin(self) -> bool:
        """Record that the handler itself is about to be called; return False if it must not be."""
        with self.guard:
            is_allowed = self._may_begin is None or self._may_begin()
            self._has_begun = is_allowed and not self._is_withdrawn
            return self._has_begun

    def begin_only_if(self, condition: Callable[[], bool]) -> None:
        self._may_begin = condition

    def withdraw(self) -> bool:
        """Keep the handler from being called; return False if it is too late for that."""
        with self.guard:
            self._is_withdrawn = not self._has_begun
            return self._is_withdrawn

    def finish(self) -> None:
        """Record the end of the handler. Unless it is overdue, later code gets a new deadline."""
        with self.guard:  # an interruption that is already on its way is raised here
            if self.phase is Phase.RUNNING:
                self.phase = Phase.FINISHED
                self.timer.wind_down()
                self._report_deadline()

    def mark_settled(self, *, suspended: bool = False) -> None:
        """Record that the outcome is committed, so that the timeout no longer applies."""
        with self.guard:
            self.phase = Phase.SETTLED
            if suspended:
                self.ending.suspend()
            self.timer.cancel()
            self.timer.pause()
            self._report_deadline()

    def end(self, *, keeps_deadline: bool = False) -> None:
        """Record that nothing of the delivery runs any longer.

        With `keeps_deadline`, it can still be found overdue, as after the death of its child.
        """
        with self.guard:
            self.has_ended = True
            if not keeps_deadline:
                self.timer.cancel()
            self.code.detach()

    # While the project's code runs

    def restart_timeout(self) -> None:
        """Start the timeout over, even if it has expired, and withdraw a due interruption."""
        with self.guard:
            self.timer.restart(self.timer.timeout_ms)
            if self.phase is Phase.FINISHED:
                self.timer.wind_down()
            self.timer.record_stack(None)
            self.code.withdraw_interruption()
            self._report_deadline()

    @contextmanager
    def querying(self) -> Iterator[None]:
        """Run queries of the package: they are not interrupted, and their waits are not timed."""
        with self.guard:
            self.own_queries += 1
            if (paused_at := self.timer.pause()) is not None:
                self._report_deadline()
        try:
            yield
        finally:
            with self.guard:
                self.own_queries -= 1
                if paused_at is not None:
                    self.timer.resume(paused_at)
                    self._report_deadline()

    def exclude_wait(self, seconds: float) -> None:
        """Move the deadline by the time that the handler has waited for another writer."""
        self.timer.exclude_wait(seconds)
        self._report_deadline()

    def reveal_loss(self) -> bool:
        """Tell the project's code whether the lease is lost. If so, it may stop early."""
        if is_lost := self.claim.is_lost:
            self.code.mark_cut_short()
        return is_lost

    def raise_interruption(self) -> None:
        """Raise the exception that is due in the calling thread, if there is one."""
        with self.guard:
            is_here = self.is_interruptible and self.code.thread == get_ident()
            is_due = is_here and self.code.interruption and not self.code.is_importing
            if is_due and (error := self.code.take_interruption()):
                raise error

    def _report_deadline(self) -> None:
        if self.timer.has_limit and self._on_deadline is not None:
            self._on_deadline(self)

    # Between processes: a child gets the ClaimState, and returns a Summary

    @classmethod
    def of(cls, claim: ClaimState) -> Self:
        delivery = cls()
        delivery.claim = claim
        return delivery

    def summary(self) -> Summary:
        return Summary(
            self.claim.is_loss_logged,
            self.ending.is_suspended,
            self.ending.postponed_ms,
            self.ending.retry_cause,
            self.progress.unwritten,
            self.ending.is_caused_by_shutdown,
        )

    def apply(self, summary: Summary) -> None:
        if summary.is_loss_logged:
            self.claim.lose(is_logged=True)
        if summary.is_suspended:
            self.ending.suspend()
        if summary.is_caused_by_shutdown:
            self.ending.blame_shutdown()
        if summary.postponed_ms is not None:
            self.ending.postpone(summary.postponed_ms)
        if summary.retry_cause is not None:
            self.ending.mark_retried(summary.retry_cause)
        if summary.unwritten_progress is not None:
            self.progress.record(*summary.unwritten_progress)
