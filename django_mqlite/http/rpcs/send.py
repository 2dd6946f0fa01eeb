"""Send and Schedule: store messages in a queue, or copy them into the subscriptions of a topic."""

from collections.abc import Callable, Sequence
from dataclasses import replace
from datetime import datetime, timedelta
from functools import partial
from typing import Any, cast

from ... import timing
from ...exceptions import (
    CostRefused,
    DuplicateConflict,
    GroupRequired,
    MessageTooLarge,
    QueueNotFound,
    TopicNotFound,
)
from ...message import (
    DURATIONS,
    FROM_OUTSIDE,
    LAST_VISIBLE_AT,
    OPTIONS,
    ORIGIN,
    Draft,
    MessageOptions,
)
from ...models import Message
from ...queue.sending.enqueue import new_messages_of
from ...queue.support.base import runs_foreign_code
from ...topics.routing import Publication, routes_of
from ...utils.tracing import has_provider
from ...utils.validation import checked_text
from .. import wire
from ..errors import Refusal, invalid_argument
from ..limits import BULK, MAX_FILTER_SECONDS, check_copies
from ..rights import is_reserved
from ..wire import Integer, Request, Response
from .context import Context, check_not_negative, duration, queue_of
from .services import ORDERS, OWN_SERVICE, QUEUE_SERVICE, rpc

MAX_MERGED_BYTES = 16 * 1024
"""The largest body that shares a statement, so that the statement stays short."""

DURATION_FIELDS = {f"{name}_ms": name for name in DURATIONS}

HELLO = {"body": "aGVsbG8=", "content_type": "text/plain"}

REFUSED = (QueueNotFound, GroupRequired, CostRefused, MessageTooLarge)

Stored = Message | DuplicateConflict | None


class Postponed(Exception):
    """A request would delay the writer, and has written nothing.

    The caller runs `prepare` in another thread and repeats the request. Without `prepare`, it
    repeats the request in a transaction of its own.
    """

    def __init__(self, prepare: Callable[[], None] | None = None) -> None:
        super().__init__()
        self.prepare = prepare


class SendRequest(Request):
    queue: str = ""
    messages: list[wire.Message] = []
    scheduled_enqueue_time_ms: Integer = 0
    ttl_ms: Integer = 0


class SendResponse(Response):
    """The sequence numbers in the order of the messages; null for a request without messages."""

    seq_numbers: list[int] | None


@rpc(
    QUEUE_SERVICE + "Send",
    "send",
    example={**ORDERS, "messages": [{**HELLO, "subject": "paid"}, {"body": "Ynll"}]},
)
@rpc(
    QUEUE_SERVICE + "Schedule",
    "send",
    example={**ORDERS, "messages": [HELLO], "scheduled_enqueue_time_ms": 4 * 10**12},
)
def send(request: SendRequest, context: Context) -> SendResponse:
    """Store the messages in a queue, or copy them into the subscriptions of a topic."""
    if request.scheduled_enqueue_time_ms < 0:
        _future(request.scheduled_enqueue_time_ms)
    if not request.messages:
        return SendResponse(seq_numbers=None)
    common = _common_options(request)
    drafts = [Draft(message.body, **plain_options(message)) for message in request.messages]
    stored = _store(context, queue_of(request), drafts, common)
    return SendResponse(seq_numbers=[getattr(message, "pk", 0) for message in stored])


def _common_options(request: SendRequest) -> MessageOptions:
    options: MessageOptions = {}
    if request.scheduled_enqueue_time_ms:
        options["visible_at"] = _future(request.scheduled_enqueue_time_ms)
    if request.ttl_ms > 0:
        options["ttl"] = duration(request, "ttl_ms")
    return options


def can_send_together(request: Request, context: Context) -> bool:
    """Return whether the request sends one small message, without options or a trace of its own."""
    return (
        isinstance(request, SendRequest)
        and len(request.messages) == 1
        and len(request.messages[0].body) <= MAX_MERGED_BYTES
        and not (request.scheduled_enqueue_time_ms or request.ttl_ms or context.trace)
        and not has_provider()
    )


def send_together(calls: list[tuple[SendRequest, Context]]) -> list[SendResponse | None]:
    """Store the messages of requests to one queue in one statement; return their responses.

    None means that the message was not stored: the caller retries it with send().
    """
    first, context = calls[0]
    unsent: list[SendResponse | None] = [None] * len(calls)
    if runs_foreign_code():  # which could raise after the commit
        return unsent
    messages = [request.messages[0] for request, _ in calls]
    try:
        merged = SendRequest(queue=first.queue, messages=messages)
        numbers = send(merged, replace(context)).seq_numbers  # a copy, for its own publication
    except (ValueError, Postponed, Refusal, *REFUSED):
        return unsent
    return [SendResponse(seq_numbers=[n]) if n else None for n in numbers or ()]


class OutgoingMessage(Request):
    """A message to send. Absent fields take the defaults of the queue."""

    body: bytes = b""
    message_id: str = ""
    correlation_id: str = ""
    reply_to: str = ""
    group_id: str = ""
    content_type: str = ""
    subject: str = ""
    properties: dict[str, str] = {}
    priority: Integer = 0
    unique_key: str = ""
    max_delivery_count: Integer = 0
    ttl_ms: Integer = 0
    delay_ms: Integer = 0
    scheduled_enqueue_time_ms: Integer = 0
    limit_key: str = ""
    debounce_ms: Integer = 0
    debounce_max_ms: Integer = 0
    cost: Integer | None = None


class SendWithOptionsRequest(Request):
    """Messages for a queue or a topic."""

    queue: str = ""
    messages: list[OutgoingMessage] = []


