"""Complete, Abandon, Reject and Defer, for one message and for batches."""

from collections.abc import Iterable

from ...exceptions import LeaseOperation, LockLost
from ...queue.delivery.settle import settle_each
from ...types import Abandonment, Completion, Deferral, Outcome, Rejection
from ..errors import invalid_argument
from ..limits import MAX_FAILED
from ..wire import Integer, OkResponse, Request
from .context import Context, check_not_negative, duration
from .leases import (
    BATCH_ITEM,
    LEASE,
    LeaseBatchRequest,
    LeaseBatchResponse,
    LeaseItem,
    LeaseResult,
    SettleRequest,
    lease_of,
)
from .services import ORDERS, OWN_SERVICE, QUEUE_SERVICE, rpc

REASON = {"dead_letter_reason": "NoAddress", "dead_letter_description": "the customer moved"}


@rpc(QUEUE_SERVICE + "Complete", "listen", example=LEASE)
def complete(request: SettleRequest, context: Context) -> OkResponse:
    """Complete a message."""
    return _settle(request, context, "complete", Completion())


@rpc(QUEUE_SERVICE + "Abandon", "listen", example={**LEASE, "delay_ms": 0})
def abandon(request: SettleRequest, context: Context) -> OkResponse:
    """Return a message to its queue, at once or after a delay."""
    duration(request, "delay_ms")
    return _settle(request, context, "abandon", Abandonment(delay_ms=max(request.delay_ms, 0)))


@rpc(QUEUE_SERVICE + "Reject", "listen", example={**LEASE, **REASON})
def reject(request: SettleRequest, context: Context) -> OkResponse:
    """Dead-letter a message."""
    return _settle(request, context, "reject", _rejection(request))


@rpc(QUEUE_SERVICE + "Defer", "listen", example=LEASE)
def defer(request: SettleRequest, context: Context) -> OkResponse:
    """Set a message aside."""
    return _settle(request, context, "defer", Deferral())


def _settle(
    request: SettleRequest, context: Context, operation: LeaseOperation, outcome: Outcome
) -> OkResponse:
    lease = lease_of(request.queue, request)
    if not settle_each(context.using, [(lease, outcome, None)])[0]:
        raise LockLost(request.queue, request.seq_number, operation)
    return OkResponse(ok=True)


@rpc(QUEUE_SERVICE + "CompleteBatch", "listen", example={**ORDERS, "messages": [BATCH_ITEM]})
def complete_batch(request: LeaseBatchRequest, context: Context) -> LeaseBatchResponse:
    """Complete many messages in one transaction."""
    deliveries = [(lease_of(request.queue, item), Completion(), None) for item in request.messages]
    return _results(request.messages, settle_each(context.using, deliveries))


class AbandonedLease(LeaseItem):
    """A lease to give back. `error` is recorded with the message."""

    delay_ms: Integer = 0
    backoff: bool = False
    error: str = ""


class AbandonBatchRequest(Request):
    """Leases of one queue."""

    queue: str = ""
    messages: list[AbandonedLease] = []


@rpc(
    OWN_SERVICE + "AbandonBatch",
    "listen",
    max_items=MAX_FAILED,
    example={**ORDERS, "messages": [{**BATCH_ITEM, "error": "the printer is offline"}]},
)
def abandon_batch(request: AbandonBatchRequest, context: Context) -> LeaseBatchResponse:
    """Return many messages to their queue in one transaction.

    Each comes back after its `delay_ms`, or after the backoff of the queue if `backoff` is true.
    """
    deliveries = [
        (lease_of(request.queue, item), _abandonment(item), item.error or None)
        for item in request.messages
    ]
    return _results(request.messages, settle_each(context.using, deliveries))


def _abandonment(item: AbandonedLease) -> Abandonment:
    check_not_negative(item, "delay_ms")
    duration(item, "delay_ms")
    if item.backoff and item.delay_ms:
        raise invalid_argument("Send either delay_ms or backoff, not both.")
    return Abandonment(delay_ms=None if item.backoff else item.delay_ms)


class RejectedLease(LeaseItem):
    """A message to dead-letter."""

    dead_letter_reason: str = ""
    dead_letter_description: str = ""


class RejectBatchRequest(Request):
    """Leases of one queue."""

    queue: str = ""
    messages: list[RejectedLease] = []


@rpc(
    OWN_SERVICE + "RejectBatch",
    "listen",
    max_items=MAX_FAILED,
    example={**ORDERS, "messages": [{**BATCH_ITEM, **REASON}]},
)
def reject_batch(request: RejectBatchRequest, context: Context) -> LeaseBatchResponse:
    """Dead-letter many messages in one transaction."""
    deliveries = [
        (lease_of(request.queue, item), _rejection(item), None) for item in request.messages
    ]
    return _results(request.messages, settle_each(context.using, deliveries))


def _rejection(item: RejectedLease | SettleRequest) -> Rejection:
    return Rejection(
        reason=item.dead_letter_reason or "AppRequested",
        description=item.dead_letter_description,
    )


def _results(items: Iterable[LeaseItem], held: Iterable[bool]) -> LeaseBatchResponse:
    return LeaseBatchResponse(
        results=[
            LeaseResult(seq_number=item.seq_number, ok=ok)
            for item, ok in zip(items, held, strict=True)
        ]
    )
