"""The work of one claim in its transaction: the limits of the queue, attempts and sizes."""

import secrets
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from operator import attrgetter
from typing import Any, NamedTuple

from django.db.backends.base.base import BaseDatabaseWrapper

from ...exceptions import QueueNotFound
from ...handlers.lists import QueueRules
from ...limits.quota import NO_LIMIT
from ...limits.state import QueueLimits
from ...store import for_connection
from ...store.base.rows import MessageRow, ends_with_large
from ...store.base.rules import LARGE_BYTES
from ..limits.claims import LimitedClaim, TakeChosen
from ..limits.pauses import end_pauses_of
from ..support.base import MAX_CLAIM_BYTES
from .cancellation_leases import without_followers


class ClaimOptions(NamedTuple):
    """The parameters of a claim. `lock_ms` None means the queue's lock duration.

    `secret` begins the lock tokens, and is random by default. After `max_bytes` of bodies, no more
    messages are claimed. Without `wait`, nothing is claimed from a queue whose limits another
    transaction is using. `prefetch` is the number of messages that a worker wants beyond `limit`.
    Without `with_large`, large messages are passed over. With `ends_at_large`, the first one ends
    the claim. From the queues in `lists`, it claims up to `limit` lists instead.
    """

    limit: int = 1
    worker: str | None = None
    lock_ms: int | None = None
    secret: str | None = None
    attempt_id: str | None = None
    max_bytes: int = MAX_CLAIM_BYTES
    wait: bool = True
    prefetch: int = 0
    with_large: bool = True
    ends_at_large: bool = False
    lists: Mapping[str, QueueRules] = frozendict()


type Take = Callable[..., list[MessageRow]]
"""A function that claims at most `limit` messages in one statement; a large one is the last."""


class Taking(NamedTuple):
    """The statements of one kind of claim: for a queue's next messages, and for chosen ones.

    `deferred` has the ids of claim_deferred().
    """

    next: Take
    chosen: TakeChosen
    deferred: Sequence[int] | None = None
    with_large: bool = True


class Claimed(NamedTuple):
    """Claimed rows. `in_flight_limited`: they count towards a limit on leases.

    `room` is the number of messages that the limits of the queue leave after them. `is_cut_short`:
    the transaction has done enough work, but another one may claim more. `has_lists`: several of
    the rows may share a slot.
    """

    rows: list[MessageRow]
    in_flight_limited: bool = False
    room: int = NO_LIMIT
    is_cut_short: bool = False
    has_lists: bool = False


def claim_within_limits(
    connection: BaseDatabaseWrapper,
    queue: str,
    taking: Taking,
    *,
    limit: int,
    now: int,
    wait: bool = True,
) -> Claimed:
    """Claim at most `limit` messages, or fewer if the limits of the queue leave less.

    Each message counts for the queue's rates. On their own, the store's claims return nothing from
    a queue with limits, or whose pause is over but still stored. Raises QueueNotFound.
    """
    rows = taking.next(limit=limit, within_limits=False)
    if rows:
        return Claimed(rows=rows)
    store = for_connection(connection)
    limits = store.limits.limits_for_claim(queue, now=now, wait=wait)
    if limits is None:
        raise QueueNotFound(queue, store.queues.queue_names())
    if end_pauses_of(connection, queue, limits):
        limits = store.limits.limits_for_claim(queue, now=now) or limits  # the lock is held
        if not limits.is_set:
            return Claimed(taking.next(limit=limit, within_limits=False))
    return _take_limited(connection, queue, taking, limits, limit)


def _take_limited(
    connection: BaseDatabaseWrapper, queue: str, taking: Taking, limits: QueueLimits, limit: int
) -> Claimed:
    rows: list[MessageRow] = []
    quota, keys, is_cut_short = limits.quota, limits.keys, False
    limit = 0 if limits.is_paused else min(limit, limits.room)
    if limit > 0 and (keys is not None or quota.cost_rates):
        claim = LimitedClaim(connection, queue, limits)
        if taking.deferred is None:
            rows = claim.take_next(taking.chosen, limit, with_large=taking.with_large)
        else:
            rows = claim.take_deferred(taking.chosen, taking.deferred, limit)
        quota, is_cut_short = claim.quota, claim.is_cut_short
    elif limit > 0 and limits.is_set:
        rows = taking.next(limit=limit, within_limits=True, now=limits.at)
        quota = quota.with_starts(len(rows), 0)  # costs are not read without a cost rate
    if quota.is_set and (rows or quota.is_restarted):
        for_connection(connection).limits.write_quota(queue, quota)
    return Claimed(
        rows=rows,
        in_flight_limited=limits.limits_leases,
        room=limits.room - len(rows),
        is_cut_short=is_cut_short or 0 < limits.next_resume_at <= limits.at,
    )


def claim_rows(
    connection: BaseDatabaseWrapper, queue: str, claim: ClaimOptions, *, now: int
) -> Claimed:
    """Claim messages of the queue, or return those that the same attempt has claimed before.

    Raises QueueNotFound if there is no such queue.
    """
    store, lease = for_connection(connection), _lease_values(claim)
    take = partial(store.claim.claim, queue, now=now, with_large=claim.with_large, **lease)
    taking = Taking(
        partial(_take_startable, connection, take),
        lambda ids, now: without_followers(
            connection, store.turns.lock_chosen(queue, ids, now=now, **lease)
        ),
        with_large=claim.with_large,
    )
    return _once_per_attempt(connection, queue, claim, taking, now=now)


