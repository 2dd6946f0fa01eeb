"""CreateQueue, ListQueues, Stats, Pause, Resume and DeleteQueue."""

from datetime import datetime, timedelta
from typing import Any

import msgspec
from django.core.exceptions import ImproperlyConfigured

from ... import timing
from ...exceptions import QueueNotFound
from ...message import LAST_VISIBLE_AT
from ...monitoring.statistics.queues import oldest_enqueued_at
from ...types import OrderingMode, rates_of
from ..errors import invalid_argument
from ..rights import is_listed
from ..wire import EmptyResponse, Integer, OkResponse, Request, Response
from .context import Context, check_not_negative, duration, new_name, queue_of
from .services import ADMIN_SERVICE, ORDERS, OWN_SERVICE, QUEUE_SERVICE, rpc

RATES = ("rate", "cost_rate", "rate_per_key", "cost_rate_per_key")
LIMITS = {**dict.fromkeys(("max_in_flight", "max_in_flight_per_key", *RATES)), "fair": False}
"""The options that keep their values unless a request has them, each with its value for "off"."""


class QueueConfig(Request):
    kind: str = ""
    lock_duration_ms: Integer = 0
    max_delivery_count: Integer = 0
    default_ttl_ms: Integer = 0
    dead_letter_on_expire: bool | None = None
    dedup_window_ms: Integer = 0
    ordering_mode: str = ""
    dlq_max_age_ms: Integer = 0
    dlq_max_count: Integer = 0
    dlq_max_bytes: Integer = 0
    max_in_flight_per_key: Integer | None = None
    rate_per_key: str | None = None
    fair: bool | None = None
    max_in_flight: Integer | None = None
    rate: str | None = None
    cost_rate: str | None = None
    cost_rate_per_key: str | None = None


class CreateQueueRequest(Request):
    name: str = ""
    config: QueueConfig = msgspec.field(default_factory=QueueConfig)


@rpc(
    ADMIN_SERVICE + "CreateQueue",
    "manage",
    names=["name"],
    example={"name": "orders", "config": {"lock_duration_ms": 60_000, "max_delivery_count": 5}},
)
def create_queue(request: CreateQueueRequest, context: Context) -> EmptyResponse:
    """Create a queue, or overwrite the options that the wire has."""
    config = request.config
    kind, mode = config.kind or "queue", config.ordering_mode or OrderingMode.STANDARD
    if mode not in set(OrderingMode):
        raise invalid_argument(
            f"ordering_mode must be one of {', '.join(OrderingMode)}, not {mode!r}."
        )
    options: dict[str, Any] = {
        "ordering_mode": mode,
        "lock_duration": duration(config, "lock_duration_ms") or 30,
        "max_attempts": config.max_delivery_count if config.max_delivery_count > 0 else 10,
        "default_ttl": duration(config, "default_ttl_ms"),
        "fail_on_expire": config.dead_letter_on_expire is not False,
        "dedup_window": duration(config, "dedup_window_ms"),
    }
    bounds = {
        "failed_max_age": config.dlq_max_age_ms,
        "failed_max_count": config.dlq_max_count,
        "failed_max_bytes": config.dlq_max_bytes,
    }
    for name, bound in bounds.items():
        options[name] = (bound if bound > 0 else None) if bound else "inherit"
    if config.dlq_max_age_ms > 0:
        options["failed_max_age"] = duration(config, "dlq_max_age_ms")
    for name, off in LIMITS.items():
        if (value := getattr(config, name)) is not None:  # mqlite's clients lack these fields
            options[name] = value or off
    try:
        context.queues.create_or_configure(new_name(request), kind=kind, **options)
    except ImproperlyConfigured as error:
        raise invalid_argument(str(error)) from error
    return EmptyResponse()


class QueueInfo(Response, omit_defaults=True):
    name: str
    kind: str
    lock_duration_ms: int
    max_delivery_count: int
    default_ttl_ms: int
    dedup_window_ms: int
    max_in_flight_per_key: int = 0
    rate_per_key: str = ""
    fair: bool = False
    max_in_flight: int = 0
    rate: str = ""
    cost_rate: str = ""
    cost_rate_per_key: str = ""


class ListQueuesResponse(Response):
    queues: list[QueueInfo]


