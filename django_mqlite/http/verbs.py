"""The RPCs: each is a function from a request to a response that calls one of our verbs."""

import time
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, replace
from datetime import timedelta
from functools import cache
from typing import Any, Literal

from django.core.exceptions import ImproperlyConfigured
from django.db import connections
from django.db.models import TextField
from django.db.models.functions import Cast, Coalesce, Length

from .. import __version__, timing
from ..conf import get_settings
from ..exceptions import (
    GroupRequired,
    LeaseVerb,
    LockLost,
    MessageTooLarge,
    QueueNotFound,
)
from ..message import FROM_OUTSIDE, LAST_VISIBLE_AT, ORIGIN, Draft, MessageOptions, new_message
from ..models import DeadLetter, Message, MetaEntry, Queue, Subscription
from ..timing import MAX_DURATION_MS, epoch_ms
from ..tracing import has_provider, within_trace
from ..types import (
    Abandonment,
    Completion,
    Deferral,
    Lease,
    OrderingMode,
    Outcome,
    Rejection,
    Right,
    State,
    patterns_of,
)
from ..utils.validation import checked_text, optional_text
from ..verbs.routing import Publication
from ..verbs.storage import DatabaseFile, DatabaseServer, storage
from ..verbs.support.base import runs_foreign_code
from ..verbs.topic_filters import FilterVariables, check_filter, evaluate, filter_variables
from . import wire
from .errors import Refusal, invalid_argument, no_queue
from .expr.parser import translate
from .keys import Key
from .limits import MAX_ANSWER_BYTES, MAX_ITEMS, count_fitting
from .rights import check_right, check_sent_tasks, check_stored_tasks, denied, is_reserved
from .sending import Postponed, store

MAX_MESSAGES = 256
MAX_PEEKED = 1_000
DEFAULT_PEEKED = 32
MAX_RENEWED = 512
MAX_WAIT_MS = 20_000

MAX_MERGED_BYTES = 16 * 1024
"""The largest body that shares a statement, so that the statement stays short."""

TEXTS = ("message_id", "correlation_id", "reply_to", "group_id", "content_type", "subject")

RECEIVE_AND_DELETE = 1
"""The receive mode without a lease; any other value means a lease."""


@dataclass(slots=True, kw_only=True)  # frozen dataclasses are slow to create
class Context:
    """The database, the key and the broker's state, which an RPC needs besides its request."""

    using: str
    key: Key
    has_auth: bool
    started_at: float
    trace: Mapping[str, str]
    """The headers `traceparent` and `tracestate` of the request."""

    shares_writer: bool = False
    """True if other requests wait while this one runs."""

    publication: Publication | None = None
    """The results of filters, for the repetition of a postponed Send."""

    @property
    def messages(self) -> Any:
        return _manager(Message, self.using)

    @property
    def queues(self) -> Any:
        return _manager(Queue, self.using)

    @property
    def dead_letters(self) -> Any:
        return _manager(DeadLetter, self.using)

    @property
    def subscriptions(self) -> Any:
        return _manager(Subscription, self.using)


@cache
def _manager(model: Any, using: str) -> Any:
    """Return the manager of the model for this database; Django would copy it at each call."""
    return model.objects.db_manager(using)


def duration(request: Any, field: str) -> timedelta:
    """Return the duration in this field of milliseconds, 0 if negative; raise if it is too long."""
    milliseconds: int = getattr(request, field)
    if milliseconds > MAX_DURATION_MS:
        raise invalid_argument(f"{field} must be at most {MAX_DURATION_MS}, not {milliseconds}.")
    return timedelta(milliseconds=max(milliseconds, 0))


def queue_of(request: Any, field: str = "queue") -> str:
    """Return the name of the queue; raise an error if it is empty, because no queue has it."""
    name: str = getattr(request, field)
    if not name:
        raise no_queue(name)
    return name


