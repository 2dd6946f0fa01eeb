"""Settle deliveries: complete, abandon, reject and defer."""

import json
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from copy import copy
from dataclasses import dataclass
from datetime import datetime
from functools import partial
from itertools import compress
from random import Random, random
from typing import TYPE_CHECKING, Any, NamedTuple, cast

from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.models import Model

from ... import signals
from ...extensions.base import FailedTask
from ...message import CELERY, TASK
from ...signals import send_after_commit
from ...store import for_connection
from ...store.base.rows import HeldRow, SettleResult
from ...store.base.rules import MAX_ERRORS
from ...store.settle.continuations import Continuation
from ...timing import epoch_ms, moment
from ...transactions import after_commit, would_hold_rows, write_transaction
from ...transactions.notifier import notify_after_commit, notify_results_after_commit
from ...types import Abandonment, Completion, Deferral, Lease, Outcome, Rejection, State
from ...utils.blame import FAULTS, REQUESTED
from ...utils.error_text import (
    ErrorDetails,
    describe_error,
    details_json,
    is_error,
    is_requested,
    stored_failures,
)
from ..limits.settles import change_limits, with_delay
from ..support.base import get_model
from ..support.decorator import operation
from .continuations import store_continuations
from .failure_logs import facts_of_list, traceback_for_log, traceback_if_new
from .leases import check_messages, check_outcome, checked_leases, refuse_iterator, renew_free
from .logs import keep_logs
from .ordering_groups import end_without_waiting
from .positions import keep_position
from .progress import keep_newest_progress
from .state import Delivery

if TYPE_CHECKING:
    from ...models import Message

type ContextValues = Mapping[ContextVar[Any], object]


@dataclass(frozen=True, slots=True, kw_only=True)
class NotStarted(Abandonment):
    """The outcome of a message whose code has not run. It costs no attempt and none of a rate.

    Without a delay, the message returns to its place with no trace and no signal.
    """

    delay_ms: int | None = 0
    counts: bool = False
    reason: str = ""
    """The text for the log if the wait is intended, and so has no error."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Resumption(Abandonment):
    """The outcome of an attempt whose loop a later one continues. It costs no attempt."""

    delay_ms: int | None = 0
    counts: bool = False
    reason: str


class MemberResult(NamedTuple):
    """The facts about a member of a list after the worker has written its settlement."""

    state: str
    finished_at: datetime | None
    dead_letter: tuple[str | None, str] | None


class WriteResult(NamedTuple):
    """The result of a worker's last attempt to write a settlement."""

    is_committed: bool
    dead_letter: tuple[str | None, str] | None = None
    """The reason and the description, if the message has become a dead letter."""
    members: Sequence[MemberResult] = ()


@dataclass(slots=True)
class Settlement:
    """A delivery and its outcome."""

    message: Message
    outcome: Outcome
    error: BaseException | str | None = None
    details: ErrorDetails | None = None
    """The error as text, computed outside a transaction, because `__str__` is foreign code."""
    skips_row_in_use: bool = False
    """True once a wait for a lock was in vain. The check would cost every settle a statement."""
    ended_ms: int | None = None
    """The time at which the handler ended, if a worker ran one."""
    context: ContextValues | None = None
    """The context variables with the Sentry scopes of a failed handler, for the report of it."""
    on_written: Callable[[WriteResult], object] | None = None
    """The callback of report_written(). It takes over sending the signal about a dead letter."""
    is_awaited: bool = False
    """True if the handler waits for this completion. Unless it succeeds, the handler repeats it."""
    is_early: bool = False
    """True if the code may still run. A cancellation lease then replaces the lease."""
    stand_in: Message | None = None
    """For a member of a list, the message that the pool has run."""
    is_shared: bool = False
    """True if all members of that list have this outcome."""
    _dead_letter: tuple[str | None, str] | None = None

    @property
    def chance(self) -> float:
        """The jitter of the queue's backoff. The members of a list share it, to stay together."""
        return Random(self.stand_in.claimed_token).random() if self.stand_in else random()

    @property
    def counts(self) -> bool:
        """False for a delivery that its handler asked not to count."""
        return not isinstance(self.outcome, Abandonment) or self.outcome.counts

    @property
    def pauses(self) -> bool:
        return isinstance(self.outcome, Abandonment) and self.outcome.pause is not None

    @property
    def undoes_claim(self) -> bool:
        return isinstance(self.outcome, NotStarted) and not self.outcome.delay_ms

    def __post_init__(self) -> None:
        if self.details is None and self.error is not None:
            self.details = describe_error(self.error)

    def report_dead_letter(self, using: str, reason: str | None, description: str) -> None:
        """After the commit, send the signal, or leave it to `on_written`."""
        if self.on_written is None:
            send_dead_lettered(using, self, reason, description)
        else:
            self._dead_letter = reason, description

    def report_written(self, *, is_committed: bool) -> None:
        """Call `on_written`. A worker does this once, after its last attempt to settle."""
        if self.on_written is not None:
            self.on_written(WriteResult(is_committed, self._dead_letter))


