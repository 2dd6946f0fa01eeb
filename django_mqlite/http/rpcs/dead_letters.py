"""Redrive and Purge."""

from typing import Any

from django.db.models import QuerySet

from ...operations.bulk import select
from ...operations.changes import PURGE
from ...operations.dead_letters import retrying
from ...queue.support.base import require_queue
from ...queue.support.conditions import older_than
from ...utils.validation import checked_text
from ..rights import check_stored_tasks
from ..wire import Integer, Request, Response
from .context import Context, check_not_negative, duration, queue_of
from .services import ADMIN_SERVICE, ORDERS, rpc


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
    The key needs its right on both queues, and `tasks` on both if a dead letter is a task.
    """
    check_not_negative(request, "max", "older_than_ms", "rate_per_sec")
    queue = checked_text(queue_of(request), "queue")
    into = request.target if request.target not in ("", queue) else None
    if into is not None:
        for name in (into, queue):  # the key may be able to read the target
            check_stored_tasks(context.key, name, context.dead_letters.filter(queue=queue))
    letters = _selected(request, context)
    if request.reason:
        letters = letters.filter(dead_letter_reason=checked_text(request.reason, "reason"))
    rate = min(request.rate_per_sec, 1_000_000) or None
    retry = retrying(letters.db, into=into, rate=rate, discarded=bool(request.reason))
    moved = select(letters, retry, request.max or None).apply()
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
    purged = select(_selected(request, context), PURGE, request.max or None).apply()
    return PurgeResponse(purged=int(purged))


def _selected(request: RedriveRequest | PurgeRequest, context: Context) -> QuerySet[Any]:
    queue = checked_text(queue_of(request), "queue")
    require_queue(context.dead_letters.connection, queue)
    letters = context.dead_letters.filter(queue=queue)
    if not request.older_than_ms:
        return letters
    return letters.filter(older_than(duration(request, "older_than_ms")))
