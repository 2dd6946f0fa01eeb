"""Claim messages under a lease or delete them, also in the transaction that settles others."""

import secrets
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple

from django.db.backends.base.base import BaseDatabaseWrapper

from .. import timing
from ..conf import get_settings
from ..doorbell import ring_after_commit
from ..exceptions import QueueNotFound, TransactionRefused
from ..limits import NO_LIMIT, QueueLimits
from ..store import for_connection
from ..store.lanes import Demand, Lane
from ..store.rows import MessageRow
from ..store.statement import NotUtf8
from ..timing import Duration
from ..transactions import in_callers_transaction, write_transaction
from ..types import Rejection
from ..utils.validation import checked_integer, checked_text, optional_text
from .exchanges import claim_from_positions, complete_and_claim
from .positions import Positions
from .settle import Settlement, SettleVerbs, restoring_states, settle_or_postpone
from .support.base import MessageT, from_claimed_rows, from_worker_rows, lock_ms
from .support.decorator import async_twin, verb
from .support.message_ids import sequence_numbers
from .turns import TakeChosen, TurnTaker

if TYPE_CHECKING:
    from ..models import Message

MAX_BYTES = 64 * 1024 * 1024
"""The default size of the bodies of a claim, because other writers wait while it reads them."""


class Claim(NamedTuple):
    """The parameters of a claim. `lock_ms` None means the queue's lock duration.

    `at_least_ms` is the minimum for a worker that could not renew a shorter lease in time. After
    `max_bytes` of bodies, no more messages are claimed. Without `wait`, nothing is claimed from a
    queue whose limits another transaction is using.
    """

    limit: int = 1
    worker: str | None = None
    lock_ms: int | None = None
    at_least_ms: int = 0
    attempt_id: str | None = None
    max_bytes: int = MAX_BYTES
    wait: bool = True


Shares = Mapping[str | None, int]
"""The most messages to claim from each of these queues; None stands for all others together."""

Take = Callable[..., list[MessageRow]]
"""A function that claims at most `limit` messages in one statement."""


class Taking(NamedTuple):
    """The statements of one kind of claim: for a queue's next messages, and for chosen ones.

    `deferred` has the ids of claim_deferred().
    """

    next: Take
    chosen: TakeChosen
    deferred: Sequence[int] | None = None