def continuations_of(settlements: Iterable[Settlement]) -> list[Continuation]:
    """Return the completions that also store the work which follows from them."""
    return [s.outcome for s in settlements if isinstance(s.outcome, Continuation)]


@dataclass(slots=True, kw_only=True)
class LeasedMessage:
    """A stand-in for a message of which the caller has only the lease, with what a settle uses."""

    lease: Lease
    delivery: Delivery
    line: str | None = None
    message_id: str | None = None
    subject: str | None = None
    content_type: str | None = None
    delivery_count: int = 0
    locked_by: str | None = None
    locked_at: datetime | None = None
    finished_at: datetime | None = None
    state: str = State.LOCKED

    @property
    def id(self) -> int:
        return self.lease.id

    @property
    def queue(self) -> str:
        return self.lease.queue


def _leased_messages(connection: BaseDatabaseWrapper, leases: Sequence[Lease]) -> list[Message]:
    """Return the messages of the leases; of a lease that was settled or lost, only the lease."""
    rows = for_connection(connection).leases.held(leases)
    messages = []
    for lease in leases:
        message = LeasedMessage(lease=lease, delivery=Delivery())
        if lease in rows:
            row = rows[lease]
            message.line, message.locked_by = row.line, row.locked_by
            if row.in_flight_limited:
                message.delivery.claim.mark_limited()
            message.message_id, message.subject = row.message_id, row.subject
            message.content_type, message.delivery_count = row.content_type, row.delivery_count
            message.locked_at = moment(row.locked_at)
        messages.append(message)
    return cast("list[Message]", messages)


def settle(
    connection: BaseDatabaseWrapper, settlements: Sequence[Settlement], *, now: int
) -> list[bool]:
    """Settle each delivery by its outcome; return for each whether its lease was still held.

    The completions of a queue are one statement. Nothing is written for a lost lease. Repeating a
    settle that succeeded returns True and sends no signal.
    """
    leases, completions, for_limits, has_logs = [], {}, {}, False
    for settlement in settlements:
        has_logs = has_logs or settlement.message.delivery.log is not None
        leases.append(lease := settlement.message.lease)
        if lease is not None and isinstance(settlement.outcome, Completion):
            completions[lease] = settlement
        elif lease is not None and (
            isinstance(settlement.outcome, NotStarted) or settlement.pauses
        ):
            for_limits[lease] = settlement
    if for_limits or len(settlements) > max(1, len(completions)):  # several statements follow
        # In one order, so that two such batches cannot deadlock.
        for_connection(connection).settle.lock_messages([s.message.id for s in settlements])
    # A repeated settle succeeds too, so only the leases that are held now change the limits.
    claims = _claims_of(connection, for_limits) if for_limits else {}
    completed = _complete(connection, completions, now=now) if completions else {}
    if len(completed) == len(settlements):
        held = [True] * len(settlements)
    else:
        held = [
            lease in completed
            if isinstance(settlement.outcome, Completion)
            else lease is not None and _settle_one(connection, settlement, lease, now=now)
            for settlement, lease in zip(settlements, leases, strict=True)
        ]
    if claims:
        settled = claims.keys() & compress(leases, held)
        change_limits(connection, [claims[lease] for lease in sorted(settled)], now=now)
    if has_logs:
        _keep_logs(connection, settlements, held)
    notify_for_settled(connection, settlements)
    return held