def new_name(request: Any, field: str = "name") -> str:
    """Return the name to create in this field; raise an error if it is empty."""
    name: str = getattr(request, field)
    if not name:
        raise invalid_argument(f"{field} is empty: send a name.")
    return name


# Sending


def send(request: wire.SendRequest, context: Context) -> wire.SendResponse:
    """Store the messages in a queue, or copy them into the subscriptions of a topic."""
    if request.scheduled_enqueue_time_ms < 0:
        future(request.scheduled_enqueue_time_ms)
    if not request.messages:
        return wire.SendResponse(seq_numbers=None)
    common = _common_options(request)
    drafts = [Draft(message.body, **message_texts(message)) for message in request.messages]
    stored = store(context, queue_of(request), drafts, common)
    return wire.SendResponse(seq_numbers=[getattr(message, "pk", 0) for message in stored])


def can_send_together(request: Any, context: Context) -> bool:
    """Return whether the request sends one small message, without options or a trace of its own."""
    return (
        isinstance(request, wire.SendRequest)
        and len(request.messages) == 1
        and len(request.messages[0].body) <= MAX_MERGED_BYTES
        and not (request.scheduled_enqueue_time_ms or request.ttl_ms or context.trace)
        and not has_provider()
    )


def send_together(calls: list[tuple[wire.SendRequest, Context]]) -> list[wire.SendResponse | None]:
    """Store the messages of requests to one queue in one statement; return their responses.

    None means that the message was not stored: the caller retries it with send().
    """
    first, context = calls[0]
    unsent: list[wire.SendResponse | None] = [None] * len(calls)
    if runs_foreign_code():  # which could raise after the commit
        return unsent
    messages = [request.messages[0] for request, _ in calls]
    try:
        merged = wire.SendRequest(queue=first.queue, messages=messages)
        numbers = send(merged, replace(context)).seq_numbers  # a copy, for its own publication
    except (ValueError, Postponed, Refusal, QueueNotFound, GroupRequired, MessageTooLarge):
        return unsent
    return [wire.SendResponse(seq_numbers=[n]) if n else None for n in numbers or ()]


def _common_options(request: wire.SendRequest) -> MessageOptions:
    options: MessageOptions = {}
    if request.scheduled_enqueue_time_ms:
        options["visible_at"] = future(request.scheduled_enqueue_time_ms)
    if request.ttl_ms > 0:
        options["ttl"] = duration(request, "ttl_ms")
    return options


def future(epoch_milliseconds: int) -> Any:
    """Return the moment; raise an error unless it is a valid time in the future."""
    if not timing.now_ms() < epoch_milliseconds <= LAST_VISIBLE_AT:
        raise invalid_argument(
            "scheduled_enqueue_time_ms must be a time in the future, before the year 9000."
        )
    return timing.moment(epoch_milliseconds)


def message_texts(message: Any) -> MessageOptions:
    """Return the options that a message of the wire has: its texts and properties."""
    properties = message.properties
    if is_reserved(message.content_type):
        properties = {**properties, ORIGIN: FROM_OUTSIDE}
    return {
        "message_id": message.message_id or None,
        "correlation_id": message.correlation_id or None,
        "reply_to": message.reply_to or None,
        "group_id": message.group_id or None,
        "content_type": message.content_type or None,
        "subject": message.subject or None,
        "properties": properties or None,
    }


# Receiving


def receive(request: wire.ReceiveRequest, context: Context) -> wire.MessagesResponse:
    """Claim messages.

    If there are none, the server repeats the claim for up to `wait_time_ms`.
    """
    queue = queue_of(request)
    limit = min(request.max_messages, MAX_MESSAGES) if request.max_messages > 0 else 1
    attempt_id = optional_text(request.receive_attempt_id or None, "receive_attempt_id")
    claim: dict[str, Any] = {
        "limit": limit,
        "attempt_id": attempt_id,
        "max_bytes": MAX_ANSWER_BYTES,
    }
    if request.receive_mode != RECEIVE_AND_DELETE:
        messages = context.messages.claim(queue, worker=f"http:{context.key.name}", **claim)
        return wire.MessagesResponse(messages=[_received(message) for message in messages])
    messages = context.messages.claim_and_delete(queue, **claim)
    return wire.MessagesResponse(messages=[_received(message) for message in messages])