class Claimed(NamedTuple):
    """Claimed rows. `in_flight_limited`: they count towards a limit on leases.

    `room` is the number of messages that the limits of the queue leave after them. `is_cut_short`:
    the transaction has done enough work, but another one may claim more.
    """

    rows: list[MessageRow]
    in_flight_limited: bool = False
    room: int = NO_LIMIT
    is_cut_short: bool = False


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

    Each message takes a token of the queue's rate. On their own, the store's claims return nothing
    from a queue with limits. Raises QueueNotFound.
    """
    rows = taking.next(limit=limit, within_limits=False)
    if rows:
        return Claimed(rows=rows)
    store = for_connection(connection)
    limits = store.limits.limits_for_claim(queue, now=now, wait=wait)
    if limits is None:
        raise QueueNotFound(queue, store.queues.queue_names())
    limit, keys, is_cut_short = min(limit, limits.room), limits.keys, False
    if limit > 0 and keys is not None:
        turns = TurnTaker(connection, queue, keys, now=limits.at)
        if taking.deferred is None:
            rows, is_cut_short = turns.take_next(taking.chosen, limit), turns.is_cut_short
        else:
            rows = turns.take_deferred(taking.chosen, taking.deferred, limit)
    elif limit > 0 and limits.is_set:
        rows = taking.next(limit=limit, within_limits=True, now=limits.at)
    bucket = limits.bucket
    if bucket is not None and (rows or bucket.is_restarted):
        store.limits.write_bucket(queue, bucket.take(len(rows)))
    return Claimed(
        rows=rows,
        in_flight_limited=limits.max_in_flight > 0 or bool(keys and keys.max_in_flight),
        room=limits.room - len(rows),
        is_cut_short=is_cut_short,
    )


def claim_rows(connection: BaseDatabaseWrapper, queue: str, claim: Claim, *, now: int) -> Claimed:
    """Claim messages of the queue, or return those that the same attempt has claimed before.

    Raises QueueNotFound if there is no such queue.
    """
    store, lease = for_connection(connection), _lease_values(claim)
    taking = Taking(
        partial(store.claim.claim, queue, now=now, **lease),
        partial(store.turns.lock_chosen, queue, **lease),
    )
    return _once_per_attempt(connection, queue, claim, taking, now=now)


def _lease_values(claim: Claim) -> dict[str, Any]:
    return {
        "secret": secrets.token_hex(16),
        "worker": claim.worker,
        "lock_duration": claim.lock_ms,
        "at_least": claim.at_least_ms,
    }


def delete_rows(
    connection: BaseDatabaseWrapper, queue: str, claim: Claim, *, now: int
) -> list[MessageRow]:
    """Claim and delete messages of the queue, or return those that the same attempt deleted.

    The next message of a line can be claimed when the one before it is deleted. With lines in the
    queue, messages are therefore taken one by one. Raises QueueNotFound.
    """
    store = for_connection(connection)
    taking = Taking(
        partial(store.claim.claim_and_delete, queue, now=now),
        partial(store.turns.delete_chosen, queue),
    )
    step = 1 if store.claim.has_lines(queue) else claim.limit
    return _once_per_attempt(connection, queue, claim, taking, now=now, step=step).rows


def _once_per_attempt(
    connection: BaseDatabaseWrapper,
    queue: str,
    claim: Claim,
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
    return claimed


def _take_within(claim: Claim, take: Callable[..., Claimed], step: int) -> Claimed:
    """Claim until there are `limit` messages, `max_bytes` of bodies, or no more messages.

    A statement claims at most `step` messages, and no more than may fit into `max_bytes`. The room
    of the first one is that of all: a message that is deleted takes no lease from it.
    """
    if claim.limit <= min(step, most_per_statement(claim.max_bytes)):
        return take(limit=claim.limit)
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
        size += sum(len(row.body) for row in batch.rows)
        if len(batch.rows) < limit:
            return batch._replace(rows=rows, in_flight_limited=in_flight_limited)
    return Claimed(rows=rows, in_flight_limited=in_flight_limited)


def most_per_statement(max_bytes: int = MAX_BYTES) -> int:
    """Return the largest claim in which only the last message can exceed `max_bytes` in total."""
    return max_bytes // get_settings().max_body_bytes + 1


def _demand(lanes: Sequence[Lane], claim: Claim, shares: Shares) -> Demand:
    limit = min(claim.limit, most_per_statement(claim.max_bytes))
    return Demand(lanes, limit, shares, secrets.token_hex(16), claim.worker, claim.at_least_ms)


def _claim_in_order(
    connection: BaseDatabaseWrapper,
    queues: Sequence[str],
    claim: Claim,
    shares: Shares,
    positions: Positions,
    *,
    now: int,
) -> Iterator[Claimed]:
    """Claim from each queue in turn, up to its share and the rest of the limit."""
    total, left = claim.limit, dict(shares)
    for queue in queues:
        share = queue if queue in left else None
        uses_lanes = for_connection(connection).exchanges and queue not in positions.declined
        if uses_lanes:  # otherwise later queues would get the rest of the limit out of turn
            total = min(total, most_per_statement(claim.max_bytes))
        if (limit := min(total, left[share])) <= 0:
            continue
        part, rows = claim._replace(limit=limit), None
        if uses_lanes:
            demand = _demand(positions.lanes([queue]), part, {None: limit})
            rows = claim_from_positions(connection, demand, positions)
        claimed = claim_rows(connection, queue, part, now=now) if rows is None else Claimed(rows)
        total -= len(claimed.rows)
        left[share] -= len(claimed.rows)
        yield claimed


UNREADABLE = Rejection(
    reason="Unreadable",
    description="properties is not a JSON object, errors is not a JSON array, "
    "or a text value is not UTF-8",
)


def _is_unreadable(message: "Message") -> bool:
    if NotUtf8.was_read and NotUtf8 in map(type, vars(message).values()):
        return True
    properties, errors = message.properties, message.errors
    return not (
        (properties is None or isinstance(properties, dict))
        and (errors is None or isinstance(errors, list))
    )


class ClaimVerbs(SettleVerbs[MessageT]):
    """Claim messages under a lease, or delete them as they are claimed."""

    @verb(retries=True)
    def claim(
        self,
        queue: str,
        *,
        limit: int = 1,
        lock_duration: Duration | None = None,
        worker: str | None = None,
        attempt_id: str | None = None,
        max_bytes: int = MAX_BYTES,
    ) -> list[MessageT]:
        """Claim up to `limit` messages of `queue` under a lease, in claim order; [] for none.

        Each claim counts a delivery. The lease lasts `lock_duration` (timedelta or seconds), by
        default the queue's; settle each message before it ends, or renew it. `worker` is a name
        for display. The message that brings the bodies over `max_bytes`, by default 64 MiB, is
        the last one.

        Calling it twice claims different messages, unless `attempt_id` is given: for 30 minutes the
        same attempt gets the same messages and tokens again while their leases are held, and
        no delivery is counted. Use this if the response to a claim may be lost.

        Raises QueueNotFound, and TransactionRefused inside the caller's `atomic()`.
        """
        queue = checked_text(queue, "queue")
        claim = Claim(
            limit=checked_integer(limit, "limit"),
            worker=optional_text(worker, "worker"),
            lock_ms=lock_ms(lock_duration),
            attempt_id=optional_text(attempt_id, "attempt_id"),
            max_bytes=checked_integer(max_bytes, "max_bytes"),
        )
        while True:
            with self._claiming() as (connection, now):
                claimed = claim_rows(connection, queue, claim, now=now)
            messages = self._readable(connection, claimed)
            if messages or not (claimed.rows or claimed.is_cut_short):
                return messages

    aclaim = async_twin(claim)

    @verb
    def claim_deferred(
        self,
        queue: str,
        ids: Iterable[int | str],
        *,
        lock_duration: Duration | None = None,
        worker: str | None = None,
    ) -> list[MessageT]:
        """Claim the deferred messages with these ids from `queue`, under a lease.

        Each claim counts a delivery. Raises QueueNotFound, and TransactionRefused inside the
        caller's `atomic()`.
        """
        queue = checked_text(queue, "queue")
        return self._claim_deferred(
            queue,
            # Here, because a retry would find an iterator empty.
            sequence_numbers(self.connection, ids, ["deferred"], queue),
            Claim(worker=optional_text(worker, "worker"), lock_ms=lock_ms(lock_duration)),
        )

    aclaim_deferred = async_twin(claim_deferred)

    @verb(retries=True)
    def _claim_deferred(self, queue: str, ids: Sequence[int], claim: Claim) -> list[MessageT]:
        with self._claiming() as (connection, now):
            store, lease = for_connection(connection), _lease_values(claim)
            taking = Taking(
                partial(store.claim.claim_deferred, queue, ids, now=now, **lease),
                partial(store.turns.lock_chosen, queue, **lease),
                deferred=ids,
            )
            claimed = claim_within_limits(connection, queue, taking, limit=len(ids), now=now)
        return self._readable(connection, claimed)

    @verb(retries=True, deletes=True)
    def claim_and_delete(
        self,
        queue: str,
        *,
        limit: int = 1,
        attempt_id: str | None = None,
        max_bytes: int = MAX_BYTES,
    ) -> list[MessageT]:
        """Claim up to `limit` messages of `queue` and delete them: there is nothing to settle.

        Each message is delivered at most once: it is lost if the caller fails to handle it. Its
        `locked_at` and `locked_until` are the times that a lease would have had. In the caller's
        transaction, the messages are deleted when it commits. Several messages of a group can be
        returned, in their order. `max_bytes` is as in claim(). Raises QueueNotFound.

        If `attempt_id` is given, the messages are stored for 30 minutes, and the same attempt gets
        them again. Use this if the response may be lost.
        """
        queue = checked_text(queue, "queue")
        claim = Claim(
            limit=checked_integer(limit, "limit"),
            attempt_id=optional_text(attempt_id, "attempt_id"),
            max_bytes=checked_integer(max_bytes, "max_bytes"),
        )
        with write_transaction(self.database) as (connection, now):
            rows = delete_rows(connection, queue, claim, now=now)
        return from_claimed_rows(self.model, self.database, rows)

    aclaim_and_delete = async_twin(claim_and_delete)

    def claimable(self) -> set[str]:
        """Return the names of queues that have claimable messages, without the write lock.

        A queue that has reached a limit has none.
        """
        return {queue for queue, limits in self.claimable_limits().items() if limits.room > 0}

    def claimable_limits(self, lanes: Sequence[Lane] | None = None) -> dict[str, QueueLimits]:
        """Return the queues whose messages could be claimed but for their limits. Reads only.

        If `lanes` are given, a database server reads only those ranges.
        """
        store = self._store
        if lanes is None or store.exchanges is None:
            return store.claim.claimable_queues(now=timing.now_ms())
        return store.exchanges.claimable_queues(lanes, now=timing.now_ms())

    @verb(deletes=True)
    def settle_and_claim(
        self,
        settlements: Sequence[Settlement],
        queues: Iterable[str],
        *,
        limit: int,
        worker: str,
        at_least_ms: int = 0,
        shares: Shares | None = None,
        positions: Positions | None = None,
    ) -> tuple[Sequence[bool | None], list[MessageT]]:
        """Settle deliveries and claim up to `limit` messages, in one transaction.

        Claims from the queues in the given order; a lease lasts at least `at_least_ms`. Returns for
        each settlement whether its lease was still held, and the claimed messages. None means that
        a long transaction holds the message's group: the lease was renewed, so try again later.
        `shares` limits single queues within `limit`. A worker keeps its `positions` between calls.
        On a database server, a call may claim no more than most_per_statement() messages.

        A limited queue is passed over while another transaction holds its row. Waiting for it would
        stop the other queues, and deadlock with a worker that claims in another order.
        """
        claim = Claim(limit=limit, worker=worker, at_least_ms=at_least_ms, wait=False)
        return self._settle_and_claim(
            settlements, list(queues), claim, shares or {None: limit}, positions or Positions()
        )

    @verb(retries=True)
    def _settle_and_claim(
        self,
        settlements: Sequence[Settlement],
        queues: Sequence[str],
        claim: Claim,
        shares: Shares,
        positions: Positions,
    ) -> tuple[Sequence[bool | None], list[MessageT]]:
        connection = self.connection
        if for_connection(connection).exchanges and positions.declined.isdisjoint(queues):
            demand = _demand(positions.lanes(queues), claim, shares)
            if (rows := complete_and_claim(connection, settlements, demand, positions)) is not None:
                return [True] * len(settlements), self._readable(connection, Claimed(rows))
        with restoring_states(settlements), write_transaction(self.database) as (_, now):
            held = settle_or_postpone(connection, settlements, now=now)
            claims = list(_claim_in_order(connection, queues, claim, shares, positions, now=now))
        return held, self._readable(connection, *claims)

    def _readable(self, connection: BaseDatabaseWrapper, *claims: Claimed) -> list[MessageT]:
        """Return the claimed messages, and dead-letter those that another program has damaged.

        A handler must not receive text where it expects `properties`, and one damaged row must not
        block the other messages.
        """
        messages = [
            message for claimed in claims for message in self._instances(connection.alias, claimed)
        ]
        unreadable = [m for m in messages if _is_unreadable(m)]
        if not unreadable:
            return messages
        for message in unreadable:
            self.settle(message, UNREADABLE)
        # The messages behind them can be claimed at once.
        ring_after_commit(connection)
        return [message for message in messages if message not in unreadable]

    def _instances(self, using: str, claimed: Claimed) -> list[MessageT]:
        messages = from_worker_rows(self.model, using, claimed.rows)
        if claimed.in_flight_limited:
            for message in messages:
                message.in_flight_limited = True
        return messages

    @contextmanager
    def _claiming(self) -> Iterator[tuple[BaseDatabaseWrapper, int]]:
        if in_callers_transaction(self.database):
            raise TransactionRefused
        with write_transaction(self.database) as (connection, now):
            yield connection, now