def _keep_logs(
    connection: BaseDatabaseWrapper, settlements: Sequence[Settlement], held: Sequence[bool]
) -> None:
    """Store the logs of the attempts that have failed or lost their lease, or have `keep_log`."""
    ended: list[Message] = []
    waiting: list[Message] = []
    for settlement, is_held in zip(settlements, held, strict=True):
        message = settlement.message
        if not is_held or (settlement.details is not None and settlement.counts):
            ended.append(message)
        elif message.delivery.keeps_log:
            (ended if isinstance(settlement.outcome, Completion) else waiting).append(message)
    keep_logs(connection, ended)
    keep_logs(connection, waiting, continues=True)


def _claims_of(
    connection: BaseDatabaseWrapper, settlements: Mapping[Lease, Settlement]
) -> dict[Lease, tuple[HeldRow, Abandonment]]:
    """Return the row and the outcome of each lease that is held, and fix the delay of a pause."""
    claims = {}
    for lease, row in for_connection(connection).leases.held(list(settlements)).items():
        settlement = settlements[lease]
        retry = with_delay(connection, row, cast("Any", settlement.outcome), settlement.chance)
        settlement.outcome = retry
        claims[lease] = row, retry
    return claims


def notify_for_settled(connection: BaseDatabaseWrapper, settlements: Sequence[Settlement]) -> None:
    """Wake the processes that may be waiting for these deliveries to end."""
    has_task = False
    for settlement in settlements:
        message = settlement.message
        # Another message may be claimable now.
        if message.line is not None or message.delivery.claim.in_flight_limited:
            notify_after_commit(connection)  # waiting for a result uses both notifiers
            return
        if not has_task and message.content_type in (TASK, CELERY):
            outcome = settlement.outcome  # callers wait only for the end of a chain
            has_task = not (isinstance(outcome, Continuation) and outcome.successors)
    if has_task:
        notify_results_after_commit(connection)


POSTPONED_LEASE_MS = 5_000
"""The minimum lease of a postponed settle, so that it lasts until the next attempt."""


def settle_or_postpone(
    connection: BaseDatabaseWrapper, settlements: Sequence[Settlement], *, now: int
) -> Sequence[bool | None]:
    """Settle as settle() does, but do not wait for a long transaction that holds a group or a row.

    Returns None for the messages of such a group or row, and renews their leases instead.
    """
    store = for_connection(connection)
    in_groups = [s.message.id for s in settlements if s.message.line is not None]
    in_use = store.groups.groups_in_use(in_groups) if in_groups else set()
    skipping = [s for s in settlements if s.skips_row_in_use and s.message.id not in in_use]
    if checked := skipping and _leases(skipping):
        held_rows = store.leases.leases_in_use(checked, to_delete=True)
        in_use |= {lease.id for lease in held_rows}
        is_in_use = store.limits.is_in_use
        unstarted = _leases(s for s in settlements if isinstance(s.outcome, NotStarted))
        in_use |= {lease.id for lease in unstarted if is_in_use(lease.queue, always=False)}
        pausing = _leases(s for s in settlements if s.pauses)
        in_use |= {lease.id for lease in pausing if is_in_use(lease.queue)}
    if not in_use:
        return settle(connection, settlements, now=now)
    leases = _leases(s for s in settlements if s.message.id in in_use)
    renew_free(connection, leases, now=now, lock_duration=None, at_least=POSTPONED_LEASE_MS)
    held = iter(settle(connection, [s for s in settlements if s.message.id not in in_use], now=now))
    return [None if s.message.id in in_use else next(held) for s in settlements]


def _leases(settlements: Iterable[Settlement]) -> list[Lease]:
    return [lease for settlement in settlements if (lease := settlement.message.lease)]


def _complete(
    connection: BaseDatabaseWrapper, settlements: Mapping[Lease, Settlement], *, now: int
) -> dict[Lease, SettleResult]:
    completions: dict[Lease, Any] = {lease: s.outcome for lease, s in settlements.items()}
    results = for_connection(connection).settle.complete(completions, now=now)
    if continuations := {
        lease.id: outcome
        for lease, outcome in completions.items()
        if isinstance(outcome, Continuation) and lease in results and not results[lease].repeated
    }:
        store_continuations(connection, continuations, now=now)
    new = [
        settlements[lease].message
        for lease, result in results.items()
        if not result.repeated or _is_unreported(settlements[lease].message)
    ]
    report_completed(connection, new, now=now)
    return results


def _is_unreported(message: Message) -> bool:
    """Return whether a worker repeats a completion because the reply to the first one was lost."""
    return message.delivery.claim.is_in_worker and message.state == State.LOCKED


