"""The state of one delivery of a message: `Delivery`, and then its parts.

ARCHITECTURE.md lists their owners. Any module may read a part, but changes it only through its
methods. The defaults are class attributes, because each claimed message creates all the parts.
"""

import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from datetime import datetime
from enum import Enum, auto
from functools import cached_property
from operator import attrgetter
from threading import RLock, get_ident
from types import CoroutineType
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol, Self

from ...exceptions import Interrupted
from ...timing import monotonic_ms
from ...types import WORKER_TOKEN, Completion, Outcome
from ...utils.error_text import OVERDUE
from ...utils.imports import is_importing
from ...utils.tracebacks import Place, traceback_of
from .logs import Recorder
from .progress import Progress, Values

if TYPE_CHECKING:
    from ...models import Message

SLOW_QUERY_MS = 100
"""The package's own queries count towards a timeout if they are quicker than this. Otherwise a
handler that only calls the package in a loop would never time out."""

WIND_DOWN_MS = 30_000
"""The time, plus the timeout, for code that runs after a handler, such as middleware."""

STILL_RUNNING = "the handler was still running when the worker stopped"

type OnCompleted = Callable[[Sequence[Message]], object]
"""A callback for committed completions. One call may cover several messages."""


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
    unwritten_progress: Values | None
    shutdown_reason: str | None = None
    position: list[dict[str, Any]] | None = None
    member_states: Sequence[str] = ()


class Delivery:
    """One delivery, from its claim until it is settled. It is `message.delivery`.

    It keeps the phase, and has the steps that involve more than one part.
    """

    phase = Phase.CLAIMED

    has_ended = False
    """True once the delivery has left its thread or the event loop."""

    own_queries = 0
    """The number of open querying() blocks."""

    is_withdrawn = False
    """True once a shutdown has kept the handler from being called."""

    members: Sequence[Message] = ()
    """The claimed messages of a list, if this is the delivery of its stand-in."""

    log: Recorder | None = None
    """The lines of the attempt, once it has logged one."""

    keeps_log = False
    """True if the log is stored even if the attempt does not fail."""

    _has_begun = False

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
    def is_interrupted(self) -> bool:
        """True if a shutdown has disturbed the code, so that neither result nor error counts."""
        return self.code.is_shutting_down and self.code.is_disturbed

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
        if self.timer.has_limit:
            self._report_deadline()

    def begin(self) -> bool:
        """Record that the handler itself is about to be called; return False if it must not be."""
        with self.guard:
            if self._may_begin is not None and not self._may_begin():
                self.is_withdrawn = True
            self._has_begun = not self.is_withdrawn
            return self._has_begun

    def begin_only_if(self, condition: Callable[[], bool]) -> None:
        self._may_begin = condition

    def withdraw(self) -> bool:
        """Keep the handler from being called; return False if it is too late for that."""
        with self.guard:
            self.is_withdrawn = not self._has_begun
            return self.is_withdrawn

    def finish(self) -> None:
        """Record the end of the handler. Unless it is overdue, later code gets a new deadline."""
        with self.guard:  # an interruption that is already on its way is raised here
            if self.phase is Phase.RUNNING:
                self.phase = Phase.FINISHED
                if self.timer.has_limit:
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

    def keep_log(self) -> None:
        self.keeps_log = True

    def start_log(self) -> Recorder:
        """Return the log. Two threads of the attempt may create it at once."""
        return self.log or vars(self).setdefault("log", Recorder(len(self.members) or 1))

    def restart_timeout(self) -> None:
        """Start the timeout over, even if it has expired, and withdraw a due interruption."""
        with self.guard:
            self.timer.restart(self.timer.timeout_ms)
            if self.phase is Phase.FINISHED:
                self.timer.wind_down()
            self.timer.record_stack(None)
            self.code.withdraw_interruption()
            self._report_deadline()

    def extend_timeout(self) -> None:
        """Start the timeout over, unless it has expired."""
        if self.timer.timeout_ms is not None:
            with self.guard:
                if self.phase is Phase.RUNNING and not self.timer.is_overdue:
                    self.timer.restart(self.timer.timeout_ms)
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
        """Tell the project's code whether it is losing its lease. If so, it may stop early."""
        if should_stop := self.claim.is_lost or self.code.is_shutting_down:
            self.code.mark_cut_short()
        return should_stop

    def announce_shutdown(self) -> None:
        """Record the end of the shutdown timeout, unless the attempt is failing already.

        Its own timeout no longer applies, because that would interrupt the cleanup.
        """
        with self.guard:
            if not (self.code.is_shutting_down or self.timer.is_overdue or self.claim.is_lost):
                self.code.mark_shutting_down()
                self.timer.cancel()
                self._report_deadline()

    def raise_if_interrupted(self) -> None:
        """Refuse the result of code that has returned after a shutdown disturbed it."""
        if self.is_interrupted:
            raise Interrupted(STILL_RUNNING)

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

    # Lists

    def stand_in_for(self, members: Sequence[Message]) -> None:
        self.members = members

    def follow(self, whole: Delivery) -> None:
        """Give a member of a list the facts that its settle reads from a delivery that has run."""
        self.has_ended, self.ending.on_completed = whole.has_ended, whole.ending.on_completed
        if whole.log is not None:
            self.log, self.keeps_log = whole.log, whole.keeps_log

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
            self.ending.shutdown_reason,
            self.progress.position,
            tuple(map(attrgetter("state"), self.members)),
        )

    def apply(self, summary: Summary) -> None:
        if summary.is_loss_logged:
            self.claim.lose(is_logged=True)
        self.ending.apply(summary)
        if summary.unwritten_progress is not None:
            self.progress.record(*summary.unwritten_progress)
        if summary.position is not None:
            self.progress.copy_position(summary.position)
        for member, state in zip(self.members, summary.member_states, strict=True):
            member.state = state