def wait_seconds(request: wire.ReceiveRequest) -> float:
    """Return how long the request waits for messages."""
    return min(max(request.wait_time_ms, 0), MAX_WAIT_MS) / 1000


def receive_deferred(
    request: wire.ReceiveDeferredRequest, context: Context
) -> wire.MessagesResponse:
    """Claim deferred messages, in the order in which the request names them."""
    queue = checked_text(queue_of(request), "queue")
    numbers = list(dict.fromkeys(request.seq_numbers))
    sizes = _deferred_sizes(context, queue, numbers)
    numbers = numbers[: count_fitting(sizes.get(number, 0) for number in numbers)]
    messages = context.messages.claim_deferred(queue, numbers, worker=f"http:{context.key.name}")
    by_id = {message.pk: message for message in messages}
    return wire.MessagesResponse(
        messages=[_received(by_id[number]) for number in numbers if number in by_id]
    )


def _deferred_sizes(context: Context, queue: str, numbers: list[int]) -> dict[int, int]:
    """Return the sizes of those messages that can be claimed, by number."""
    texts = (Cast(name, TextField()) for name in ("properties", *TEXTS))
    size = sum((Coalesce(Length(text), 0) for text in texts), Length("body"))
    # Only by number, because the index of the queue would make the query scan its messages.
    rows = context.messages.filter(pk__in=numbers).order_by()
    return {
        number: size
        for number, size, *facts in rows.values_list("pk", size, "queue", "state", "blocked")
        if facts == [queue, State.DEFERRED, False]
    }


def _received(message: Any, *, kind: type[wire.Message] = wire.Message, **facts: Any) -> Any:
    return kind(
        seq_number=message.pk,
        body=bytes(message.body),
        message_id=message.message_id or "",
        correlation_id=message.correlation_id or "",
        reply_to=message.reply_to or "",
        group_id=message.group_id or "",
        content_type=message.content_type or "",
        subject=message.subject or "",
        properties=_properties(message.properties),
        enqueued_at_ms=milliseconds_of(message.enqueued_at),
        delivery_count=message.delivery_count,
        **{
            "locked_until_ms": milliseconds_of(message.locked_until),
            "lock_token": message.claimed_token or "",
            **facts,
        },
    )


def milliseconds_of(at: Any) -> int:
    """Return the moment in epoch milliseconds, 0 for None."""
    return 0 if at is None else epoch_ms(at)


def _properties(properties: Any) -> dict[str, str]:
    """Return the properties as text, even if another program wrote other values."""
    if not isinstance(properties, dict):
        return {}
    return {
        key: value if isinstance(value, str) else str(value) for key, value in properties.items()
    }


# Settling


def lease_of(queue: str, item: Any) -> Lease:
    """Return the lease that a request or an item of a batch names.

    A string with NUL matches no lease: PostgreSQL would reject it, and SQLite would truncate it.
    """
    if "\0" in queue + item.lock_token:
        return Lease(queue="", id=item.seq_number, lock_token="")
    return Lease(queue=queue, id=item.seq_number, lock_token=item.lock_token)


def _settle(
    request: wire.SettleRequest, context: Context, verb: LeaseVerb, outcome: Outcome
) -> wire.OkResponse:
    lease = lease_of(request.queue, request)
    if not context.messages.settle_leases([lease], outcome)[0]:
        raise LockLost(request.queue, request.seq_number, verb)
    return wire.OkResponse(ok=True)


def complete(request: wire.SettleRequest, context: Context) -> wire.OkResponse:
    """Complete a message."""
    return _settle(request, context, "complete", Completion())