class SentMessage(Response):
    """The result of one message of a request.

    `duplicate`: no message was added, and `seq_number` is the one that it repeats or replaces.
    `conflict`: it was not stored, because its message_id was used with different data. `seq_number`
    is 0 for a conflict, and if no subscription of a topic took the message.
    """

    seq_number: int
    duplicate: bool
    conflict: bool


class SendWithOptionsResponse(Response):
    """One result for each message, in the order of the request."""

    results: list[SentMessage]


@rpc(
    OWN_SERVICE + "Send",
    "send",
    example={
        **ORDERS,
        "messages": [{**HELLO, "priority": 5}, {"unique_key": "report-7", "delay_ms": 1000}],
    },
)
def send_with_options(request: SendWithOptionsRequest, context: Context) -> SendWithOptionsResponse:
    """Store messages with options of their own in a queue, or publish them to a topic.

    All are stored in one transaction, or none. A single message whose message_id was used with
    different data is refused with already_exists; among others, it is left out.
    """
    queue = queue_of(request)
    drafts = [Draft(message.body, **_options(message)) for message in request.messages]
    stored = _store(context, queue, drafts, {})
    return SendWithOptionsResponse(
        results=[
            SentMessage(
                seq_number=getattr(message, "pk", 0),
                duplicate=getattr(message, "duplicate", False),
                conflict=isinstance(message, DuplicateConflict),
            )
            for message in stored
        ]
    )


def _options(message: OutgoingMessage) -> MessageOptions:
    check_not_negative(message, *DURATION_FIELDS, "scheduled_enqueue_time_ms", "max_delivery_count")
    if message.delay_ms and message.scheduled_enqueue_time_ms:
        raise invalid_argument("Send either delay_ms or scheduled_enqueue_time_ms, not both.")
    options: Any = plain_options(message)
    for field, name in DURATION_FIELDS.items():
        if getattr(message, field):
            options[name] = duration(message, field)
    if message.max_delivery_count:
        options["max_attempts"] = message.max_delivery_count
    if message.scheduled_enqueue_time_ms:
        options["visible_at"] = _future(message.scheduled_enqueue_time_ms)
    return cast(MessageOptions, options)


def _future(epoch_milliseconds: int) -> datetime:
    """Return the moment; raise an error unless it is a valid time in the future."""
    if not timing.now_ms() < epoch_milliseconds <= LAST_VISIBLE_AT:
        raise invalid_argument(
            "scheduled_enqueue_time_ms must be a time in the future, before the year 9000."
        )
    return timing.EPOCH + timedelta(milliseconds=epoch_milliseconds)


def plain_options(message: wire.Message | OutgoingMessage) -> MessageOptions:
    """Return the options that are set in the fields of the same name."""
    options = {name: value for name in OPTIONS if (value := getattr(message, name, None))}
    if message.cost is not None:  # 0 is a cost too
        options["cost"] = message.cost
    if is_reserved(message.content_type):
        options["properties"] = {**message.properties, ORIGIN: FROM_OUTSIDE}
    return cast(MessageOptions, options)


def _store(
    context: Context, name: str, drafts: Sequence[Draft], common: MessageOptions
) -> Sequence[Stored]:
    """Return for each draft its message, its last copy, a DuplicateConflict or None.

    Raises the DuplicateConflict of a single draft, and Postponed if the context shares the writer.
    """
    find_routes = partial(routes_of, context.messages.connection, checked_text(name, "queue"))
    # Most names are queues, but a trace would show the attempt to enqueue to a topic as an error.
    routes = find_routes() if context.publication or has_provider() else []
    if not routes:
        try:
            stored = _enqueue(context, name, drafts, common)
        except QueueNotFound:
            if not (routes := find_routes()):
                raise
    if routes:
        stored = _publish(context, name, routes, drafts, common)
    if len(stored) == 1 and isinstance(stored[0], DuplicateConflict):
        raise stored[0]
    return stored


def _enqueue(
    context: Context, queue: str, drafts: Sequence[Draft], common: MessageOptions
) -> Sequence[Stored]:
    if len(drafts) == 1:
        (draft,) = drafts
        options: MessageOptions = {**common, **draft.options}
        return [context.messages.enqueue(queue, draft.data, **options)]
    return context.messages.enqueue_many(queue, drafts, **common)


def _publish(
    context: Context,
    topic: str,
    routes: Sequence[Any],
    drafts: Sequence[Draft],
    common: MessageOptions,
) -> Sequence[Stored]:
    publication = context.publication or Publication(drafts, max_seconds=MAX_FILTER_SECONDS)
    context.publication = publication
    messages = new_messages_of(topic, drafts, common)
    if lacking := publication.lacking(routes):
        evaluate = partial(publication.evaluate, lacking, messages, timing.now_ms())
        if context.shares_writer:
            raise Postponed(evaluate)
        evaluate()
    matched = [publication.matched_by(route) for route in routes]
    count = sum(map(len, matched))
    sizes = [len(message.body) + len(message.properties or "") for message in messages]
    check_copies(count, (sizes[index] for indexes in matched for index in indexes))
    if count > BULK and context.shares_writer:
        raise Postponed
    try:
        copies = context.messages.publish_many(topic, publication, **common)
    except TopicNotFound:
        raise QueueNotFound(topic) from None
    return [_last_copy(batch) for batch in copies]


def _last_copy(copies: Sequence[Message | DuplicateConflict]) -> Stored:
    """Return the last copy that was stored; without one, a conflict or None."""
    stored = [copy for copy in copies if not isinstance(copy, DuplicateConflict)]
    return (stored or copies)[-1] if copies else None
