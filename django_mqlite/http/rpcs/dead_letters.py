"""Redrive and Purge."""

from ...utils.validation import checked_text
from ..rights import check_stored_tasks
from ..wire import Integer, Request, Response
from .context import Context
from .services import ADMIN_SERVICE, ORDERS, rpc
from .validation import check_not_negative, duration, queue_of


class RedriveRequest(Request):
    queue: str = ""
    target: str = ""
    max: Integer = 0
    older_than_ms: Integer = 0
    rate_per_sec: Integer = 0
    reason: str = ""


class RedriveResponse(Response):
    moved: int


@rpc(
    ADMIN_SERVICE + "Redrive",
    "manage",
    names=["queue", "target"],
    threads="slow",
    example={**ORDERS, "max": 100},
)
def redrive(request: RedriveRequest, context: Context) -> RedriveResponse:
    """Redrive dead letters in place, or into another queue.

    Discarded messages are left alone, unless `reason` is "Discarded".
    The key needs its right on both queues, and `tasks` on the target if a dead letter is a task.
    """
    check_not_negative(request, "max", "older_than_ms", "rate_per_sec")
    queue = checked_text(queue_of(request), "queue")
    into = request.target if request.target not in ("", queue) else None
    if into is not None:
        check_stored_tasks(context.key, into, context.dead_letters.filter(queue=queue))
    moved = context.dead_letters.redrive_queue(
        queue,
        into=into,
        limit=request.max or None,
        older_than=duration(request, "older_than_ms") if request.older_than_ms else None,
        reason=request.reason or None,
        rate=min(request.rate_per_sec, 1_000_000) or None,
    )
    return RedriveResponse(moved=int(moved))


class PurgeRequest(Request):
    queue: str = ""
    max: Integer = 0
    older_than_ms: Integer = 0


class PurgeResponse(Response):
    purged: int


@rpc(
    ADMIN_SERVICE + "Purge",
    "manage",
    threads="slow",
    example={**ORDERS, "older_than_ms": 86_400_000},
)
def purge(request: PurgeRequest, context: Context) -> PurgeResponse:
    """Delete dead letters."""
    check_not_negative(request, "max", "older_than_ms")
    purged = context.dead_letters.purge_queue(
        queue_of(request),
        limit=request.max or None,
        older_than=duration(request, "older_than_ms") if request.older_than_ms else None,
        everything=not (request.max or request.older_than_ms),
    )
    return PurgeResponse(purged=int(purged))