def report_completed(
    connection: BaseDatabaseWrapper, messages: Iterable[Message], *, now: int
) -> None:
    """Update the instances of completed messages, and send their signals after the commit."""
    using, state, finished_at = connection.alias, State.COMPLETED, moment(now)
    has_listeners = bool(signals.message_completed.receivers)
    by_callback: dict[Callable[[Sequence[Message]], object], list[Message]] = {}
    for message in messages:
        message.state, message.finished_at = state, finished_at
        if message.delivery.progress.newest:
            keep_newest_progress(connection, message, now=now)
        if has_listeners:
            send_after_commit(
                using,
                signals.message_completed,
                message,
                sender=_sender(message),
                worker=message.locked_by,
            )
        for callback in (message.delivery.ending.on_completed, message.delivery.ending.follow_up):
            if callback is None:
                continue
            if has_listeners:  # the signals of one message stay together
                after_commit(using, partial(callback, [message]))
            else:
                by_callback.setdefault(callback, []).append(message)
    for callback, completed in by_callback.items():
        after_commit(using, partial(callback, completed))


def _settle_one(
    connection: BaseDatabaseWrapper, settlement: Settlement, lease: Lease, *, now: int
) -> bool:
    if settlement.undoes_claim:
        return _unclaim(connection, settlement.message, lease, now=now)
    message, cancellations = settlement.message, for_connection(connection).cancellations
    is_running = settlement.is_early and not message.delivery.has_ended
    remainders = cancellations.of_leases([lease.id], now=now) if is_running else ()
    result = _settle_in_store(connection, settlement, lease, now=now)
    keep_position(connection, message)
    if result is None or result.repeated:
        return result is not None
    for remainder in remainders:
        cancellations.write(remainder)
    if settlement.stand_in is not None and not settlement.is_shared:
        for_connection(connection).mail_records.end_share(lease.id, epoch_ms(message.claimed_at))
    message.state = result.state
    keep_newest_progress(connection, message, now=now)
    send = partial(
        send_after_commit,
        connection.alias,
        message=message,
        sender=_sender(message),
        worker=message.locked_by,
    )
    if result.state == State.DEFERRED:
        send(signal=signals.message_deferred)
    elif result.state == State.DEAD_LETTERED:
        using, message.finished_at = connection.alias, moment(now)
        report = partial(settlement.report_dead_letter, using)
        after_commit(using, partial(report, result.dead_letter_reason, _description(settlement)))
    else:
        resumes, details = isinstance(settlement.outcome, Resumption), settlement.details
        requested = resumes or is_requested(settlement.error)
        of_list = facts_of_list(message, settlement.stand_in) if settlement.is_shared else {}
        is_brief = requested or of_list.get("is_logged")
        trace = "" if is_brief else traceback_if_new(message, details, counts=settlement.counts)
        send(
            signal=signals.message_abandoned,
            content_type=message.content_type,
            visible_at=moment(result.visible_at),
            error=_description(settlement),
            requested=requested,
            logged_traceback=trace,
            resumes=resumes,
            **of_list,
        )
        notify_after_commit(connection)
    return True


def _unclaim(connection: BaseDatabaseWrapper, message: Message, lease: Lease, *, now: int) -> bool:
    if is_held := for_connection(connection).settle.unclaim(lease, now=now):
        message.state = State.ACTIVE
        notify_after_commit(connection)
    return is_held


def send_dead_lettered(
    using: str, settlement: Settlement, reason: str | None, description: str
) -> None:
    """Send the signal about a committed settle that has made its message a dead letter."""
    message = settlement.message
    exception = settlement.error if is_error(settlement.error) else None
    is_claimed_task = isinstance(message, Model) and message.content_type == TASK
    letter = _rebuild_letter(settlement) if is_claimed_task else None
    is_expected = reason not in FAULTS or bool(
        settlement.details and settlement.details.is_expected
    )
    signals.send_dead_letter_now(
        message,
        FailedTask(using, message.id, reason, description, exception, letter, is_expected),
        sender=_sender(message),
        worker=message.locked_by,
        logged_traceback=traceback_for_log(message, settlement.details),
    )


def _rebuild_letter(settlement: Settlement) -> Message:
    """Return a copy of the claimed message, with the error that its settle has stored."""
    letter = copy(settlement.message)
    if error := _error_document(settlement, epoch_ms(letter.finished_at)):
        letter.errors = [*stored_failures(letter.errors), json.loads(error)][-MAX_ERRORS:]
    return letter


