"""The main loop of a worker: settles finished deliveries and claims messages for free threads."""

import math
import time
from collections.abc import Callable, Sequence

from django.db import Error, connections

from ...delivery import Delivery
from ...doorbell.wakeup import Wakeup
from ...exceptions import QueueNotFound
from ...extensions import optional_apps
from ...libsql import is_libsql
from ...models import Message
from ...utils.foreign_code import get_logger
from ...verbs.delivery.claim import Shares
from ...verbs.delivery.claim_rows import most_per_statement
from ...verbs.delivery.turns import recall
from ..child_status import ChildStatus
from ..database_errors import DatabaseErrors
from ..delivery.handler_connections import has_open_transaction
from ..delivery.pool import Pool
from ..delivery.result import DeliveryResult
from ..options import WorkerOptions
from ..shutdown import Shutdown
from ..upkeep.reaper import MAX_POLL_INTERVAL, Reaper, batch_size
from ..upkeep.registry import WorkerEntry
from ..upkeep.sweep_timer import SweepTimer
from ..upkeep.watchdogs import Memory
from .pending_settles import PendingSettles
from .poison_messages import PoisonMessages, give_back
from .queue_choice import QueueChoice
from .queue_threads import free_threads

logger = get_logger("django_mqlite.worker")

MAX_GATHER = 0.01
"""Maximum seconds that a busy worker waits for handlers, so that one commit settles all of them."""

DRAIN_INTERVAL = 0.05
"""Seconds between two reads of the doorbell while the worker is busy."""

SAVE_TIMEOUT = 1.0
"""Seconds after the shutdown timeout for results that have waited for a rolled-back transaction."""


