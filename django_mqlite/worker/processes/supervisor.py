"""The thread of the main process that starts, reads, kills and replaces the children.

It never waits for the database, a log handler or a child, because a stuck child may hold the very
lock that the main loop and the renewer are waiting for.
"""

import itertools
import math
import selectors
import socket
import time
from collections import deque
from contextlib import suppress
from threading import RLock, Thread
from typing import Any, Protocol

from ... import timing
from ...extensions.tasks import lost_run
from ...models import Message
from ...types import Death
from ...utils.backoff import doubled
from ...utils.process_identity import resident_memory
from ..brief_logger import logger
from ..options import WorkerOptions
from ..running.watcher import CANCEL_GRACE_MS
from ..shutdown import Shutdown
from . import protocol
from .child import Child
from .child_process import EXIT_TIMEOUT
from .fork_server import UNKNOWN_CODE, ForkServer
from .take_back import TakeBack

FIRST_START_DELAY = 1.0
MAX_START_DELAY = 30.0
"""Seconds until the next attempt after a child has failed to start; the delay doubles."""

MAX_FAILED_STARTS = 10
"""Number of consecutive failed starts after which the worker exits."""

KILL_AFTER = 3.0
"""Seconds after the shutdown timeout until children that have not exited are killed. It covers
the time that their handlers have to clean up and to save."""

START_PATIENCE = 2.0
"""Seconds that a worker's exit waits for a child that is still starting."""

SILENT_AFTER = 5.0
"""Seconds without a heartbeat after which a handler of the child must be holding the GIL."""

RETIRING_SILENT_AFTER = 300.0
"""The longer limit for a child that has reported an overrun or a stuck handler. A healthy handler
may be holding the GIL now, and killing the child would repeat its work."""

LONG_SILENT_AFTER = 30.0
"""The limit for a child in which code other than a discarded handler may be holding the GIL."""

DISCONNECTED = "its connection to the main process is broken"
"""The reason for a kill that counts as a crash, because a handler has caused it."""

STALL = 1.0
"""Seconds between two checks beyond which the supervisor itself must have been delayed."""

MAX_GROWTH = 4
"""The limit on all children, including the retiring ones, as a multiple of --processes."""

CHECK_INTERVAL, EXIT_CHECK_INTERVAL = 0.2, 0.005
"""Seconds between two checks of the children: usually, and while one is exiting."""


class Deliveries(Protocol):
    """The owner of the children's messages. The supervisor calls it while it holds `guard`."""

    @property
    def waiting_poison_candidates(self) -> int:
        """The number of messages that wait for a child of their own, after two crashes."""

    def on_report(self, child: Child, report: Any) -> None: ...

    def on_signals_sent(self, child: Child, token: protocol.Token) -> None: ...

    def take_back(self, child: Child, message: Message) -> None: ...

    def on_exit(self, child: Child, end: str) -> None: ...

    def on_change(self) -> None:
        """React to a child that has become ready, or has retired or exited."""


