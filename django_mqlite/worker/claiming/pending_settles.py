"""The outcomes of finished deliveries, from the end of a handler until they are written."""

import json
import math
import time
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, nullcontext
from dataclasses import asdict, replace

from django.db import Error

from ...exceptions import MessageReferenced
from ...handlers.retries import NOT_RETRIED
from ...logs import CurrentMessage, queue_and_task
from ...models import Message
from ...store.hand_overs import HandOver, successors_of
from ...transactions import is_lock_conflict, is_refusal, short_lock_waits
from ...transactions.outages import may_have_committed
from ...types import Abandonment, Completion, Outcome, Rejection, State
from ...utils.error_text import ErrorDetails, describe_error
from ...utils.foreign_code import get_logger
from ...verbs.delivery.claim import Shares
from ...verbs.delivery.hand_overs import SUCCESSOR_REFUSED
from ...verbs.delivery.scan_positions import ScanPositions
from ...verbs.delivery.settle import POSTPONED_LEASE_MS, Settlement
from ...verbs.upkeep.sweeps import interrupt
from ..database_errors import concerns_some_rows, summary
from ..delivery.handler_calls import is_overdue
from ..delivery.pool import Pool
from ..delivery.result import DeliveryResult
from ..options import WorkerOptions
from ..upkeep.registry import WorkerEntry
from .lost_claims import LostClaims, new_secret

logger = get_logger("django_mqlite.worker")

POSTPONE_FOR = 1.0
"""Seconds until a settle is retried whose group or row is held by another transaction."""

REPEATED_LOCK_TIMEOUT = 0.05
"""The lock timeout of a retried hand-over in seconds; its locks cannot be tested in advance."""


class PendingSettles:
    """Settlements stay queued until they are written, so a database error loses none."""

    def __init__(
        self,
        options: WorkerOptions,
        pool: Pool,
        *,
        entry: WorkerEntry | None,
        on_retry: Callable[[], None],
    ) -> None:
        """Call `on_retry` after each settle that may have scheduled a retry or a successor."""
        self.ready: list[Settlement] = []
        """The settlements of the next transaction."""
        self.postponed: list[Settlement] = []
        self.postponed_until = math.inf
        self.lost_claims = LostClaims(options.using, options.name)
        self._options = options
        self._pool = pool
        self._entry = entry
        self._on_retry = on_retry
        self._messages = Message.objects.db_manager(options.using)

    @property
    def are_completions(self) -> bool:
        """True if every ready settlement is a completion."""
        return all(isinstance(settlement.outcome, Completion) for settlement in self.ready)

    @property
    def next_queues(self) -> set[str]:
        """The queues in which the next transaction stores a successor."""
        return {new.queue for new in successors_of(s.outcome for s in self.ready)}

    @property
    def occupied_slots(self) -> int:
        """The number of postponed hand-overs. Each retry may wait, so they must not pile up."""
        return sum(isinstance(settlement.outcome, HandOver) for settlement in self.postponed)

    def messages(self) -> list[Message]:
        """Return the messages that await their settle. Any thread may call this."""
        return [settlement.message for settlement in (*self.ready, *self.postponed)]

    def collect(self) -> None:
        """Queue the finished deliveries of the pool, and the postponed settles that are due."""
        if time.monotonic() >= self.postponed_until:
            self.ready += self.postponed
            self.postponed, self.postponed_until = [], math.inf
        for finished in self._pool.take_finished():
            if not finished.settled:
                self.ready.append(finished.settlement())
                continue
            self._count(finished)
            is_recorded = finished.message.delivery.is_settled and finished.returned is not None
            if finished.error is not None and not is_recorded:
                _log_failed_after_settle(finished.message, finished.error)

    def write(
        self,
        queues: Sequence[str] = (),
        *,
        limit: int = 0,
        shares: Shares | None = None,
        positions: ScanPositions | None = None,
    ) -> list[Message]:
        """Write the ready settlements and claim in one transaction; return the claimed messages."""
        secret = new_secret()
        try:
            with _short_waits(self._options.using, self.ready):
                held, messages = self._messages.settle_and_claim(
                    self.ready,
                    queues,
                    limit=limit,
                    worker=self._options.name,
                    secret=secret,
                    shares=shares,
                    positions=positions,
                )
        except (Error, MessageReferenced, *SUCCESSOR_REFUSED) as error:
            is_refused = isinstance(error, SUCCESSOR_REFUSED)
            if queues and not is_refused and may_have_committed(error):
                self.lost_claims.add(secret)
            if not (self.ready and (is_refused or concerns_some_rows(error))):
                raise
            occupied = self.occupied_slots
            self._write_singly()
            limit -= self.occupied_slots - occupied
            if not queues or limit <= 0:
                return []
            return self.write(queues, limit=limit, shares=shares, positions=positions)
        for settlement, is_held in zip(self.ready, held, strict=True):
            self._record(settlement, is_held=is_held)
        self.ready = []
        return messages

    def _write_singly(self) -> None:
        """Settle the messages singly, so that the one that failed does not block the others.

        If the database refuses one, for example because a foreign key refers to it, its lease
        expires, and it becomes a dead letter at its delivery limit. After other errors the
        remaining ones stay queued.
        """
        while self.ready:
            settlement = self.ready[0]
            try:
                self._record(settlement, is_held=_settle_alone(self._options.using, settlement))
            except (Error, MessageReferenced) as error:
                if not (isinstance(error, MessageReferenced) or is_refusal(error)):
                    raise
                _log_refused(settlement.message, error)
            del self.ready[0]

    def _record(self, settlement: Settlement, *, is_held: bool | None) -> None:
        if is_held is None:
            self.postponed.append(settlement)
            self.postponed_until = min(self.postponed_until, time.monotonic() + POSTPONE_FOR)
        elif not is_held:
            _log_lost_lease(settlement.message)
        elif isinstance(settlement.outcome, Completion):
            self._count(settlement)
            if isinstance(outcome := settlement.outcome, HandOver) and outcome.successors:
                self._on_retry()
        else:
            if settlement.counts:
                self._count(settlement)
            if self._entry is not None and settlement.message.delivery.postponed_ms is not None:
                self._entry.add_unknown(settlement.message)
            self._on_retry()

    def _count(self, ended: DeliveryResult | Settlement) -> None:
        if self._entry is not None:
            self._entry.count(ended.message, ended.ended_ms)

    def give_back_unstarted(self, messages: Sequence[Message]) -> None:
        """Queue uncounted retries. After an interruption, a Celery task would count as lost."""
        retry, reason = Abandonment(delay_ms=1, counts=False), "its worker stopped before it began"
        self.ready += [Settlement(message, retry, reason) for message in messages]

    def release_running(self, timed_out: Callable[[Message], DeliveryResult]) -> None:
        """Make the messages of running handlers claimable at once.

        These deliveries are not counted. Those that exceeded their timeout fail instead; a
        supervisor records that after the exit, so that the retry cannot overlap the handler.
        """
        self.postponed_until = 0
        self.collect()
        interrupted = []
        for message in self._pool.running:
            if message.state != State.LOCKED:  # its own settle may have been rolled back
                interrupted.append(message)
            elif is_overdue(message):
                if not self._options.supervised or message.delivery.deadline is None:
                    self.ready.append(timed_out(message).settlement())
            elif message.delivery.is_lost:
                reason = "the handler lost its lease and was still running when the worker stopped"
                self.ready.append(Settlement(message, Abandonment(delay_ms=0), reason))
            else:
                interrupted.append(message)
        self.write()
        for settlement in self.postponed:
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
            elif message.state == State.LOCKED:
                _log_lost_lease(message)