def abandon(request: wire.SettleRequest, context: Context) -> wire.OkResponse:
    """Return a message to its queue, at once or after a delay."""
    duration(request, "delay_ms")
    return _settle(request, context, "abandon", Abandonment(delay_ms=max(request.delay_ms, 0)))


def reject(request: wire.SettleRequest, context: Context) -> wire.OkResponse:
    """Dead-letter a message."""
    rejection = Rejection(
        reason=request.dead_letter_reason or "AppRequested",
        description=request.dead_letter_description,
    )
    return _settle(request, context, "reject", rejection)


def defer(request: wire.SettleRequest, context: Context) -> wire.OkResponse:
    """Set a message aside."""
    return _settle(request, context, "defer", Deferral())


def renew(request: wire.SettleRequest, context: Context) -> wire.OkResponse:
    """Renew a lease for the lock duration of its queue."""
    lease = lease_of(request.queue, request)
    if not context.messages.renew_leases([lease]):
        context.queues.named(queue_of(request))
        raise LockLost(request.queue, request.seq_number, "renew")
    return wire.OkResponse(ok=True)


def complete_batch(request: wire.LeaseBatchRequest, context: Context) -> wire.LeaseBatchResponse:
    """Complete many messages in one transaction."""
    held = context.messages.settle_leases(_leases(request), Completion())
    return wire.LeaseBatchResponse(
        results=[
            wire.LeaseResult(seq_number=item.seq_number, ok=ok)
            for item, ok in zip(request.messages, held, strict=True)
        ]
    )


def renew_batch(request: wire.LeaseBatchRequest, context: Context) -> wire.LeaseBatchResponse:
    """Renew many leases in one statement."""
    if len(request.messages) > MAX_RENEWED:
        raise invalid_argument(
            f"RenewBatch renews at most {MAX_RENEWED} leases, not {len(request.messages)}."
        )
    leases = _leases(request)
    until = context.messages.renew_leases(leases)
    return wire.LeaseBatchResponse(
        results=[
            wire.LeaseResult(
                seq_number=lease.id, ok=lease in until, locked_until_ms=until.get(lease, 0)
            )
            for lease in leases
        ]
    )


def _leases(request: wire.LeaseBatchRequest) -> list[Lease]:
    return [lease_of(request.queue, item) for item in request.messages]


def cancel(request: wire.CancelRequest, context: Context) -> wire.OkResponse:
    """Delete a scheduled message that was never delivered."""
    queue = checked_text(queue_of(request), "queue")
    if not context.messages.cancel(request.seq_number, queue=queue):
        raise Refusal(
            404,
            "not_found",
            f"Queue {queue!r} has no scheduled message #{request.seq_number} that was never "
            "delivered.",
        )
    return wire.OkResponse(ok=True)


# Looking


def peek(request: wire.PeekRequest, context: Context) -> wire.MessagesResponse:
    """Return messages by number, without a lease; none for an unknown queue or state."""
    if not request.queue or (request.state and request.state not in set(State)):
        return wire.MessagesResponse(messages=[])
    try:
        messages = context.messages.browse(
            request.queue,
            from_id=request.from_seq,
            state=request.state or None,
            limit=min(request.max, MAX_PEEKED) if request.max > 0 else DEFAULT_PEEKED,
            max_bytes=MAX_ANSWER_BYTES,
        )
    except QueueNotFound:
        messages = []
    count = count_fitting(len(m.body) + len(str(m.properties or "")) for m in messages)
    return wire.MessagesResponse(messages=[peeked(message) for message in messages[:count]])


def peeked(message: Any, *, kind: type[wire.Message] = wire.Message, **facts: Any) -> Any:
    """Return a message as it is without its lock token, as an object of this kind."""
    return _received(
        message,
        kind=kind,
        lock_token="",
        state=message.state,
        visible_at_ms=milliseconds_of(message.visible_at),
        expires_at_ms=milliseconds_of(message.expires_at),
        dead_letter_reason=message.dead_letter_reason or "",
        dead_letter_description=message.dead_letter_description or "",
        **facts,
    )