class MemberDelivery(Delivery):
    """The delivery of a list's member. Its code runs in another, so most parts are never made."""

    timer = cached_property(lambda self: Timer())
    code = cached_property(lambda self: RunningCode())
    guard = cached_property(lambda self: RLock())

    def __init__(self, token: str | None, claimed_at: datetime | None) -> None:
        self.claim, self.progress, self.ending = ClaimState(token, claimed_at), Progress(), Ending()


class ClaimState:
    """The part of a delivery that exists before its code starts. A child process gets a copy."""

    in_flight_limited = False
    """True if the message counts towards a limit on leases, so that a settle wakes workers."""

    is_successor = False
    """True if the statement that stored the message has also claimed it."""

    needs_own_process = False
    """True for the last attempt of a call whose list has crashed a process."""

    read_error: BaseException | None = None
    """The error that the project's `from_db()` or a receiver raised when a worker read the row."""

    queued_ms = 0
    """The time for which a prefetched message has waited for its slot."""

    is_lost = False
    """True once the worker knows that the outcome will be ignored. The code may still run."""

    is_loss_logged = False
    """True once the lost lease has been logged, so that the failed settle does not log it again."""

    def __init__(self, token: str | None, claimed_at: datetime | None) -> None:
        self.token, self.claimed_at = token, claimed_at

    @property
    def is_in_worker(self) -> bool:
        """True if a worker has claimed the message, and so renews its lease."""
        return self.token is not None and self.token.startswith(WORKER_TOKEN)

    def mark_limited(self) -> None:
        self.in_flight_limited = True

    def mark_successor(self) -> None:
        self.is_successor = True

    def isolate(self) -> None:
        self.needs_own_process = True

    def mark_unreadable(self, error: BaseException) -> None:
        self.read_error = error

    def record_wait(self, queued_ms: int) -> None:
        self.queued_ms = queued_ms

    def lose(self, *, is_logged: bool = False) -> None:
        """Record that the outcome will be ignored. Any thread may call this."""
        self.is_lost = True
        if is_logged:
            self.is_loss_logged = True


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


