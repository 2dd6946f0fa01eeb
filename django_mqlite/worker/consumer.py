"""The consumer: settles finished deliveries and claims messages for free threads."""

import math
import time
from collections.abc import Callable, Sequence
from contextlib import nullcontext

from django.db import Error

from .. import timing
from ..exceptions import MessageReferenced, QueueNotFound
from ..logs import CurrentMessage
from ..models import Message
from ..transactions import is_refusal, short_lock_waits
from ..types import Abandonment, Completion, State
from ..utils.foreign_code import get_logger
from ..verbs.settle import Settlement
from ..verbs.sweeps import interrupt
from .database_errors import DatabaseErrors, advice, concerns_some_rows, summary
from .executor import DeliveryResult
from .isolation import MAX_WAIT, Isolation
from .leases import LeaseRenewer
from .options import WorkerOptions
from .pool import Pool
from .reaper import MAX_POLL_INTERVAL, Reaper
from .registry import WorkerEntry
from .settling import settle_alone
from .shutdown import Shutdown
from .wakeup import Wakeup
from .watchdogs import Memory

logger = get_logger("django_mqlite.worker")

REAP_AFTER_COMMIT = 0.05
"""Maximum seconds between a commit and the next sweep; one sweep serves many commits."""

REAP_DELAY_LIMIT = 0.005
"""Maximum seconds that a sweep which is due may be delayed by claims."""

REAP_AGAIN_AFTER = 5.0
"""Seconds until the next sweep after one that failed because of some of its rows."""

POSTPONE_FOR = 1.0
"""Seconds until a settle is retried whose group or row is held by another transaction."""

EMPTY_CLAIM_PAUSE = 0.005
MAX_EMPTY_CLAIM_PAUSE = 0.1
"""Seconds by which the pause grows with each empty claim in a row, and its maximum."""

MAX_GATHER = 0.01
"""Maximum seconds that a busy worker waits for handlers, so that one commit settles all of them."""