def stats(request: wire.QueueRequest, context: Context) -> wire.StatsResponse:
    """Count the messages of a queue."""
    queue = queue_of(request)
    counts = context.queues.stats_of(queue).counts
    oldest = context.queues.oldest_enqueued_at(queue)
    return wire.StatsResponse(
        queue=queue,
        active=counts["active"],
        locked=counts["locked"],
        deferred=counts["deferred"],
        scheduled=counts["scheduled"],
        dead_lettered=counts["dead_lettered"],
        total=sum(counts.values()),
        oldest_message_age_ms=0 if oldest is None else max(0, timing.now_ms() - oldest),
    )


# Administration


def create_queue(request: wire.CreateQueueRequest, context: Context) -> wire.EmptyResponse:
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
        "max_delivery_count": config.max_delivery_count if config.max_delivery_count > 0 else 10,
        "default_ttl": duration(config, "default_ttl_ms"),
        "dead_letter_on_expire": config.dead_letter_on_expire is not False,
        "dedup_window": duration(config, "dedup_window_ms"),
    }
    bounds = {
        "dlq_max_age": config.dlq_max_age_ms,
        "dlq_max_count": config.dlq_max_count,
        "dlq_max_bytes": config.dlq_max_bytes,
    }
    for name, bound in bounds.items():
        options[name] = (bound if bound > 0 else None) if bound else "inherit"
    if config.dlq_max_age_ms > 0:
        options["dlq_max_age"] = duration(config, "dlq_max_age_ms")
    try:
        context.queues.create_or_configure(new_name(request), kind=kind, **options)
    except ImproperlyConfigured as error:
        raise invalid_argument(str(error)) from error
    return wire.EmptyResponse()


def subscribe(request: wire.SubscribeRequest, context: Context) -> wire.EmptyResponse:
    """Subscribe a queue to a topic, or replace the filter of its subscription.

    It creates the queue, or adopts one of the kind `subscription` that belongs to no topic. The key
    needs its right on both the topic and the queue.
    """
    expression = request.filter.expr if request.filter else ""
    context.subscriptions.subscribe(
        new_name(request, "topic"),
        new_name(request),
        filter=translate(expression),
        expression=expression,
    )
    return wire.EmptyResponse()


def list_queues(request: None, context: Context) -> wire.ListQueuesResponse:
    """List the queues that the key may manage or monitor, sorted by name."""
    return wire.ListQueuesResponse(
        queues=[
            wire.QueueInfo(
                name=queue.name,
                kind=queue.kind,
                lock_duration_ms=queue.lock_duration_ms,
                max_delivery_count=queue.max_delivery_count,
                default_ttl_ms=queue.default_ttl_ms,
                dedup_window_ms=queue.dedup_window_ms,
            )
            for queue in context.queues.using(context.using).order_by("name")
            if _is_listed(queue.name, context.key)
        ]
    )


def list_subscriptions(request: None, context: Context) -> wire.ListSubscriptionsResponse:
    """List the subscriptions that the key may manage or monitor, sorted by topic and name."""
    rows = context.subscriptions.using(context.using).order_by("topic", "subscription")
    return wire.ListSubscriptionsResponse(
        subscriptions=[
            wire.SubscriptionInfo(
                topic=row.topic, name=row.subscription, expr=row.expression or row.filter
            )
            for row in rows
            if _is_listed(row.subscription, context.key)
        ]
    )


def _is_listed(name: str, key: Key) -> bool:
    return key.allows("manage", name) or key.allows("monitor", name)


