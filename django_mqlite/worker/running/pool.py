"""The interface between a worker's main loop and the threads or processes that run handlers.

A *slot* is the capacity to run one message. It is busy until the receivers of that message return.
"""

import math
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from queue import Empty, SimpleQueue
from threading import Event
from typing import NamedTuple

from ... import timing
from ...models import Message
from ...queue.delivery.settle import NotStarted, Settlement, WriteResult, send_dead_lettered
from ...queue.delivery.state import STILL_RUNNING
from ...queue.lists.settles import dead_letters_of
from .receivers import Caller, send_aside

REPORT_PATIENCE = 0.2
"""Seconds that the main loop waits for each report, so that few need connections at once."""


class Unfinished(NamedTuple):
    """A delivery whose process was ended on purpose, and the reason to record for it."""

    message: Message
    reason: str = STILL_RUNNING


def unstarted(message: Message) -> Settlement:
    """Return the settlement that gives a message back as if it had never been claimed.

    If it were released as interrupted, a Celery task would count as lost although it never started.
    """
    return Settlement(message, NotStarted())


PATIENCE_MS = 250
"""The time within which a prefetched message has to start. After that, it is given back."""

PAUSE_MS = 2_000
"""The pause in prefetching after messages were given back. While they waited here, other workers
could not claim them."""

QUICK_MS = 100
"""A worker prefetches only if its last handler has ended within this time."""


class Prefetch:
    """The messages that a worker with --prefetch has claimed beyond its free slots, in claim order.

    Only the main loop adds them; any thread takes one.
    """

    def __init__(self) -> None:
        self.messages: deque[Message] = deque()
        self._was_quick = False
        self._claimed_at = self._start_by = self._paused_until = -math.inf

    @property
    def is_worthwhile(self) -> bool:
        """True if a claim has just filled every slot, and the last handler was quick."""
        now = timing.monotonic_ms()
        return self._was_quick and self._paused_until <= now < self._claimed_at + PATIENCE_MS

    @property
    def seconds_left(self) -> float:
        """The time until the waiting messages are overdue."""
        return (self._start_by - timing.monotonic_ms()) / 1_000

    def record_end(self, message: Message, ended_ms: int) -> None:
        started_ms = timing.epoch_ms(message.claimed_at) + message.delivery.claim.queued_ms
        self._was_quick = ended_ms - started_ms < QUICK_MS

    def record_full_claim(self, prefetched: Sequence[Message], *, wanted: int) -> None:
        """Add the messages of a claim that has filled every slot, and has asked for more."""
        self._claimed_at = timing.monotonic_ms()
        self._start_by = self._claimed_at + PATIENCE_MS
        self.messages += prefetched
        # Nothing could be prefetched. Pause, because each attempt costs extra statements.
        if wanted and not prefetched:
            self._paused_until = self._start_by

    def take(self) -> Message | None:
        """Remove and return the next message, unless it is overdue."""
        if (now := timing.monotonic_ms()) >= self._start_by:
            return None
        try:
            message = self.messages.popleft()
        except IndexError:
            return None
        message.delivery.claim.record_wait(int(now - self._claimed_at))
        return message

    def expire(self) -> None:
        """Let none of the waiting messages start."""
        self._start_by = -math.inf

    def has(self, message: Message) -> bool:
        return any(waiting is message for waiting in self.messages.copy())

    def take_overdue(self) -> list[Message]:
        """Remove and return the messages that must not start any longer."""
        overdue: list[Message] = []
        if self.seconds_left <= 0:
            with suppress(IndexError):
                while True:
                    overdue.append(self.messages.popleft())
        if overdue:
            self._paused_until = timing.monotonic_ms() + PAUSE_MS
        return overdue