@rpc(ADMIN_SERVICE + "ListQueues", "manage", or_right="monitor", names=[], threads="read")
def list_queues(request: None, context: Context) -> ListQueuesResponse:
    """List the queues that the key may manage or monitor, sorted by name."""
    return ListQueuesResponse(
        queues=[
            QueueInfo(
                name=queue.name,
                kind=queue.kind,
                lock_duration_ms=queue.lock_duration_ms,
                max_delivery_count=queue.max_delivery_count,
                default_ttl_ms=queue.default_ttl_ms,
                dedup_window_ms=queue.dedup_window_ms,
                max_in_flight_per_key=queue.max_in_flight_per_key,
                fair=queue.fair,
                max_in_flight=queue.max_in_flight,
                **{name: str(rates) for name, rates in rates_of(queue).items()},
            )
            for queue in context.queues.order_by("name")
            if is_listed(context.key, queue.name)
        ]
    )


class QueueRequest(Request):
    queue: str = ""


class StatsResponse(Response):
    queue: str
    active: int
    locked: int
    deferred: int
    scheduled: int
    dead_lettered: int
    total: int
    oldest_message_age_ms: int


@rpc(QUEUE_SERVICE + "Stats", "listen", or_right="monitor", threads="read", example=ORDERS)
def stats(request: QueueRequest, context: Context) -> StatsResponse:
    """Count the messages of a queue."""
    queue = queue_of(request)
    counts = context.queues.stats_of(queue).counts
    oldest = oldest_enqueued_at(context.using, queue)
    return StatsResponse(
        queue=queue,
        active=counts["active"],
        locked=counts["locked"],
        deferred=counts["deferred"],
        scheduled=counts["scheduled"],
        dead_lettered=counts["dead_lettered"],
        total=sum(counts.values()),
        oldest_message_age_ms=0 if oldest is None else max(0, timing.now_ms() - oldest),
    )


class ChangedResponse(Response):
    """`changed` is false if the queue, the key or the group was in this state already."""

    changed: bool


class ResumeRequest(Request):
    """A whole queue, or one of its limit keys or groups."""

    queue: str = ""
    # Not "" by default: a client's unset variable must not pause or resume the whole queue.
    key: str | None = None
    group: str | None = None


class PauseRequest(ResumeRequest):
    """A whole queue, or one of its limit keys or groups, with the end of the pause."""

    until_ms: Integer = 0
    duration_ms: Integer = 0
    reason: str = ""


@rpc(OWN_SERVICE + "Pause", "manage", example=ORDERS)
def pause(request: PauseRequest, context: Context) -> ChangedResponse:
    """Stop the delivery of a queue's messages; those that are locked stay with their holders.

    A second request replaces the end, and the reason if it has one.
    """
    queue, until = context.queues.named(queue_of(request)), _end_of(request)
    changed = queue.pause(key=request.key, group=request.group, until=until, reason=request.reason)
    return ChangedResponse(changed=changed)


def _end_of(request: PauseRequest) -> datetime | timedelta | None:
    check_not_negative(request, "until_ms", "duration_ms")
    if request.until_ms and request.duration_ms:
        raise invalid_argument("Send either until_ms or duration_ms, not both.")
    if request.until_ms and not timing.now_ms() < request.until_ms <= LAST_VISIBLE_AT:
        raise invalid_argument("until_ms must be a time in the future, before the year 9000.")
    return timing.moment(request.until_ms) or duration(request, "duration_ms") or None


@rpc(OWN_SERVICE + "Resume", "manage", example=ORDERS)
def resume(request: ResumeRequest, context: Context) -> ChangedResponse:
    """Deliver the messages of a paused queue, limit key or group again.

    Each of them is resumed separately, so another pause may still hold a message.
    """
    queue = context.queues.named(queue_of(request))
    return ChangedResponse(changed=queue.resume(key=request.key, group=request.group))


class DeleteQueueRequest(Request):
    """A queue to delete; `everything` also deletes unfinished messages and dead letters."""

    name: str = ""
    everything: bool = False


@rpc(
    OWN_SERVICE + "DeleteQueue",
    "manage",
    names=["name"],
    threads="slow",
    example={"name": "orders", "everything": True},
)
def delete_queue(request: DeleteQueueRequest, context: Context) -> OkResponse:
    """Delete a queue. One with unfinished messages or dead letters needs `everything`."""
    name = queue_of(request, "name")
    if not context.queues.delete_queue(name, everything=request.everything):
        raise QueueNotFound(name)
    return OkResponse(ok=True)