class Supervisor:
    """Keep `options.children` children running, until a shutdown request or close()."""

    def __init__(
        self,
        options: WorkerOptions,
        shutdown: Shutdown,
        deliveries: Deliveries,
        forks: ForkServer | None,
    ) -> None:
        self.children: list[Child] = []
        self.guard = RLock()
        self.has_crashes = False
        self.deaths: deque[Death] = deque()
        self._memory: dict[Child, int] = {}
        self._options, self._shutdown = options, shutdown
        self._deliveries, self._forks = deliveries, forks
        self._indexes = set(range(options.children))
        self._spent_indexes: set[int] = set()
        """The indexes whose next child is a routine replacement, which may follow every task."""
        self._failures, self._start_at, self._check_at = 0, 0.0, 0.0
        self._checked_at = time.monotonic()
        self._is_closing = False
        self._stop: protocol.Stop | None = None
        self._disconnected: set[Child] = set()
        self._take_back = TakeBack()
        self._selector = selectors.DefaultSelector()
        self._wakeup, self._waker = socket.socketpair()
        self._waker.setblocking(False)
        self._selector.register(self._wakeup, selectors.EVENT_READ)
        self._thread = Thread(target=self._run, name="mqlite-supervisor", daemon=True)

    @property
    def is_ending(self) -> bool:
        """True if no further child will start."""
        return self._shutdown.requested or self._is_closing or not self._indexes

    @property
    def memory(self) -> int:
        """The resident bytes of the largest child. Any thread may read this."""
        return max(self._memory.copy().values(), default=0)

    def start(self) -> None:
        self._shutdown.on_request(self.wake)
        self._shutdown.on_exit_now(self._prepare_exit)
        self._thread.start()

    def wake(self) -> None:
        """Check the children now. Any thread may call this."""
        with suppress(OSError):  # closed, or already full of requests
            self._waker.send(b"!")

    def retire(self, child: Child) -> None:
        """Let the child exit after its running handlers, and start a replacement.

        With --burst, a child with threads is replaced only if a handler is stuck in it. If it has
        reached --max-messages or --max-memory, its share of the burst is over.
        """
        is_final = self._options.burst and not (self._options.in_main_thread or child.is_stuck)
        if is_final and not child.is_retiring:
            self._indexes.discard(child.index)
        child.retire()
        self.wake()

    def close(self) -> None:
        """Let the children exit, kill those that still run handlers, and wait for all."""
        with self.guard:
            self._is_closing = True
        self.wake()
        self._thread.join()
        for resource in (self._selector, self._wakeup, self._waker):
            resource.close()

    def _run(self) -> None:
        try:
            while self.children or not self._is_closing:
                self._read(self._check_at - time.monotonic())
                if time.monotonic() >= self._check_at:
                    self._check_at = time.monotonic() + self.poll()
        except BaseException:
            logger.exception("the supervisor has failed; the worker is exiting")
            self._shutdown.exit_now(1)

    def _read(self, seconds: float) -> None:
        for key, events in self._selector.select(seconds):
            if (child := key.data) is None:
                self._wakeup.recv(4096)
                self._check_at = 0.0
                continue
            if events & selectors.EVENT_WRITE:
                child.channel.flush()
                self._select_writes(child)
            if events & selectors.EVENT_READ:
                self._receive(child)

    def _select_writes(self, child: Child) -> None:
        writes = selectors.EVENT_WRITE if child.channel.has_unsent else 0
        self._selector.modify(child.channel, selectors.EVENT_READ | writes, child)

    def _receive(self, child: Child) -> bool:
        """Handle the reports that have arrived; return whether there may be more."""
        try:
            reports = child.channel.receive()
        except BlockingIOError:
            return False
        except EOFError:
            self._disconnect(child)
            return False
        child.heard_at = time.monotonic()
        with self.guard:
            for report in reports:
                self._handle(child, report)
        return True

    def _handle(self, child: Child, report: Any) -> None:
        match report:
            case protocol.Started(token):
                self._record_start(child, token)
            case protocol.Heartbeat(stacks):
                child.stacks = stacks
            case protocol.Ready():
                child.is_ready, child.ready_at = True, time.monotonic()
                self._measure(child)
                self._count_start()
                self._deliveries.on_change()
            case protocol.Retiring(is_stuck):
                self._on_retiring(child, is_stuck=is_stuck)
            case protocol.PastGrace():
                child.has_interrupted = True
                self._replace_if_interrupted(child)
            case protocol.Leaving(positions):
                child.copy_positions(positions)
                child.is_leaving = True
                child.kill_at = min(child.kill_at, time.monotonic() + EXIT_TIMEOUT + KILL_AFTER)
            case protocol.SignalsSent(token):
                self._deliveries.on_signals_sent(child, token)
            case _:
                self._deliveries.on_report(child, report)

    def _replace_if_interrupted(self, child: Child) -> None:
        """Retire the child once few others are retiring. Until then, it can probably still work.

        A retiring child stays for its long tasks. If such children used up MAX_GROWTH, a stuck one
        could not be replaced, and no task would start.
        """
        is_due = child.has_interrupted and not child.is_retiring
        if is_due and sum(other.is_retiring for other in self.children) < self._options.children:
            text = "replacing worker process %s, because it had to interrupt a task"
            logger.info(text, child.process.pid)
            child.retire()
            self.wake()
            self._deliveries.on_change()

    def _on_retiring(self, child: Child, *, is_stuck: bool) -> None:
        child.is_stuck |= is_stuck
        if is_stuck:  # a replacement that has already started gets all slots too
            for other in self.children:
                other.predecessors = [m for m in other.predecessors if m is not child.messages]
        self.retire(child)
        self._deliveries.on_change()

    def _record_start(self, child: Child, token: protocol.Token) -> None:
        del child.unstarted[token]
        if child.is_spent:
            if not child.is_extra:
                self._spent_indexes.add(child.index)
            self.retire(child)

    def _disconnect(self, child: Child) -> None:
        """Await the exit of a child whose channel is closed. A handler may have closed it."""
        if child not in self._disconnected:
            self._selector.unregister(child.channel)
            self._disconnected.add(child)
            child.is_retiring, self._check_at = True, 0.0
            child.kill_at = min(child.kill_at, time.monotonic() + KILL_AFTER)

    def poll(self) -> float:
        """Remove, stop, kill and start children; return the seconds until the next call."""
        for child in self.children.copy():
            code = child.process.exitcode
            child.read_forks()
            if code is not None:
                self._remove(child, code)
            elif child.messages:
                self._measure(child)
        with self.guard:
            self._stop_children()
            self._judge_children()
        self._start_children()
        for child in set(self.children) - self._disconnected:
            self._select_writes(child)
        if self._disconnected:
            return EXIT_CHECK_INTERVAL
        until_start = self._start_at - time.monotonic()
        return min(CHECK_INTERVAL, until_start if until_start > 0 else math.inf)

    def _judge_children(self) -> None:
        """Take back late messages and kill children, judging by all their reports up to now."""
        now = time.monotonic()
        gap, self._checked_at = now - self._checked_at, now
        for child in self.children:
            self._replace_if_interrupted(child)
            if gap > STALL:  # the children may have been frozen too, or have waited for an order
                child.heard_at, child.kill_at = min(now, child.heard_at + gap), child.kill_at + gap
            if self._reason_to_kill(child, now) or child.late_messages(now):
                self._receive_all(child)
                if child not in self._disconnected:
                    self._take_back_late(child, now)
                if reason := self._reason_to_kill(child, now):
                    child.kill(reason)

    def _take_back_late(self, child: Child, now: float) -> None:
        late, silence = child.late_messages(now), now - child.heard_at
        if not self._shutdown.requested and silence < LONG_SILENT_AFTER:
            is_silent = silence >= SILENT_AFTER
            late = self._take_back.choose(late, child, self.children, is_silent=is_silent)
        for message in late:
            self._deliveries.take_back(child, message)

    def _receive_all(self, child: Child) -> None:
        while child not in self._disconnected and self._receive(child):
            pass

    def _measure(self, child: Child) -> None:
        if memory := resident_memory(child.process.pid or 0):
            self._memory[child] = memory

    def _death_of(self, child: Child, code: int) -> Death:
        started = (m for m in child.unfinished if m.claimed_token not in child.unstarted)
        return Death(
            worker=self._options.name,
            at=timing.now_ms(),
            runs=tuple(map(lost_run, started)),
            child_pid=child.process.pid or 0,
            memory=self._memory.get(child, 0),
            exit_code=None if code == UNKNOWN_CODE else code,
        )

    def _remove(self, child: Child, code: int) -> None:
        self._receive_all(child)
        self._disconnect(child)
        self._disconnected.remove(child)
        code = 0 if child.is_leaving and code == UNKNOWN_CODE else code
        is_dismissed = bool(child.killed) and not child.is_ready
        is_expected = child.is_leaving or is_dismissed or self._shutdown.requested
        has_failed = not is_dismissed and (code != 0 or not is_expected)
        log = logger.error if has_failed and not self._shutdown.requested else logger.info
        if child.is_spent and not (has_failed or child.is_extra):
            log = logger.debug
        end = "exited" if code == UNKNOWN_CODE else f"exited with code {code}"
        log("worker process %s %s", child.process.pid, end)
        if has_failed:
            child.kill_orphans()
        with self.guard:
            self.children.remove(child)
            self.has_crashes |= has_failed and not self._shutdown.requested
            if not (child.is_ready or is_expected):
                self._count_failed_start(child.index)
            is_crash = has_failed or child.unfinished
            if is_crash and child.is_ready and not (child.killed or child.is_leaving):
                self.deaths.append(self._death_of(child, code))
            self._memory.pop(child, None)
            self._deliveries.on_exit(child, end)
            self._deliveries.on_change()
        child.close()

    def _count_start(self) -> None:
        if all(child.is_ready for child in self.children) and not self._missing_indexes():
            self._failures = 0

    def _count_failed_start(self, index: int) -> None:
        if self._options.burst:
            self._indexes.discard(index)
            self.has_crashes = True
        delay = doubled(self._failures, first=FIRST_START_DELAY, longest=MAX_START_DELAY)
        self._failures, self._start_at = self._failures + 1, time.monotonic() + delay

    def _stop_children(self) -> None:
        is_requested = self._shutdown.requested
        stop = protocol.Stop(self._shutdown.requested_at, self._shutdown.deadline)
        if is_requested and stop != self._stop:
            self._stop = stop
            for child in self.children:
                child.channel.send(stop)
                child.retire()
            self._deliveries.on_change()
        if self._is_closing:
            for child in self.children:
                child.retire()
                patience = EXIT_TIMEOUT + KILL_AFTER if child.is_ready else START_PATIENCE
                seconds = 0 if child.unfinished else patience
                child.kill_at = min(child.kill_at, time.monotonic() + seconds)
        elif (
            self._shutdown.seconds_left(self._options.shutdown_timeout) < -KILL_AFTER - EXIT_TIMEOUT
        ):
            logger.error("the worker's loop is blocked, perhaps by a receiver; it is exiting")
            self._shutdown.exit_now(1)

    def _reason_to_kill(self, child: Child, now: float) -> str:
        unfinished = child.unfinished
        is_late = self._shutdown.seconds_left(self._options.shutdown_timeout) <= -KILL_AFTER
        if now >= child.kill_at or (unfinished and is_late):
            is_broken = child in self._disconnected and not child.is_leaving
            return DISCONNECTED if is_broken else "it did not exit in time"
        silence = now - child.heard_at
        if silence < SILENT_AFTER or child.is_leaving or not child.is_ready:
            return ""
        patience = child.lease_seconds if unfinished or child.receivers else 0
        is_hung = silence >= LONG_SILENT_AFTER and not unfinished
        if silence >= patience and (is_hung or child.is_stopped):
            return "it does not respond"
        if (child.is_stuck or child.overruns) and silence < RETIRING_SILENT_AFTER:
            return ""
        stuck_before = timing.monotonic_ms() - CANCEL_GRACE_MS
        if any((m.delivery.deadline or math.inf) < stuck_before for m in unfinished):
            return "one of its attempts exceeded its timeout"
        before = now - CANCEL_GRACE_MS / 1_000
        discards = [child.discarded.get(m.claimed_token, now) < before for m in unfinished]
        is_discarded = any(discards) and (all(discards) or silence >= LONG_SILENT_AFTER)
        return "its work was discarded" if is_discarded else ""

    def _missing_indexes(self) -> list[int]:
        if self._shutdown.requested or self._is_closing:
            return []
        taken = {child.index for child in self.children if child.occupies_index}
        spare = sum(child.is_extra and not child.is_retiring for child in self.children)
        extras = (index for index in itertools.count(self._options.children) if index not in taken)
        wanted = max(0, self._deliveries.waiting_poison_candidates - spare)
        indexes = [*itertools.islice(extras, wanted), *sorted(self._indexes - taken)]
        return indexes[: max(0, self._options.children * MAX_GROWTH - len(self.children))]

    def _start_children(self) -> None:
        with self.guard:
            if self._failures >= MAX_FAILED_STARTS and not any(c.messages for c in self.children):
                self._shutdown.request(failed=True)
            indexes = self._missing_indexes() if time.monotonic() >= self._start_at else []
        for index in indexes:
            self._start_child(index)

    def _start_child(self, index: int) -> None:
        if self._forks is not None and not self._forks.is_alive:
            logger.error("the process that forks the worker processes has died")
            self._forks = None
            if self._options.embedded:  # a spawned child would lack what the program has set up
                self._shutdown.request(failed=True)
        if self._shutdown.requested:
            return
        is_routine = index in self._spent_indexes
        self._spent_indexes.discard(index)
        try:
            child = Child(self._options, index, self._forks, is_routine=is_routine)
        except OSError as error:
            logger.error("a worker process could not be started: %s", error)
            with self.guard:
                self._count_failed_start(index)
                self._deliveries.on_change()
            return
        with self.guard:
            earlier = (c for c in self.children if c.index == index and not c.is_stuck)
            child.predecessors = [] if child.is_extra else [c.messages for c in earlier]
            self.children.append(child)
        self._selector.register(child.channel, selectors.EVENT_READ, child)

    def _prepare_exit(self) -> None:
        """Kill the children before an immediate exit, which leaves their leases as they are."""
        # Never released, so that the supervisor's thread does not record these kills as failures.
        self.guard.acquire(timeout=1)
        for child in self.children.copy():
            child.kill("its worker exits")
