"""Renew, RenewBatch and Extend, and the structs that identify a lease, which settles use too."""

from datetime import timedelta

from ...exceptions import LockLost
from ...queue.delivery.leases import renew_leases
from ...types import Lease
from ..errors import invalid_argument
from ..wire import Integer, OkResponse, Request, Response
from .context import Context, check_not_negative, duration, queue_of
from .services import ORDERS, OWN_SERVICE, QUEUE_SERVICE, rpc

MAX_RENEWED = 512

LEASE = {**ORDERS, "seq_number": 1, "lock_token": "5f0c…"}
BATCH_ITEM = {"seq_number": 2, "lock_token": "5f0c…"}
"""Parts of the examples."""


class SettleRequest(Request):
    queue: str = ""
    seq_number: Integer = 0
    lock_token: str = ""
    dead_letter_reason: str = ""
    dead_letter_description: str = ""
    delay_ms: Integer = 0


class LeaseItem(Request):
    seq_number: Integer = 0
    lock_token: str = ""


class LeaseBatchRequest(Request):
    queue: str = ""
    messages: list[LeaseItem] = []


class LeaseResult(Response, omit_defaults=True):
    seq_number: int
    ok: bool
    locked_until_ms: int = 0


class LeaseBatchResponse(Response):
    results: list[LeaseResult]


def lease_of(queue: str, item: LeaseItem | SettleRequest) -> Lease:
    """Return the lease that a request or an item of a batch names.

    A string with NUL matches no lease: PostgreSQL would reject it, and SQLite would truncate it.
    """
    if "\0" in queue + item.lock_token:
        return Lease(queue="", id=item.seq_number, lock_token="")
    return Lease(queue=queue, id=item.seq_number, lock_token=item.lock_token)


@rpc(QUEUE_SERVICE + "Renew", "listen", example=LEASE)
def renew(request: SettleRequest, context: Context) -> OkResponse:
    """Renew a lease for the lock duration of its queue."""
    _renew(request, context)
    return OkResponse(ok=True)


@rpc(QUEUE_SERVICE + "RenewBatch", "listen", example={**ORDERS, "messages": [BATCH_ITEM]})
def renew_batch(request: LeaseBatchRequest, context: Context) -> LeaseBatchResponse:
    """Renew many leases in one statement."""
    if len(request.messages) > MAX_RENEWED:
        raise invalid_argument(
            f"RenewBatch renews at most {MAX_RENEWED} leases, not {len(request.messages)}."
        )
    leases = [lease_of(request.queue, item) for item in request.messages]
    until = renew_leases(context.using, leases)
    return LeaseBatchResponse(
        results=[
            LeaseResult(seq_number=lease.id, ok=lease in until, locked_until_ms=until.get(lease, 0))
            for lease in leases
        ]
    )


class ExtendRequest(LeaseItem):
    """A lease to extend; `lock_duration_ms` 0 is the lock duration of the queue."""

    queue: str = ""
    lock_duration_ms: Integer = 0


class ExtendResponse(Response):
    """The new deadline of the lease."""

    locked_until_ms: int


@rpc(OWN_SERVICE + "Extend", "listen", example={**LEASE, "lock_duration_ms": 300_000})
def extend(request: ExtendRequest, context: Context) -> ExtendResponse:
    """Extend a lease, and return its new deadline. A lease is never shortened."""
    check_not_negative(request, "lock_duration_ms")
    lock_duration = duration(request, "lock_duration_ms") or None
    return ExtendResponse(locked_until_ms=_renew(request, context, lock_duration))


def _renew(
    request: SettleRequest | ExtendRequest, context: Context, lock_duration: timedelta | None = None
) -> int:
    """Return the new deadline of the lease; raise QueueNotFound or LockLost."""
    lease = lease_of(request.queue, request)
    until = renew_leases(context.using, [lease], lock_duration)
    if lease not in until:
        context.queues.named(queue_of(request))
        raise LockLost(request.queue, request.seq_number, "renew")
    return until[lease]
