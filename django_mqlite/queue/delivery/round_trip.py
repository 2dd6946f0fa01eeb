"""Complete and claim in one round trip, on a database server."""

from collections.abc import Sequence
from contextlib import nullcontext
from typing import TYPE_CHECKING

from django.db import Error
from django.db.backends.base.base import BaseDatabaseWrapper

from ... import timing
from ...store import for_connection
from ...store.base.rows import MessageRow
from ...store.round_trip import ClaimRequest, Declined, RoundTripResult
from ...store.settle.continuations import Continuation, successors_of, writes_of
from ...transactions import one_statement, service_timeouts, write_transaction
from ...transactions.notifier import notify_after_commit
from ...transactions.outages import FailedAfterCommit
from ...types import Completion, Lease, State
from .cancellation_leases import without_followers
from .claim_rows import ClaimOptions, prefetch_rows
from .continuations import make_batched_writes
from .scan_positions import ScanPositions
from .settle import (
    Settlement,
    continuations_of,
    notify_for_settled,
    report_completed,
    restoring_states,
)

if TYPE_CHECKING:
    from ...models import Message


def complete_and_claim(
    connection: BaseDatabaseWrapper,
    settlements: Sequence[Settlement],
    request: ClaimRequest,
    positions: ScanPositions,
    claim: ClaimOptions | None = None,
) -> list[MessageRow] | None:
    """Complete the deliveries and claim, in a statement that commits; return the claimed rows.

    Only the rows of an optional app, and a `claim` that prefetches, need a transaction around it.
    Returns None and changes nothing if the general statements are needed.
    """
    round_trip = for_connection(connection).round_trip
    completions = _plain_completions(settlements)
    if round_trip is None or completions is None or not connection.get_autocommit():
        return None
    messages = [settlement.message for settlement in settlements]
    states = [message.state for message in messages]
    timeouts, continuations = service_timeouts(connection), continuations_of(settlements)
    writes = writes_of(continuations) if continuations else []
    prefetches = claim is not None and claim.prefetch > 0
    block = write_transaction(connection.alias) if writes or prefetches else nullcontext()
    with restoring_states(settlements), block:
        _set_states(messages, [State.COMPLETED] * len(messages))  # or the renewer sees a lost lease
        with one_statement(connection) as (_, now):
            sent_at = timing.machine_ms()
            result = round_trip.complete_and_claim(
                completions, request, clock=now or None, timeouts=timeouts
            )
        if isinstance(result, Declined):
            _set_states(messages, states)
            positions.modes.record_declined(result.queues)
            return None
        if timeouts is not None and isinstance(own := timing.clock_in_use(), timing.SystemClock):
            own.adjust(result.now, sent_at=sent_at)  # as in each transaction of a service
        if writes:
            make_batched_writes(connection, writes, now=result.now)
        rows = result.rows
        if claim is not None and prefetches:
            rows = rows + prefetch_rows(connection, rows, claim, now=result.now)
    positions.advance(result)
    if continuations:
        _notify_for_successors(connection, continuations, rows)
    notify_for_settled(connection, settlements)
    report_completed(connection, messages, now=result.now)
    return _startable(connection, rows, result.first_large)


def _startable(
    connection: BaseDatabaseWrapper, rows: list[MessageRow], first_large: int | None
) -> list[MessageRow]:
    """Return the rows of a committed claim that may start, and undo the claim of the others."""
    try:
        if first_large is not None:
            rows = _up_to_large(connection, rows, first_large)
        return without_followers(connection, rows)
    except Error as error:
        raise FailedAfterCommit(*error.args) from None  # the cause would suggest a rollback


def _notify_for_successors(
    connection: BaseDatabaseWrapper, continuations: Sequence[Continuation], rows: list[MessageRow]
) -> None:
    """Wake the other workers, unless this one has claimed all the successors."""
    claimed = {row.body for row in rows}
    if not all(new.body in claimed for new in successors_of(continuations)):
        notify_after_commit(connection)


def complete_alone(connection: BaseDatabaseWrapper, settlement: Settlement) -> bool:
    """Complete one delivery without a claim; return False if the general statements are needed."""
    nothing = ClaimRequest(ranges=[], limit=0, shares={}, secret="", worker=None)
    return complete_and_claim(connection, [settlement], nothing, ScanPositions()) is not None


def mark_successors(claimed: Sequence[Message], settlements: Sequence[Settlement]) -> None:
    """Mark the messages that one round trip has both stored and claimed."""
    if bodies := {new.body for new in successors_of(s.outcome for s in settlements)}:
        for message in claimed:
            if message.errors is None and message.body in bodies:
                message.delivery.claim.mark_successor()


def claim_from_positions(
    connection: BaseDatabaseWrapper, request: ClaimRequest, positions: ScanPositions
) -> list[MessageRow] | None:
    """Claim in the open transaction; return None if the general statements are needed."""
    round_trip = for_connection(connection).round_trip
    result = round_trip and round_trip.complete_and_claim({}, request)
    if not isinstance(result, RoundTripResult):
        positions.modes.record_declined(scan.queue for scan in request.ranges)
        return None
    positions.advance(result)
    if result.first_large is None:
        return result.rows
    return _up_to_large(connection, result.rows, result.first_large)


def _up_to_large(
    connection: BaseDatabaseWrapper, rows: list[MessageRow], first_large: int
) -> list[MessageRow]:
    """Read the body of the first large message, and undo the claim of the messages after it.

    A message stays claimed if a long transaction holds its ordering group.
    """
    store = for_connection(connection)
    kept = [rows[first_large]]
    if later := rows[first_large + 1 :]:
        with write_transaction(connection.alias) as (_, now):
            in_use = store.groups.groups_in_use([row.id for row in later if row.line is not None])
            for row in later:
                if row.id in in_use:
                    kept.append(row)
                else:
                    store.settle.unclaim(row.lease, now=now)
            notify_after_commit(connection)
    return rows[:first_large] + store.claim.claimed_rows([row.lease for row in kept])


def _plain_completions(settlements: Sequence[Settlement]) -> dict[Lease, Completion] | None:
    """Return the completions by lease, or None if a delivery needs any other write."""
    completions = {}
    for settlement in settlements:
        message, outcome = settlement.message, settlement.outcome
        lease = message.lease
        if lease is None or lease in completions or not isinstance(outcome, Completion):
            return None
        delivery, progress = message.delivery, message.delivery.progress
        if (progress.newest and progress.unwritten) or (delivery.keeps_log and delivery.log):
            return None
        completions[lease] = outcome
    return completions


def _set_states(messages: Sequence[Message], states: Sequence[str]) -> None:
    for message, state in zip(messages, states, strict=True):
        message.state = state