class Cancellable(Protocol):
    """The queries and subprocesses of the code; see `worker/surroundings/activity.py`."""

    @property
    def is_querying(self) -> bool: ...

    def add_process(self, pid: int) -> None: ...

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

    step: tuple[int, str | None] | None = None
    """For a workflow, the number of its restarts and the name of the step that is running."""

    interruption: type[BaseException] | None = None
    """The exception that is waiting to be raised in the handler's thread."""

    is_stop_requested = False
    """True once an exception that ends the code has been requested."""

    is_shutting_down = False
    """True once the code has outlasted its worker's shutdown timeout."""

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

    def enter_step(self, name: str | None, *, restarts: int) -> None:
        self.step = restarts, name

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

    def mark_shutting_down(self) -> None:
        self.is_shutting_down = True

    def mark_cut_short(self) -> None:
        """Record that the code has seen `should_stop`, or has lost a query or a subprocess."""
        self._is_cut_short = True

    def detach(self) -> None:
        """Forget the thread and the coroutine, so that no interruption can hit later work."""
        self.thread = self.coroutine = self.cancel = None


class Ending:
    """The part of a delivery that its handler writes, and that the settle reads."""

    postponed_ms: int | None = None
    """The delay of an uncounted retry, if this code could not start the delivery."""

    is_suspended = False
    """True if the delivery ended because it has to wait: neither a success nor a failure."""

    shutdown_reason: str | None = None
    """Set if the worker's shutdown has caused the handler's error, so that it does not count."""

    retry_cause: str | None = None
    """Set if another message retries the work, so that completing this one is no success. It is the
    name of the exception, or "" if there was none."""

    decision: Outcome | None = None
    """The outcome that a workflow has derived from the backoff function for the error that it
    raises. The function is not called again, because it might give another answer."""

    on_completed: OnCompleted | None = None
    """The call of the project's receivers. It runs in the process that ran the handler."""

    is_observed = False
    """True if `on_completed` has receivers, so that the attempt keeps its slot for them."""

    follow_up: OnCompleted | None = None
    """The package's own work after a completion. It runs in the process that settles."""

    commit_in_batch: Callable[[Message, Completion], bool] | None = None
    """Add a completion to the worker's next batch, wait, and return whether it was committed."""

    @property
    def is_caused_by_shutdown(self) -> bool:
        return self.shutdown_reason is not None

    def apply(self, summary: Summary) -> None:
        """Add the facts that the handler has written in a child."""
        if summary.is_suspended:
            self.suspend()
        if summary.shutdown_reason is not None:
            self.blame_shutdown(summary.shutdown_reason)
        if summary.postponed_ms is not None:
            self.postpone(summary.postponed_ms)
        if summary.retry_cause is not None:
            self.mark_retried(summary.retry_cause)

    def postpone(self, delay_ms: int) -> None:
        self.postponed_ms = delay_ms

    def suspend(self) -> None:
        self.is_suspended = True

    def blame_shutdown(self, reason: str = STILL_RUNNING) -> None:
        self.shutdown_reason = reason

    def mark_retried(self, cause: str) -> None:
        self.retry_cause = cause

    def keep_decision(self, outcome: Outcome | None) -> None:
        self.decision = outcome

    def signal_with(self, callback: OnCompleted | None, *, is_observed: bool = True) -> None:
        self.on_completed, self.is_observed = callback, is_observed and callback is not None

    def mark_observed(self) -> None:
        self.is_observed = True

    def follow_with(self, callback: OnCompleted | None) -> None:
        self.follow_up = callback

    def commit_with(self, commit: Callable[[Message, Completion], bool]) -> None:
        self.commit_in_batch = commit