def _sender(message: object) -> type[Any]:
    return get_model("Message") if isinstance(message, LeasedMessage) else type(message)


def _settle_in_store(
    connection: BaseDatabaseWrapper, settlement: Settlement, lease: Lease, *, now: int
) -> SettleResult | None:
    error = _error_document(settlement, now)
    store = for_connection(connection)
    match settlement.outcome:
        case Resumption():
            return store.settle.put_back(lease, now=now)
        case Abandonment(delay_ms=int(delay), counts=False):
            return store.settle.retry_uncounted(lease, now=now, delay=delay, error=error)
        case Abandonment(delay_ms=delay):
            return store.settle.abandon(
                lease, now=now, delay=delay, chance=settlement.chance, error=error
            )
        case Rejection(reason=reason, description=description):
            return store.settle.reject(
                lease,
                now=now,
                reason=reason,
                description=description,
                error=error,
            )
        case Deferral():
            return store.settle.defer(lease, now=now)
        case Completion():
            raise AssertionError("completions are settled as a batch")


def _error_document(settlement: Settlement, now: int) -> str | None:
    if settlement.details is None:
        return None
    message = settlement.message
    is_retry = is_error(settlement.error) and is_requested(settlement.error)
    return details_json(
        settlement.details,
        delivery=message.delivery_count,
        worker=message.locked_by,
        started_at=epoch_ms(message.locked_at) if message.locked_at else 0,
        failed_at=now,
        **({REQUESTED: True} if is_retry else {}),
    )


def _description(settlement: Settlement) -> str:
    if isinstance(settlement.outcome, Rejection):
        return settlement.outcome.description
    if isinstance(settlement.outcome, NotStarted | Resumption) and settlement.outcome.reason:
        return settlement.outcome.reason
    return (settlement.details.short if settlement.details else "") or "no reason given"


@operation(retries=True, deletes=True)
def settle_message(
    using: str,
    message: Message,
    outcome: Outcome,
    *,
    error: BaseException | str | None = None,
    details: ErrorDetails | None = None,
) -> bool:
    """Settle the message's lease by `outcome`; return False and write nothing if it is lost."""
    settlement = Settlement(message=message, outcome=outcome, error=error, details=details)
    may_hold_rows = would_hold_rows(using)
    with restoring_states([settlement]), write_transaction(using) as (connection, now):
        if may_hold_rows and isinstance(outcome, Completion | Rejection):
            end_without_waiting(connection, message, now=now)
        return settle(connection, [settlement], now=now)[0]


def settle_leases(using: str, leases: Sequence[Lease], outcome: Outcome) -> list[bool]:
    check_outcome(outcome)
    return settle_each(using, [(lease, outcome, None) for lease in checked_leases(leases)])


@operation(retries=True, deletes=True)
def settle_each(using: str, deliveries: Sequence[tuple[Lease, Outcome, str | None]]) -> list[bool]:
    """Settle each lease by its own outcome, with an error to record; all in one transaction.

    Returns for each whether it was still held.
    """
    refuse_iterator(deliveries, "deliveries")
    with write_transaction(using) as (connection, now):
        messages = _leased_messages(connection, [lease for lease, _, _ in deliveries])
        settlements = [
            Settlement(message=message, outcome=outcome, error=error)
            for message, (_, outcome, error) in zip(messages, deliveries, strict=True)
        ]
        return settle(connection, settlements, now=now)


def complete_many(using: str, messages: Sequence[Message]) -> list[bool]:
    check_messages(using, messages)
    completion = Completion()
    return settle_together(using, [Settlement(message, completion) for message in messages])


def settle_together(using: str, settlements: Sequence[Settlement]) -> list[bool]:
    """Settle in one transaction; return for each delivery whether its lease was still held."""
    with restoring_states(settlements), write_transaction(using) as (connection, now):
        return settle(connection, settlements, now=now)


@contextmanager
def restoring_states(settlements: Sequence[Settlement]) -> Iterator[None]:
    """Restore the states of the instances if the transaction does not commit."""
    states = [(settlement.message, settlement.message.state) for settlement in settlements]
    try:
        yield
    except BaseException:
        for message, state in states:
            message.state = state
        raise