def test_filter(request: wire.TestFilterRequest, context: Context) -> wire.TestFilterResponse:
    """Check a filter, and evaluate it for a sample message.

    The key needs its right on at least one queue. An exceeded limit is reported in `error`.
    """
    if not patterns_of(context.key.rights, "manage"):
        raise denied(context.key, "manage", "any queue")
    try:
        filter = translate(request.expr)
        check_filter(filter, translated=True)
    except ValueError as error:
        return wire.TestFilterResponse(valid=False, error=str(error), ran=False, matched=False)
    if request.message is None:
        return wire.TestFilterResponse(valid=True, ran=False, matched=False)
    try:
        matched = evaluate(filter, _sample_variables(request.message))
    except (ImproperlyConfigured, MessageTooLarge):
        raise
    except Exception as error:  # noqa: BLE001 - whatever an expression raises is the answer
        return wire.TestFilterResponse(valid=True, error=str(error), ran=True, matched=False)
    return wire.TestFilterResponse(valid=True, ran=True, matched=matched)


def _sample_variables(message: wire.Message) -> FilterVariables:
    enqueued_at = message.enqueued_at_ms or timing.now_ms()
    largest = get_settings().max_body_bytes
    new = new_message("sample", message.body, max_body_bytes=largest, **message_texts(message))
    variables = filter_variables(new, now=enqueued_at)
    variables["visible_at"] = timing.moment(message.visible_at_ms or enqueued_at)
    return variables