DRAIN_INTERVAL = 0.05
"""Seconds between two reads of the doorbell while the worker is busy."""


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
        renewer: LeaseRenewer | None = None,
    ) -> None:
        self.claimed = 0
        self.on_claimed: Callable[[int], None] = lambda claimed: None
        self.timed_out: Callable[[Message], DeliveryResult | None] = lambda message: None
        """Return the result of an unfinished delivery if it has exceeded its timeout."""
        self._options = options
        self._pool = pool
        self._wakeup = wakeup
        self._shutdown = shutdown
        self._reaper = reaper
        self._entry = entry
        self._renewer = renewer
        self._isolation = Isolation()
        self._stall_is_logged = False
        self._memory = Memory(options.max_memory_mb)
        self._reap_at = self._reap_not_before = 0.0
        self._reap_error_logged_at = -math.inf
        self._limits_open_at = math.inf
        self._waits_for_limit = False
        self._version = -1
        self._may_have_work = True
        self._database_errors = DatabaseErrors(options.using)
        self._unsettled: list[Settlement] = []
        self._postponed: list[Settlement] = []
        self._postponed_until = math.inf
        self._idle = False
        self._has_backlog = False
        self._gather_seconds = 0.0
        self._drain_at = 0.0
        self._rotation = self._empty_claims = 0
        self._deadline = 0.0
        self._messages = Message.objects.db_manager(options.using)

    def run(self) -> None:
        """Work until shutdown is requested, then wait for running handlers.

        Messages whose handlers are still running after the shutdown timeout are released.
        Raises the database's error if it does not recover.
        """
        while not self._done:
            seconds = self.poll()
            self._wait(seconds)
        if awaited := len(self._pool.awaited):
            logger.info("no more claims; waiting for %d running handlers", awaited)
        while self._has_unfinished and (left := self._grace()) > 0:
            self._wakeup.wait(min(left, self.poll(claim=False)))
        if self._has_unfinished or self._pool.running:
            self._release_running()

    def _wait(self, seconds: float) -> None:
        """Wait for an event. If all threads are busy, first wait briefly for their handlers.

        Quick handlers would otherwise get a commit each.
        """
        gather, self._gather_seconds = self._gather_seconds, 0.0
        if not (gather > 0 and self._pool.wait_for_all(gather)):
            self._wakeup.wait(seconds)
        elif time.monotonic() >= self._drain_at:  # unread notifications pile up on PostgreSQL
            self._drain_at = time.monotonic() + DRAIN_INTERVAL
            self._wakeup.wait(0)

    @property
    def _has_unfinished(self) -> bool:
        return bool(self._pool.awaited or self._unsettled or self._postponed)

    def _grace(self) -> float:
        """Return the seconds left for running handlers, counted from the shutdown request."""
        if not self._shutdown.requested:
            return self._options.shutdown_timeout
        self._deadline = self._deadline or time.monotonic() + self._options.shutdown_timeout
        return self._deadline - time.monotonic()

    @property
    def _done(self) -> bool:
        if self._shutdown.requested or self._quota == 0 or self._memory.exceeded:
            return True
        return self._options.burst and self._idle

    @property
    def started_over_memory_limit(self) -> bool:
        """True if the process exceeded max_memory_mb before it claimed a message."""
        return self._memory.exceeded and self.claimed == 0

    @property
    def _quota(self) -> int | None:
        limit = self._options.max_messages
        return None if limit is None else max(0, limit - self.claimed)

    def poll(self, *, claim: bool = True) -> float:
        """Settle, claim and reap once; return the seconds to wait. Only reads while idle."""
        self._collect()
        try:
            queues = self._next_queues(claim=claim)
            if not queues or self._reap_is_overdue:
                self._reap_and_register()
                queues = queues or (self._claimable_queues() if claim else [])
            if self._unsettled or queues:
                self._settle_and_claim(queues)
            if claim:
                self._claim_suspect()
        except QueueNotFound:
            return 0  # the queue was deleted between the query and the claim
        except Error as error:
            return self._database_errors.failed(error)
        self._database_errors.cleared()
        can_claim = claim and self._free > 0
        waits = self._may_have_work or queues or self._pool.running or self._waits_for_limit
        self._idle = not (waits or self._postponed)
        if self._may_have_work and can_claim:
            # Claims find nothing while another transaction holds the messages or their queue.
            return min(max(0, self._empty_claims - 1) * EMPTY_CLAIM_PAUSE, MAX_EMPTY_CLAIM_PAUSE)
        until_reap = self._reap_at - time.monotonic() if self._reaper else MAX_POLL_INTERVAL
        until_limit = self._limits_open_at - time.monotonic() if can_claim else MAX_POLL_INTERVAL
        until_retry = self._postponed_until - time.monotonic()
        return max(0, min(self._wakeup.poll_interval, until_reap, until_limit, until_retry))

    def _next_queues(self, *, claim: bool) -> list[str]:
        """Return the queues to claim from, without a query while the first one has a backlog."""
        has_backlog, self._has_backlog = self._has_backlog, False
        if claim and has_backlog and self._unsettled:
            self._reap_soon()
            return [self._options.queues[0]]
        self._notice_commits()
        return self._claimable_queues() if claim else []

    def _notice_commits(self) -> None:
        """Query again after a commit, which may have added a message or an earlier schedule."""
        version = self._messages.data_version()
        if version != self._version:
            self._version = version
            self._may_have_work = True
            self._reap_soon()

    def _reap_and_register(self) -> None:
        """Run the due sweeps and refresh the worker's entry.

        Nothing is written right after handlers have started: a handler that holds the interpreter
        would delay the transaction, and with it every other writer.
        """
        self._reap()
        if self._entry is not None:
            self._entry.refresh(in_flight=len(self._pool.running))

    @property
    def _reap_is_overdue(self) -> bool:
        """True if claims have delayed the due sweep for too long."""
        return time.monotonic() >= self._reap_at + REAP_DELAY_LIMIT

    def _reap_soon(self) -> None:
        self._reap_at = min(
            self._reap_at, max(time.monotonic() + REAP_AFTER_COMMIT, self._reap_not_before)
        )

    def _reap(self) -> None:
        if self._reaper is not None and time.monotonic() >= self._reap_at:
            self._may_have_work = True
            try:
                seconds = self._reaper.poll()
            except (Error, MessageReferenced) as error:
                if not concerns_some_rows(error):
                    raise
                self._postpone_reaping(error)
            else:
                self._reap_at = time.monotonic() + seconds

    def _postpone_reaping(self, error: Exception) -> None:
        """Go on claiming and settling beside a sweep that fails; log that once a minute."""
        now = time.monotonic()
        self._reap_at = self._reap_not_before = now + REAP_AGAIN_AFTER
        if now >= self._reap_error_logged_at + 60:
            self._reap_error_logged_at = now
            logger.error("the reaper failed: %s (%s); retrying", summary(error), advice(error))

    def _collect(self) -> None:
        """Take the finished deliveries; settlements stay queued until they are written."""
        if time.monotonic() >= self._postponed_until:
            self._unsettled += self._postponed
            self._postponed, self._postponed_until = [], math.inf
        for finished in self._pool.take_finished():
            if not finished.settled:
                self._unsettled.append(_settlement(finished))
                continue
            self._count(finished.message)
            if finished.error is not None:
                _log_failed_after_settle(finished.message, finished.error)

    def _count(self, message: Message) -> None:
        if self._entry is not None:
            self._entry.count(message)

    def _claimable_queues(self) -> list[str]:
        """Return the served queues with claimable messages, in order; empty if nothing changed.

        A queue that has reached a limit is not among them. It is checked again after a commit, such
        as a settle by another worker, or once the limit has a token or a lease has expired.
        Without this read, every idle worker would take the write lock for other queues' messages.
        """
        is_due = self._may_have_work or time.monotonic() >= self._limits_open_at
        if not is_due or self._free == 0:
            return []
        limits = self._messages.claimable_limits()
        waits = {
            queue: limits[queue].opens_at - timing.now_ms()
            for queue in self._queues_in_order()
            if queue in limits
        }
        queues = [queue for queue, wait in waits.items() if wait <= 0]
        self._may_have_work = bool(queues)
        self._empty_claims = self._empty_claims if queues else 0
        self._wait_for_limits([wait for wait in waits.values() if wait > 0])
        return queues

    def _wait_for_limits(self, waits_ms: list[int]) -> None:
        """Check limited queues again after the shortest wait, and each second for clock changes."""
        self._waits_for_limit = bool(waits_ms)
        seconds = min(min(waits_ms) / 1_000, MAX_POLL_INTERVAL) if waits_ms else math.inf
        self._limits_open_at = time.monotonic() + seconds

    def _queues_in_order(self) -> Sequence[str]:
        queues = self._options.queues
        if not self._options.round_robin:
            return queues
        self._rotation = (self._rotation + 1) % len(queues)
        return (*queues[self._rotation :], *queues[: self._rotation])

    @property
    def _free(self) -> int:
        quota = self._quota
        if self._isolation.holds_back(is_busy=self._pool.is_busy):
            return 0
        return self._pool.free if quota is None else min(self._pool.free, quota)

    def _settle_and_claim(self, queues: list[str], *, limit: int | None = None) -> None:
        at_least_ms = 0 if self._renewer is None else self._renewer.minimum_lease_ms
        started = time.monotonic()
        try:
            with short_lock_waits(self._options.using) if self._unsettled else nullcontext():
                held, messages = self._messages.settle_and_claim(
                    self._unsettled,
                    queues,
                    limit=self._free if limit is None else limit,
                    worker=self._options.name,
                    at_least_ms=at_least_ms,
                )
        except (Error, MessageReferenced) as error:
            if not (self._unsettled and concerns_some_rows(error)):
                raise
            self._settle_singly()
            return
        for settlement, is_held in zip(self._unsettled, held, strict=True):
            self._record(settlement, is_held=is_held)
        self._empty_claims = 0 if messages or self._unsettled else self._empty_claims + 1
        self._unsettled = []
        self._may_have_work = True  # settling the head of a group makes the next message claimable
        messages = self._without_suspects(messages)
        self.claimed += len(messages)
        self.on_claimed(self.claimed)
        self._log_stall(messages, at_least_ms)
        self._start(messages)
        if messages and self._pool.free == 0:
            self._gather_seconds = min(time.monotonic() - started, MAX_GATHER)
            first, *others = self._options.queues
            takes_turns = self._options.round_robin and others
            self._has_backlog = messages[-1].queue == first and not takes_turns

    def _start(self, messages: Sequence[Message]) -> None:
        """Start the handlers, but first give back suspects: a handler may kill the process."""
        try:
            if self._unsettled:
                self._settle_and_claim([], limit=0)
        finally:
            for message in messages:
                self._pool.start(message)

    def _claim_suspect(self) -> None:
        """Recall a message that has to run alone, once this worker holds no other lease."""
        while not (self._pool.is_busy or self._unsettled):
            if (suspect := self._isolation.next_suspect()) is None:
                return
            if self._messages.run_now(suspect.pk):
                self._settle_and_claim([suspect.queue], limit=1)

    def _without_suspects(self, messages: list[Message]) -> list[Message]:
        """Return the messages that may start, and give back those that have to run alone."""
        suspects = self._isolation.set_aside(messages, is_busy=self._pool.is_busy)
        if not suspects:
            return messages
        uncounted = Abandonment(delay_ms=round(MAX_WAIT * 1_000), counts=False)
        reason = "its worker has died twice, so it waits until it can run alone"
        self._unsettled += [Settlement(message, uncounted, reason) for message in suspects]
        return [message for message in messages if message not in suspects]

    def _record(self, settlement: Settlement, *, is_held: bool | None) -> None:
        if is_held is None:
            self._postponed.append(settlement)
            self._postponed_until = min(self._postponed_until, time.monotonic() + POSTPONE_FOR)
        elif not is_held:
            _log_lost_lease(settlement.message)
        elif isinstance(settlement.outcome, Completion):
            self._count(settlement.message)
        else:
            if settlement.counts:
                self._count(settlement.message)
            self._reap_soon()  # the retry may be due before the next sweep

    def _log_stall(self, messages: Sequence[Message], at_least_ms: int) -> None:
        """Log once that and why leases are longer than the lock_duration of their queue."""
        if self._stall_is_logged or self._renewer is None or not at_least_ms:
            return
        extended = timing.MILLISECOND * at_least_ms
        if any(message.locked_until - message.locked_at == extended for message in messages):
            self._stall_is_logged = True
            logger.warning(
                "no lease was renewed for %.1f s, because a handler held the interpreter or a "
                "transaction held the database; the minimum lease of this worker is now %.1f s. "
                "Run such handlers with --processes, or give their queue a longer lock_duration",
                self._renewer.longest_stall,
                at_least_ms / 1_000,
            )

    def _settle_singly(self) -> None:
        """Settle the messages singly, so that the one that failed does not block the others.

        If the database refuses one, for example because a foreign key refers to it, its lease
        expires, and it becomes a dead letter at its delivery limit. After other errors the
        remaining ones stay queued.
        """
        self._may_have_work = True
        while self._unsettled:
            settlement = self._unsettled[0]
            try:
                self._record(settlement, is_held=settle_alone(self._options.using, settlement))
            except (Error, MessageReferenced) as error:
                if not (isinstance(error, MessageReferenced) or is_refusal(error)):
                    raise
                _log_refused(settlement.message, error)
            del self._unsettled[0]

    def _release_running(self) -> None:
        """Make the messages of running handlers claimable at once.

        These deliveries are not counted. Those that exceeded their timeout fail instead.
        """
        self._postponed_until = 0
        self._collect()
        running = [message for message in self._pool.running if message.state == State.LOCKED]
        interrupted = []
        for message in running:
            if (result := self.timed_out(message)) is not None:
                self._unsettled.append(_settlement(result))
            elif message.lease_lost:
                reason = "the handler lost its lease and was still running when the worker stopped"
                self._unsettled.append(Settlement(message, Abandonment(delay_ms=0), reason))
            else:
                interrupted.append(message)
        self._settle_and_claim([])
        for settlement in self._postponed:
            logger.warning(
                "message %s was not settled, because another transaction holds it or its group; "
                "its lease will expire",
                settlement.message,
            )
        self._interrupt(interrupted)

    def _interrupt(self, messages: Sequence[Message]) -> None:
        leases = [lease for message in messages if (lease := message.lease) is not None]
        reason = "the handler was still running when the worker stopped"
        released_ids = interrupt(self._options.using, leases, reason=reason)
        for message in messages:
            if message.pk in released_ids:
                message.state = State.ACTIVE
            else:
                _log_lost_lease(message)


def _settlement(finished: DeliveryResult) -> Settlement:
    return Settlement(finished.message, finished.outcome, finished.error, finished.details)


def _log_refused(message: Message, error: Exception) -> None:
    logger.error(
        "message #%s of %s cannot be settled: %s",
        message.pk,
        message.queue,
        summary(error),
        extra=CurrentMessage.of(message)._asdict(),
    )


def _log_lost_lease(message: Message) -> None:
    logger.warning(
        "the lease of message #%s of %s was lost while its handler ran; its outcome is ignored",
        message.pk,
        message.queue,
        extra=CurrentMessage.of(message)._asdict(),
    )


def _log_failed_after_settle(message: Message, error: BaseException) -> None:
    logger.error(
        "the handler of message #%s of %s failed after settling the message; it remains settled",
        message.pk,
        message.queue,
        exc_info=error,
        extra=CurrentMessage.of(message)._asdict(),
    )