class Pool(ABC):
    """Run claimed messages, and collect their outcomes for the thread that settles them."""

    has_children = False
    """True if handlers run in child processes, so that their crashes do not end this process."""

    cleanup_timeout = 0.0
    """Seconds after the shutdown timeout for the cleanup of the handlers in this process."""

    save_timeout = 1.0
    """Further seconds for which the worker waits while `is_saving`."""

    has_stopped_code = False
    """True once a handler of this process has outlasted the shutdown timeout."""

    given_back = 0
    """The number of unstarted messages that take_finished() has returned, until it is reset."""

    may_have_enqueued = False
    """Set when receivers return, so that a burst looks for messages again."""

    def __init__(self, on_finished: Callable[[], None], call_aside: Caller) -> None:
        """Call `on_finished`, in any thread, when take_finished() has something to return.

        `call_aside` calls receivers outside the handlers' threads.
        """
        self.busy = Event()
        """Set when a message is started. The lease renewer waits for it while no handler runs."""
        self.prefetch = Prefetch()
        self.overruns: deque[Message] = deque()
        """The messages whose code has outlasted its timeout and the grace period, until taken."""
        self._on_finished, self._call_aside = on_finished, call_aside
        self._in_reports: set[int] = set()
        """The dead letters whose receivers run in a thread of their own."""
        # Keyed by id(): after a lost lease two deliveries of one message may run at once.
        self._running: dict[int, Message] = {}
        self._finished: deque[Settlement | Unfinished] = deque()
        self._is_gathering = False
        self._all_finished: SimpleQueue[None] = SimpleQueue()

    @property
    @abstractmethod
    def free(self) -> int:
        """The number of messages that could start now."""

    @property
    def running(self) -> list[Message]:
        """The messages in a slot, including finished ones until take_finished() returns them."""
        return list(self._running.copy().values())

    @property
    def awaited(self) -> list[Message]:
        """The messages in `running` for which the worker waits before it ends."""
        return self.running

    @property
    def by_process(self) -> list[list[Message]]:
        """The running messages of each process that accepts new ones."""
        return [self.running]

    @property
    def is_busy(self) -> bool:
        return bool(self._running) or self.has_receivers

    @property
    def may_run_code(self) -> bool:
        """True if handlers run, or an interrupted one may have left threads or subprocesses."""
        return self.is_busy or self.has_stopped_code

    @property
    def has_receivers(self) -> bool:
        """True until the receivers of all finished messages have returned."""
        return bool(self._in_reports)

    def in_receivers(self) -> list[Message]:
        """Return the finished messages that keep a slot for their receivers."""
        return []

    @property
    def is_retiring(self) -> bool:
        """True if this process has to end, because a handler is stuck or no file can be opened."""
        return False

    @property
    def is_spent(self) -> bool:
        """True if the pool will never accept another message."""
        return False

    @property
    def is_saving(self) -> bool:
        """True if a handler that has missed the shutdown timeout may still store its result."""
        return self.is_busy

    def start(self, message: Message) -> None:
        """Give the message a slot, and run its handler."""
        self._running[id(message)] = message
        self._start(message)
        if not self.busy.is_set():
            self.busy.set()

    def start_prefetched(self) -> None:
        """Fill the free slots. Usually, each slot passes to a prefetched message by itself."""
        while self.prefetch.messages and self.free and (message := self.prefetch.take()):
            self.start(message)

    @abstractmethod
    def _start(self, message: Message) -> None: ...

    @abstractmethod
    def end_lease(self, message: Message, *, discarded: bool) -> None:
        """Notify a running handler that its lease has ended. Any thread may call this."""

    @abstractmethod
    def stacks(self) -> dict[str, list[str]]:
        """Return the stacks of slow handlers, each with the fingerprints of their leases."""

    def reported_aside(self, settlement: Settlement, using: str) -> Settlement:
        """Return a copy whose receivers get a new thread, as its handler is blocked or dead."""
        return replace(settlement, on_written=partial(self._report_aside, using, settlement))

    def _report_aside(self, using: str, settlement: Settlement, result: WriteResult) -> None:
        if not (dead_letters := list(dead_letters_of(settlement, result))):
            return

        def send() -> None:
            for dead_letter in dead_letters:
                self._call_aside(partial(send_dead_lettered, using, *dead_letter))
            self.may_have_enqueued = True
            self._in_reports.remove(id(settlement))
            self._on_finished()

        self._in_reports.add(id(settlement))
        send_aside(using, send, REPORT_PATIENCE)

    def lend_slot(self, message: Message) -> None:  # noqa: B027 - a pool need not have receivers
        """Free the slot that a message keeps for its receivers, while its settle is postponed."""

    def send_stranded_signals(self) -> None:  # noqa: B027 - each child does this itself
        """Send the signals whose threads have all moved on to other messages."""

    def wait_for_all(self, seconds: float) -> int:
        """Wait until all running handlers have ended, at most this long; return how many have.

        `on_finished` is not called for those that end meanwhile.
        """
        self._all_finished = SimpleQueue()  # an Event takes several times as long
        self._is_gathering = True
        if not self._have_all_finished:
            with suppress(Empty):
                self._all_finished.get(timeout=seconds)
        self._is_gathering = False  # before the result is read, so that no handler is missed
        return len(self._finished)

    @property
    def _have_all_finished(self) -> bool:
        return len(self._finished) >= len(self._running)

    def take_finished(self) -> list[Settlement | Unfinished]:
        """Return the outcomes since the last call, and free the slots of the handlers that ended.

        If a settlement `is_awaited`, its handler is still running and waits for the commit. It
        keeps its slot, and a later call returns a second outcome when it ends.
        """
        outcomes = []
        while self._finished:
            outcomes.append(outcome := self._finished.popleft())
            if isinstance(outcome, Unfinished) or not outcome.is_awaited:
                del self._running[id(outcome.message)]
                self._free_slot(outcome.message)
            self.given_back += isinstance(outcome, Settlement) and outcome.undoes_claim
        return outcomes

    @abstractmethod
    def _free_slot(self, message: Message) -> None: ...

    def _pass_slot(self, ended: Settlement) -> Message | None:
        """Give the slot to the next prefetched message, and return that for the caller to run.

        If there is one, `ended` is queued without waking the main loop. The loop wakes when the
        last prefetched message starts, and settles all these outcomes in one transaction.
        """
        if ended.pauses:  # at once, or another slot could start a message that the pause holds
            self.prefetch.expire()
        if successor := self.prefetch.take():
            self._running[id(successor)] = successor  # first, so that the slot is never free
            self._finished.append(ended)
            if not self.prefetch.messages:
                self._on_finished()
        return successor

    def _report(self, outcome: Settlement | Unfinished) -> None:
        self._finished.append(outcome)
        if not self._is_gathering:
            self._on_finished()
        elif self._have_all_finished:
            self._all_finished.put(None)