def redrive(request: wire.RedriveRequest, context: Context) -> wire.RedriveResponse:
    """Redrive dead letters in place, or into another queue.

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
        rate=min(request.rate_per_sec, 1_000_000) or None,
    )
    return wire.RedriveResponse(moved=int(moved))


def purge(request: wire.PurgeRequest, context: Context) -> wire.PurgeResponse:
    """Delete dead letters."""
    check_not_negative(request, "max", "older_than_ms")
    purged = context.dead_letters.purge_queue(
        queue_of(request),
        limit=request.max or None,
        older_than=duration(request, "older_than_ms") if request.older_than_ms else None,
        everything=not (request.max or request.older_than_ms),
    )
    return wire.PurgeResponse(purged=int(purged))


def check_not_negative(request: Any, *names: str) -> None:
    """Raise an error if one of these fields is negative."""
    for name in names:
        if getattr(request, name) < 0:
            raise invalid_argument(f"{name} must not be negative.")


def _backend(facts: DatabaseFile | DatabaseServer) -> str:
    if isinstance(facts, DatabaseServer):
        return "postgresql"
    return "memory" if facts.path is None else "local file"


def status(request: None, context: Context) -> wire.StatusResponse:
    """Describe the broker and its database."""
    started = time.perf_counter()
    with connections[context.using].cursor() as cursor:
        cursor.execute("SELECT 1")
        cursor.fetchall()
    ping = time.perf_counter() - started
    facts = storage(context.using)
    schema = MetaEntry.objects.using(context.using).filter(key="schema").first()
    return wire.StatusResponse(
        version=__version__,
        backend=_backend(facts),
        remote=isinstance(facts, DatabaseServer),
        location=facts.location,
        schema_version=schema.value if schema else "",
        ping_ms=int(ping * 1000),
        db_size_bytes=facts.size + getattr(facts, "wal_size", 0),
        queues=context.queues.using(context.using).count(),
        subscriptions=context.subscriptions.using(context.using).count(),
        uptime_ms=int((time.monotonic() - context.started_at) * 1000),
        auth=context.has_auth,
    )


# The table

Lane = Literal["write", "read", "slow"]
"""Short writes share commits. Reads have their own threads, and so has work that may take long."""


def _queue_of(request: Any) -> Iterable[str]:
    return (request.queue,)


def _none(request: Any) -> Iterable[str]:
    return ()


@dataclass(frozen=True, slots=True, kw_only=True)
class Rpc:
    """A remote procedure: its path, its function, and the right that it needs for which names."""

    path: str
    run: Callable[[Any, Context], wire.Response]
    decode: Callable[[bytes], Any] | None
    right: Right
    or_right: Right | None = None
    """Another right that is enough."""

    names: Callable[[Any], Iterable[str | None]] = _queue_of
    """The queues and topics that a request uses; None means every queue."""

    lane: Lane = "write"
    max_items: int = MAX_ITEMS

    def call(self, request: Any, context: Context) -> Any:
        """Run the procedure in the trace of its request, and return its response."""
        if not context.trace:
            return self.run(request, context)
        with within_trace(context.trace):
            return self.run(request, context)

    def check_rights(self, request: Any, key: Key) -> None:
        """Raise an error that names the first right that the key does not have."""
        for name in self.names(request):
            if name != "" and not (self.or_right and key.allows(self.or_right, name)):
                check_right(key, self.right, name)
        if self.right == "send":
            check_sent_tasks(key, request.queue, getattr(request, "messages", ()))


def _monitored(rpc: Rpc) -> Rpc:
    return replace(rpc, or_right="monitor")


def _queue_rpc(method: str, kind: Any, run: Any, right: Right, lane: Lane = "write") -> Rpc:
    path = f"/mqlite.v1.QueueService/{method}"
    return Rpc(path=path, run=run, decode=wire.Decoder(kind), right=right, lane=lane)


def _admin_rpc(method: str, kind: Any, run: Any, names: Any = _none, lane: Lane = "read") -> Rpc:
    return Rpc(
        path=f"/mqlite.v1.AdminService/{method}",
        run=run,
        decode=wire.Decoder(kind) if kind else None,
        right="manage",
        names=names,
        lane=lane,
    )


RECEIVE = _queue_rpc("Receive", wire.ReceiveRequest, receive, "listen")

RPCS = {
    rpc.path: rpc
    for rpc in (
        _queue_rpc("Send", wire.SendRequest, send, "send"),
        RECEIVE,
        _queue_rpc("Complete", wire.SettleRequest, complete, "listen"),
        _queue_rpc("CompleteBatch", wire.LeaseBatchRequest, complete_batch, "listen"),
        _queue_rpc("RenewBatch", wire.LeaseBatchRequest, renew_batch, "listen"),
        _queue_rpc("Abandon", wire.SettleRequest, abandon, "listen"),
        _queue_rpc("Reject", wire.SettleRequest, reject, "listen"),
        _queue_rpc("Defer", wire.SettleRequest, defer, "listen"),
        _queue_rpc("ReceiveDeferred", wire.ReceiveDeferredRequest, receive_deferred, "listen"),
        _queue_rpc("Renew", wire.SettleRequest, renew, "listen"),
        _queue_rpc("Schedule", wire.SendRequest, send, "send"),
        _queue_rpc("Cancel", wire.CancelRequest, cancel, "send"),
        _queue_rpc("Peek", wire.PeekRequest, peek, "listen", lane="read"),
        _monitored(_queue_rpc("Stats", wire.QueueRequest, stats, "listen", lane="read")),
        _admin_rpc(
            "CreateQueue",
            wire.CreateQueueRequest,
            create_queue,
            lambda request: (request.name,),
            lane="write",
        ),
        _admin_rpc(
            "Subscribe",
            wire.SubscribeRequest,
            subscribe,
            lambda request: (request.topic, request.name),
            lane="slow",
        ),
        _monitored(_admin_rpc("ListQueues", None, list_queues)),
        _monitored(_admin_rpc("ListSubscriptions", None, list_subscriptions)),
        _admin_rpc("TestFilter", wire.TestFilterRequest, test_filter, lane="slow"),
        _admin_rpc(
            "Redrive",
            wire.RedriveRequest,
            redrive,
            lambda request: (request.queue, request.target),
            lane="slow",
        ),
        _admin_rpc("Purge", wire.PurgeRequest, purge, _queue_of, lane="slow"),
        _monitored(_admin_rpc("Status", None, status, lambda request: (None,))),
    )
}