def prefetch_rows(
    connection: BaseDatabaseWrapper, rows: Sequence[MessageRow], claim: ClaimOptions, *, now: int
) -> list[MessageRow]:
    """Claim the messages that may wait for a slot, if `rows` have filled all from one queue.

    Otherwise, the next message of an earlier queue could be waiting for one of these to end.
    """
    if not claim.prefetch or len(rows) < claim.limit or rows[0].queue != rows[-1].queue:
        return []
    if rows[0].queue in claim.lists:
        return []
    secret = claim.secret or secrets.token_hex(16)
    return for_connection(connection).claim.prefetch(
        rows[-1], now=now, limit=claim.prefetch, secret=secret, worker=claim.worker
    )


def _take_startable(
    connection: BaseDatabaseWrapper, take: Take, *, limit: int, **options: Any
) -> list[MessageRow]:
    """Call `take`, and claim other messages in place of those behind a discarded call."""
    rows: list[MessageRow] = []
    while True:
        claimed = take(limit=limit - len(rows), **options)
        rows += (startable := without_followers(connection, claimed))
        if len(startable) == len(claimed) or ends_with_large(startable):
            return rows


def claim_deferred_rows(
    connection: BaseDatabaseWrapper,
    queue: str,
    ids: Sequence[int],
    claim: ClaimOptions,
    *,
    now: int,
) -> Claimed:
    """Claim those of the messages that are deferred in the queue. Raises QueueNotFound."""
    store, lease = for_connection(connection), _lease_values(claim)
    taking = Taking(
        partial(store.claim.claim_deferred, queue, ids, now=now, **lease),
        partial(store.turns.lock_chosen, queue, **lease),
        deferred=ids,
    )
    return claim_within_limits(connection, queue, taking, limit=len(ids), now=now)


def _lease_values(claim: ClaimOptions) -> dict[str, Any]:
    return {
        "secret": claim.secret or secrets.token_hex(16),
        "worker": claim.worker,
        "lock_duration": claim.lock_ms,
    }


_receipts: dict[tuple[str, str], int] = {}
"""The time of the last receipt for deleted messages, by database and queue. They have no lease, so
one receipt a second is the only sign for `health` that their queue has a consumer."""


def delete_rows(
    connection: BaseDatabaseWrapper, queue: str, claim: ClaimOptions, *, now: int
) -> Claimed:
    """Claim and delete messages of the queue, or return those that the same attempt deleted.

    The next message of a group can be claimed when the one before it is deleted. With groups in the
    queue, messages are therefore taken one by one. Raises QueueNotFound.
    """
    store = for_connection(connection)
    taking = Taking(
        partial(store.claim.claim_and_delete, queue, now=now),
        partial(store.turns.delete_chosen, queue),
    )
    step = 1 if store.claim.has_groups(queue) else claim.limit
    return _once_per_attempt(connection, queue, claim, taking, now=now, step=step)


def _once_per_attempt(
    connection: BaseDatabaseWrapper,
    queue: str,
    claim: ClaimOptions,
    taking: Taking,
    *,
    now: int,
    step: int | None = None,
) -> Claimed:
    store = for_connection(connection)
    if claim.attempt_id is not None:
        replayed = store.claim.replay_attempt(queue, claim.attempt_id, now=now)
        if replayed is not None:
            return Claimed(rows=replayed)
    take = partial(claim_within_limits, connection, queue, taking, now=now, wait=claim.wait)
    claimed = _take_within(claim, take, step or claim.limit)
    if claimed.rows and claim.attempt_id is not None:
        store.claim.remember_attempt(queue, claim.attempt_id, claimed.rows, now=now)
    if claimed.rows and step and abs(now - _receipts.get((connection.alias, queue), 0)) >= 1_000:
        _receipts[connection.alias, queue] = now
        store.settle.write_commit_receipt(secrets.token_hex(16), now=now, queue=queue)
    return claimed


def _take_within(claim: ClaimOptions, take: Callable[..., Claimed], step: int) -> Claimed:
    """Claim until there are `limit` messages, `max_bytes` of bodies, or no more messages.

    A statement claims at most `step` messages, and no more than may fit into `max_bytes`. The room
    of the first one is that of all: a message that is deleted takes no lease from it.
    """
    rows: list[MessageRow] = []
    size = 0
    room = NO_LIMIT
    in_flight_limited = False
    while min(claim.limit - len(rows), room) > 0 and size <= claim.max_bytes:
        fitting = most_per_statement(claim.max_bytes - size)
        limit = min(claim.limit - len(rows), step, room, fitting)
        batch = take(limit=limit)
        in_flight_limited = in_flight_limited or batch.in_flight_limited
        room = min(room - len(batch.rows), batch.room)
        rows += batch.rows
        size += sum(map(len, map(attrgetter("body"), batch.rows)))
        is_last = claim.ends_at_large if ends_with_large(batch.rows) else len(batch.rows) < limit
        if is_last:
            return batch._replace(rows=rows, in_flight_limited=in_flight_limited)
    return Claimed(rows=rows, in_flight_limited=in_flight_limited)


def most_per_statement(max_bytes: int = MAX_CLAIM_BYTES) -> int:
    """Return the largest claim in which only the last message can exceed `max_bytes` in total."""
    return max_bytes // LARGE_BYTES + 1