def _short_waits(using: str, settlements: Sequence[Settlement]) -> AbstractContextManager[None]:
    if any(s.skips_row_in_use and isinstance(s.outcome, HandOver) for s in settlements):
        return short_lock_waits(using, REPEATED_LOCK_TIMEOUT)
    return short_lock_waits(using) if settlements else nullcontext()


def _settle_alone(using: str, settlement: Settlement) -> bool | None:
    """Return whether the lease was held; None if another transaction is in the way.

    Texts that the database refuses, for example for its encoding, are stored as ASCII. If a queue
    refuses a successor, the message becomes a dead letter.
    """
    settlement.skips_row_in_use = True
    try:
        return _settle_or_postpone(using, settlement)
    except SUCCESSOR_REFUSED as error:
        settlement.error, settlement.details = error, describe_error(error)
        settlement.outcome = Rejection(reason=NOT_RETRIED, description=settlement.details.short)
        return _settle_alone(using, settlement)
    except Error as error:
        if not is_refusal(error):
            raise
    settlement.outcome = _ascii_outcome(settlement.outcome)
    if settlement.details is not None:
        texts = asdict(settlement.details)
        settlement.details = ErrorDetails(**{name: _ascii(text) for name, text in texts.items()})
    return _settle_or_postpone(using, settlement)


def _settle_or_postpone(using: str, settlement: Settlement) -> bool | None:
    messages = Message.objects.db_manager(using)
    try:
        with _short_waits(using, [settlement]):
            (is_held,), _ = messages.settle_and_claim([settlement], [], limit=0, worker="")
    except Error as error:
        if not is_lock_conflict(error):
            raise
        messages.renew_many([settlement.message], at_least_ms=POSTPONED_LEASE_MS, wait=False)
        return None
    return is_held


def _ascii_outcome(outcome: Outcome) -> Outcome:
    match outcome:
        case Rejection(reason=reason, description=description):
            return Rejection(reason=_ascii(reason), description=_ascii(description))
        case Completion(result=str(result)):
            return replace(outcome, result=json.dumps(json.loads(result)))
    return outcome


def _ascii(text: str) -> str:
    return text.encode("ascii", "backslashreplace").decode()


def _log_refused(message: Message, error: Exception) -> None:
    logger.error(
        "message #%s of %s cannot be settled: %s",
        message.pk,
        queue_and_task(message),
        summary(error),
        extra=CurrentMessage.of(message)._asdict(),
    )


def _log_lost_lease(message: Message) -> None:
    logger.warning(
        "the lease of message #%s of %s was lost while its handler ran; its outcome is ignored",
        message.pk,
        queue_and_task(message),
        extra=CurrentMessage.of(message)._asdict(),
    )


def _log_failed_after_settle(message: Message, error: BaseException) -> None:
    logger.error(
        "the handler of message #%s of %s failed after settling the message; it remains settled",
        message.pk,
        queue_and_task(message),
        exc_info=error,
        extra=CurrentMessage.of(message)._asdict(),
    )
