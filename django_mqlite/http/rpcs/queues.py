"""CreateQueue, ListQueues, Stats, Pause, Resume and DeleteQueue."""

from typing import Any

import msgspec
from django.core.exceptions import ImproperlyConfigured

from ... import timing
from ...exceptions import QueueNotFound
from ...monitoring.statistics.queues import oldest_enqueued_at
from ...types import OrderingMode
from ..errors import invalid_argument
from ..rights import is_listed
from ..wire import EmptyResponse, Integer, OkResponse, Request, Response
from .context import Context, duration, new_name, queue_of
from .services import ADMIN_SERVICE, ORDERS, OWN_SERVICE, QUEUE_SERVICE, rpc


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
    for name, off in (("max_in_flight_per_key", None), ("rate_per_key", None), ("fair", False)):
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
                rate_per_key=str(queue.rate_per_key or ""),
                fair=queue.fair,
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
    """`changed` is false if the queue was in this state already."""

    changed: bool


@rpc(OWN_SERVICE + "Pause", "manage", example=ORDERS)
def pause(request: QueueRequest, context: Context) -> ChangedResponse:
    """Stop the delivery of a queue's messages; those that are locked stay with their holders."""
    return _set_paused(request, context, paused=True)


@rpc(OWN_SERVICE + "Resume", "manage", example=ORDERS)
def resume(request: QueueRequest, context: Context) -> ChangedResponse:
    """Deliver the messages of a paused queue again."""
    return _set_paused(request, context, paused=False)


def _set_paused(request: QueueRequest, context: Context, *, paused: bool) -> ChangedResponse:
    queue = context.queues.named(queue_of(request))
    return ChangedResponse(changed=queue.pause() if paused else queue.resume())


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
