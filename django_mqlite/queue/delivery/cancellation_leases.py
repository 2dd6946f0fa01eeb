"""Keep other messages behind a discarded or timed-out call until its code has stopped.

store/cancellation_leases.py has the design. Concurrency limits count these leases like any other.
"""

import json
from collections.abc import Collection, Sequence
from typing import NamedTuple

from django.db import connections
from django.db.backends.base.base import BaseDatabaseWrapper

from ...store import for_connection
from ...store.base.rows import CancellationLease, MessageRow
from ...timing import epoch_ms
from ...transactions import write_transaction
from ...transactions.notifier import notify_after_commit
from ...types import State
from ...utils.error_text import stored_failures
from ..support.base import get_model
from ..support.conditions import HasId

RECHECK_MS = 100
"""The delay of a follower that cannot be recalled, because its cancellation lease is in use."""

MIN_WAIT_MS = 1_000
"""The least delay of other followers. An overdue cancellation lease may still be renewed."""


def without_followers(connection: BaseDatabaseWrapper, rows: list[MessageRow]) -> list[MessageRow]:
    """Return the claimed messages that may start, and undo the claim of the others.

    A message without an ordering group, a unique key or an earlier failure costs no statement.
    """
    if all(
        row.line is None and row.unique_key is None and row.errors in (None, "[]") for row in rows
    ):
        return rows
    cancellations, startable = for_connection(connection).cancellations.stored(), []
    for row in rows:
        if cancellation := next((c for c in cancellations if _follows(row, c)), None):
            _wait_for(connection.alias, row, cancellation)
        else:
            startable.append(row)
    return startable


class _Candidate(NamedTuple):
    """The columns that decide whether a message follows a cancellation lease."""

    id: int
    queue: str
    line: str | None
    unique_key: str | None
    errors: str
    enqueued_at: int


def awaited_cancellations(using: str, ids: Collection[int]) -> dict[int, CancellationLease]:
    """Return the cancellation lease that keeps each message from starting, or from ending."""
    if not (cancellations := ids and for_connection(connections[using]).cancellations.stored()):
        return {}
    awaited = {}
    messages = get_model("Message").unscoped.using(using).filter(HasId(list(ids))).order_by()
    for state, id, *keys, errors, at in messages.values_list("state", *_Candidate._fields):
        row = _Candidate._make([id, *keys, json.dumps(errors), epoch_ms(at) if at else 0])
        for lease in cancellations:
            if (
                (state == State.ACTIVE and _follows(row, lease))
                or (state == State.SCHEDULED and id in lease.followers)
                or (state == State.DEAD_LETTERED and id == lease.id)
            ):
                awaited[id] = lease
    return awaited


def _follows(row: MessageRow | _Candidate, cancellation: CancellationLease) -> bool:
    if row.id == cancellation.id or _is_copy(row, cancellation):
        return True
    return row.queue == cancellation.queue and (
        (cancellation.line is not None and row.line == cancellation.line)
        or (cancellation.unique_key is not None and row.unique_key == cancellation.unique_key)
    )


def _is_copy(row: MessageRow | _Candidate, lease: CancellationLease) -> bool:
    """Return whether the dead letter was redriven under a new id, which keeps its errors."""
    if row.errors is None or row.enqueued_at < lease.discarded_at:
        return False
    try:
        failures = stored_failures(json.loads(row.errors))
    except ValueError, RecursionError:  # the claim dead-letters it as unreadable
        return False
    ending = {"worker": lease.worker, "failed_at": lease.discarded_at}
    return any(ending.items() <= failure.items() for failure in failures)


def _wait_for(using: str, row: MessageRow, cancellation: CancellationLease) -> None:
    """Schedule the follower for the cancellation lease's deadline; an earlier end recalls it."""
    with write_transaction(using) as (connection, now):
        cancellations, until = for_connection(connection).cancellations, now + RECHECK_MS
        for locked in cancellations.lock([cancellation]):
            cancellations.write(locked._replace(followers=sorted({*locked.followers, row.id})))
            until = max(locked.until, now + MIN_WAIT_MS)
        cancellations.undo_claim(row, until=until)
        notify_after_commit(connection)  # its slot is free again, and a reaper has to activate it


def renew_cancellations(using: str, tokens: Collection[str]) -> dict[str, int]:
    """Renew the cancellation leases with these lock tokens; return their deadlines by token.

    The result is 0 for one that another transaction uses, so that it is due again at once.
    """
    if not (own := _with_tokens(using, tokens)):
        return {}
    with write_transaction(using) as (connection, now):
        cancellations = for_connection(connection).cancellations
        locked = cancellations.lock(own)
        renewed = [c._replace(until=max(c.until, now + c.lock_duration_ms)) for c in locked]
        for cancellation in renewed:
            cancellations.write(cancellation)
    return dict.fromkeys(_tokens(own), 0) | {c.lock_token: c.until for c in renewed}


def end_cancellations(using: str, tokens: Collection[str]) -> set[str]:
    """End the cancellation leases with these lock tokens; return the tokens of those in use."""
    if not (own := _with_tokens(using, tokens)):
        return set()
    with write_transaction(using) as (connection, now):
        return _tokens(own) - _tokens(end_free_cancellations(connection, own, now=now))


def end_free_cancellations(
    connection: BaseDatabaseWrapper, cancellations: Sequence[CancellationLease], *, now: int
) -> list[CancellationLease]:
    """End and return those that are unchanged and not in use. Requires a write transaction."""
    if not cancellations:
        return []
    store, deadlines = for_connection(connection), {c.lease: c.until for c in cancellations}
    ended = [c for c in store.cancellations.lock(cancellations) if c.until == deadlines[c.lease]]
    for cancellation in ended:
        store.cancellations.end(cancellation, now=now)
        if cancellation.limit_key is not None:
            store.turns.mark_dirty(cancellation.queue, f"key:{cancellation.limit_key}")
        notify_after_commit(connection)
    return ended


def _with_tokens(using: str, tokens: Collection[str]) -> list[CancellationLease]:
    cancellations = for_connection(connections[using]).cancellations.stored()
    return [c for c in cancellations if c.lock_token in tokens]


def _tokens(cancellations: Sequence[CancellationLease]) -> set[str]:
    return {c.lock_token for c in cancellations}