class Consumer:
    """Claim only as many messages as there are free threads, so that none waits under a lease."""

    def __init__(
        self,
        options: WorkerOptions,
        *,
        pool: Pool,
        wakeup: Wakeup,
        shutdown: Shutdown,
        reaper: Reaper | None = None,
        entry: WorkerEntry | None = None,
        status: ChildStatus | None = None,
    ) -> None:
        self.claimed = 0
        self.on_claimed: Callable[[int], None] = lambda claimed: None
        self.timed_out: Callable[[Message], DeliveryResult] = lambda message: DeliveryResult(
            message, message.delivery.timeout_error()
        )
        """Return the result of an unfinished delivery that has exceeded its timeout."""
        self.is_retiring = False
        self._claims_beside: set[Delivery] = set()
        self._options = options
        self._pool = pool
        self._wakeup = wakeup
        self._shutdown = shutdown
        self._entry = entry
        self._status = status
        self._queues = QueueChoice(options)
        if entry is not None:
            self._queues.dormant.on_added = entry.set_queues
        self._sweeps = SweepTimer(reaper)
        self._settles = PendingSettles(options, pool, entry=entry, on_retry=self._sweeps.run_soon)
        self.unsettled = self._settles.messages
        if reaper is not None:
            reaper.late_leases.own_tokens = self._tokens
        self._poison_messages = PoisonMessages()
        self._memory = Memory(options.max_memory_mb)
        self._database_errors = DatabaseErrors(options.using)
        self._idle = False
        self._was_woken = False
        self._gather_seconds = 0.0
        self._drain_at = 0.0
        self._skipped: set[str] = set()
        """The queues that the last query left out, because their threads were busy."""

    def run(self) -> None:
        """Work until shutdown is requested, then wait for running handlers.

        Messages whose handlers are still running after the shutdown timeout are released.
        Raises the database's error if it does not recover.
        """
        while not self._done:
            seconds = self.poll()
            self._wait(seconds)
        self._finish_running()

    def retire(self) -> None:
        """End once the healthy handlers have ended, because one is stuck. Any thread may call this.

        Without a supervisor there is no replacement, so claims go on beside those handlers.
        """
        if self._status is not None:
            self._status.is_retiring = True
        elif not self.is_retiring:
            self._claims_beside = {message.delivery for message in self._pool.awaited}
        self.is_retiring = True
        self._wakeup.notify()

    def _tokens(self) -> set[str | None]:
        return {message.claimed_token for message in (*self._pool.running, *self.unsettled())}

    def _wait(self, seconds: float) -> None:
        """Wait for an event. If all threads are busy, first wait briefly for their handlers.

        Quick handlers would otherwise get a commit each.
        """
        gather, self._gather_seconds = self._gather_seconds, 0.0
        if not (gather > 0 and self._pool.wait_for_all(gather)):
            self._was_woken = self._wakeup.wait(
                seconds, for_messages=seconds > 0 and self._free > 0
            )
            return
        self._was_woken = True
        if time.monotonic() >= self._drain_at:  # unread notifications pile up on PostgreSQL
            self._drain_at = time.monotonic() + DRAIN_INTERVAL
            self._wakeup.wait(0, for_messages=False)

    def _finish_running(self) -> None:
        """Wait for running handlers. The shutdown timeout counts from the shutdown request."""
        if awaited := len(self._pool.awaited):
            logger.info("no more claims; waiting for %d running handlers", awaited)
        while self._has_unfinished and not self._shutdown.requested:
            self._poll_without_claims(math.inf)
        if self._status is not None and self._is_recycled:
            self._status.is_retiring = True
        # A worker that is recycled often would otherwise never outlast a grace period.
        while self._sweeps.awaits_late_workers and not self._shutdown.requested:
            self._poll_without_claims(math.inf)
        for message in self._pool.running:
            message.delivery.is_worker_stopping = True
        self._wait_out(self._options.shutdown_timeout)
        if self._has_unfinished or self._pool.running:
            self._settles.release_running(self.timed_out)

    def _wait_out(self, timeout: float) -> None:
        while self._has_unfinished and (left := self._shutdown.seconds_left(timeout)) > 0:
            self._poll_without_claims(left)
        while self._is_saving and self._shutdown.seconds_left(timeout) > -SAVE_TIMEOUT:
            self._poll_without_claims(DRAIN_INTERVAL)

    @property
    def _is_saving(self) -> bool:
        """True if results are unsaved, or a handler's transaction may still be in the way."""
        return bool(self.unsettled()) or any(
            message.delivery.own_queries or has_open_transaction() for message in self._pool.awaited
        )

    def _poll_without_claims(self, max_wait: float) -> None:
        seconds = self.poll(claim=False)
        if self._has_unfinished or self._sweeps.awaits_late_workers:
            self._wakeup.wait(min(max_wait, seconds), for_messages=False)

    @property
    def _has_unfinished(self) -> bool:
        return self._holds_deliveries or self._settles.lost_claims.are_unchecked

    @property
    def _holds_deliveries(self) -> bool:
        return bool(self._pool.awaited or self._settles.ready or self._settles.postponed)

    @property
    def _may_give_up(self) -> bool:
        """True if an exit would repeat no healthy work, or is the only way to free SQLite."""
        connection = connections[self._options.using]
        if connection.vendor != "sqlite" or is_libsql(connection):
            return not self._has_unfinished
        # A stuck handler may hold the write lock on a connection that Django does not know.
        return not self._holds_deliveries or (self.is_retiring and not has_open_transaction())

    @property
    def _done(self) -> bool:
        if self.is_retiring and not any(
            message.delivery in self._claims_beside for message in self._pool.awaited
        ):
            return True
        if self._shutdown.requested or self._quota == 0 or self._is_over_memory_limit:
            return True
        return self._options.burst and self._idle

    @property
    def _is_recycled(self) -> bool:
        """True if a new child takes over. In a burst of threads, the limits end the work."""
        is_used_up = self.claimed > 0 and (self._quota == 0 or self._memory.exceeded)
        return is_used_up and (self._options.in_main_thread or not self._options.burst)

    @property
    def started_over_memory_limit(self) -> bool:
        """True if the process exceeded max_memory_mb before it claimed a message."""
        return self._is_over_memory_limit and self.claimed == 0

    @property
    def _is_over_memory_limit(self) -> bool:
        return (self.claimed > 0 or not self._options.embedded) and self._memory.exceeded

    @property
    def _quota(self) -> int | None:
        limit = self._options.max_messages
        return None if limit is None else max(0, limit - self.claimed)

    @property
    def _free(self) -> int:
        quota = self._quota
        if self._poison_messages.holds_back(is_busy=self._pool.is_busy):
            return 0
        free = max(0, self._pool.free - self._settles.occupied_slots)
        return free if quota is None else min(free, quota)

    @property
    def _shares(self) -> Shares | None:
        """The free threads by queue, or None if all queues share all threads."""
        if not self._options.queue_threads:
            return None
        return free_threads(self._options, self._pool.running)

    def _full_queues(self) -> set[str]:
        """Return the queues that have no free thread because of the numbers in --queues."""
        if (free := self._shares) is None:
            return set()
        queues = (*self._queues.dormant.served, *self._queues.dormant.waiting)
        return {queue for queue in queues if free.get(queue, free[None]) == 0}

    def poll(self, *, claim: bool = True) -> float:
        """Settle, claim and reap once; return the seconds to wait. Only reads while idle."""
        self._settles.collect()
        if self._skipped and not self._skipped <= self._full_queues():
            self._queues.may_have_work = True
        try:
            if recovered := self._settles.lost_claims.recover():
                self._accept(recovered)
            if queues := self._guess() if claim else []:
                self._claim_guessed(queues)
            else:
                queues = self._claim_chosen(claim=claim)
            if claim:
                self._claim_suspect()
            may_end = claim and self._options.burst and not (queues or self._pool.is_busy)
            if may_end:
                self._sweep_extensions()
                self._queues.may_have_work |= self._queues.dormant.discover(at_once=True)
            waits_for_keys = may_end and self._queues.waits_for_keys()
        except QueueNotFound as error:  # it was deleted after the last query
            self._queues.positions.declined.add(error.queue)
            return 0
        except Error as error:
            return self._database_errors.failed(error, may_give_up=self._may_give_up)
        self._database_errors.cleared()
        is_busy = self._pool.is_busy or self._settles.postponed
        self._report(is_busy=bool(is_busy))
        has_work = queues or is_busy or self._sweeps.has_work_left
        self._idle = self._queues.is_exhausted and not (has_work or waits_for_keys)
        return self._seconds_to_wait(can_claim=claim and self._free > 0)

    def _sweep_extensions(self) -> None:
        """Wake the workflows whose last child has failed, before a burst ends without them."""
        using = self._options.using
        if any(app.sweep(using, limit=batch_size(using)) for app in optional_apps().values()):
            self._queues.may_have_work = True

    def _guess(self) -> list[str]:
        """Return the queues to claim from without a query, if an event makes a claim likely.

        Outcomes other than completions need a transaction with statements for each queue.
        """
        if not (self._queues.can_guess and (self._was_woken or self._settles.ready)):
            return []
        if not (self._free and self._settles.are_completions):
            return []
        return self._queues.guess(self._full_queues())

    def _claim_guessed(self, queues: list[str]) -> None:
        """Settle, and claim from queues that may have no messages."""
        if not self._sweeps.may_wait:
            self._sweep_and_register()
        before, limit = self.claimed, min(self._free, most_per_statement())
        self._settle_and_claim(queues, limit=limit)
        claimed = self.claimed - before
        self._sweeps.run_soon(has_backlog=claimed == limit > 1)
        self._queues.record_guess(claimed=claimed, limit=limit)

    def _claim_chosen(self, *, claim: bool) -> list[str]:
        """Settle, and claim from the queues that have messages; return them."""
        queues = self._next_queues(claim=claim)
        if not (queues and self._sweeps.may_wait):
            self._sweep_and_register()
            queues = queues or (self._claimable_queues() if claim else [])
        if writes := bool(self._settles.ready or queues):
            self._settle_and_claim(queues, limit=self._free)
        self._sweeps.record_poll(has_written=writes)
        if queues and self._queues.key_period < math.inf:  # the claim may have scheduled a message
            self._sweeps.run_soon(within=self._queues.key_period / 2)
        return queues

    def _seconds_to_wait(self, *, can_claim: bool) -> float:
        if can_claim and self._queues.may_have_work:
            return self._queues.pause
        now = time.monotonic()
        until_sweep = self._sweeps.due_at - now if self._sweeps.reaper else MAX_POLL_INTERVAL
        until_limit = self._queues.limits_open_at - now if can_claim else MAX_POLL_INTERVAL
        until_retry = self._settles.postponed_until - now
        return max(0, min(self._wakeup.poll_interval, until_sweep, until_limit, until_retry))

    def _next_queues(self, *, claim: bool) -> list[str]:
        """Return the queues to claim from, without a query while the first one has a backlog."""
        if self._queues.take_backlog() and claim and self._settles.ready:
            self._sweeps.run_soon()
            return [self._options.queues[0]]
        if self._queues.notice_commit():
            self._sweeps.run_soon()
        return self._claimable_queues() if claim else []

    def _claimable_queues(self) -> list[str]:
        expected = self._settles.next_queues
        if not ((self._queues.is_due or expected) and self._free):
            return []
        self._skipped = self._full_queues()
        return self._queues.claimable(self._skipped, expected)

    def _sweep_and_register(self) -> None:
        """Run the due sweeps and refresh the worker's entry.

        Nothing is written right after handlers have started: a handler that holds the interpreter
        would delay the transaction, and with it every other writer.
        """
        if self._sweeps.is_due:
            self._queues.may_have_work = True
            self._sweeps.run()
        self._queues.may_have_work |= self._queues.dormant.discover()
        if self._entry is not None:
            running = self._pool.running
            self._entry.refresh(in_flight=len(running), running=running)

    def _settle_and_claim(self, queues: list[str], *, limit: int) -> None:
        started = time.monotonic()
        has_settles = bool(self._settles.ready)
        messages = self._settles.write(
            queues,
            limit=limit,
            shares=self._shares,
            positions=self._queues.positions,
        )
        self._queues.record_claim(is_empty=not (messages or has_settles))
        # The claim may have waited for a lock until little time is left to run its messages.
        if self._shutdown.seconds_left(self._options.shutdown_timeout / 2) <= 0:
            self._settles.give_back_unstarted(messages)
            return
        messages = self._accept(messages)
        if messages and (self._pool.free == 0 or self._fill_their_queues(messages)):
            self._gather_seconds = min(time.monotonic() - started, MAX_GATHER)
            self._queues.record_full_claim(messages[-1].queue)

    def _accept(self, messages: list[Message]) -> list[Message]:
        """Start the claimed messages, except those that have to run alone; return the former."""
        if suspects := self._poison_messages.set_aside(messages, is_busy=self._pool.is_busy):
            self._settles.ready += map(give_back, suspects)
            messages = [message for message in messages if message not in suspects]
        self.claimed += len(messages)
        self.on_claimed(self.claimed)
        self._report(is_busy=True)
        self._start(messages)
        return messages

    def _report(self, *, is_busy: bool) -> None:
        if self._status is not None:
            self._status.has_started, self._status.is_busy = True, is_busy

    def _fill_their_queues(self, messages: Sequence[Message]) -> bool:
        full = self._full_queues()
        return all(message.queue in full for message in messages)

    def _start(self, messages: Sequence[Message]) -> None:
        """Start the handlers, but first give back suspects: a handler may kill the process."""
        try:
            if self._settles.ready:
                self._settles.write()
        finally:
            for message in messages:
                self._pool.start(message)

    def _claim_suspect(self) -> None:
        """Recall a message that has to run alone, once this worker holds no other lease."""
        while not (self._pool.is_busy or self._settles.ready):
            if (suspect := self._poison_messages.next_suspect()) is None:
                return
            if recall(self._options.using, suspect.pk):
                self._settle_and_claim([suspect.queue], limit=1)
