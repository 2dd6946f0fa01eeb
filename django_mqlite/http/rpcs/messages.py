"""Messages without a lease: Peek, GetMessage, Why, Cancel, Discard, DiscardQueue and Activate."""

from collections.abc import Mapping
from typing import Any

from ...exceptions import QueueNotFound
from ...models import Message
from ...operations.bulk import select
from ...operations.changes import DISCARD
from ...queue.support.base import require_queue
from ...types import UNFINISHED, State
from ...utils.error_text import stored_failures
from ...utils.validation import checked_text, optional_error_class
from .. import wire
from ..errors import Refusal, invalid_argument
from ..limits import MAX_ANSWER_BYTES, count_fitting
from ..rights import check_stored_tasks, check_tasks, has_hidden_tasks
from ..wire import Integer, OkResponse, Request, Response
from .context import Context, check_not_negative, queue_of
from .receive import MessagesResponse, milliseconds_of, to_wire
from .services import ORDERS, OWN_SERVICE, QUEUE_SERVICE, rpc

MAX_PEEKED = 1_000
DEFAULT_PEEKED = 32


class PeekRequest(Request):
    queue: str = ""
    from_seq: Integer = 0
    state: str = ""
    max: Integer = 0


@rpc(QUEUE_SERVICE + "Peek", "listen", threads="read", example={**ORDERS, "state": "dead_lettered"})
def peek(request: PeekRequest, context: Context) -> MessagesResponse:
    """Return messages by number, without a lease; none for an unknown queue or state."""
    if not request.queue or (request.state and request.state not in set(State)):
        return MessagesResponse(messages=[])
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
    check_tasks(context.key, request.queue, messages)
    count = count_fitting(len(m.body) + len(str(m.properties or "")) for m in messages)
    return MessagesResponse(messages=[_peeked(m, wire.Message) for m in messages[:count]])


def _peeked[M: wire.Message](message: Message, kind: type[M], **facts: Any) -> M:
    """Return a message as it is without its lock token, as an object of this kind."""
    return to_wire(
        message,
        kind,
        state=message.state,
        visible_at_ms=milliseconds_of(message.visible_at),
        expires_at_ms=milliseconds_of(message.expires_at),
        dead_letter_reason=message.dead_letter_reason or "",
        dead_letter_description=message.dead_letter_description or "",
        **facts,
    )


class MessageRequest(Request):
    """One message of a queue."""

    queue: str = ""
    seq_number: Integer = 0


class Failure(Response):
    """A delivery that failed. Fields that were not recorded are empty."""

    error_class: str
    message: str
    delivery: int
    failed_at_ms: int


class StoredMessage(wire.Message, forbid_unknown_fields=False):
    """A message with everything that the queue knows about it, except its lock token."""

    priority: Integer = 0
    unique_key: str = ""
    max_delivery_count: Integer = 0
    locked_by: str = ""
    finished_at_ms: Integer = 0
    failures: list[Failure] = []


class GetMessageResponse(Response):
    """A message."""

    message: StoredMessage


@rpc(OWN_SERVICE + "GetMessage", "listen", threads="read", example={**ORDERS, "seq_number": 2})
def get_message(request: MessageRequest, context: Context) -> GetMessageResponse:
    """Return a message of any state with its body, without a lease."""
    queue = queue_of(request)
    message = context.messages.filter(pk=request.seq_number).first()
    if message is None or message.queue != queue:
        context.queues.named(queue)  # raises QueueNotFound
        raise _no_message(request)
    check_tasks(context.key, queue, [message])
    return GetMessageResponse(
        message=_peeked(
            message,
            StoredMessage,
            priority=message.priority,
            cost=None if message.cost == 1 else message.cost,
            unique_key=message.unique_key or "",
            max_delivery_count=message.max_delivery_count,
            locked_by=message.locked_by or "",
            finished_at_ms=milliseconds_of(message.finished_at),
            failures=[_failure(failure) for failure in stored_failures(message.errors)],
        )
    )


def _failure(failure: Mapping[str, Any]) -> Failure:
    return Failure(
        error_class=failure.get("class", ""),
        message=str(failure.get("message", "")),
        delivery=failure.get("delivery", 0),
        failed_at_ms=failure.get("failed_at", 0),
    )


class WhyResponse(Response):
    """The explanation of a message that has not run, or that has ended.

    `code` is stable, for programs; `text` is a sentence without its subject; `facts` are the values
    in it.
    """

    seq_number: int
    code: str
    text: str
    facts: dict[str, Any]


@rpc(OWN_SERVICE + "Why", "listen", threads="read", example={**ORDERS, "seq_number": 1})
def why(request: MessageRequest, context: Context) -> WhyResponse:
    """Explain why a message has not run, what holds it, or how it ended.

    A message that no longer exists is explained as far as it is known.
    """
    queue = queue_of(request)
    context.queues.named(queue)
    explanation = context.messages.explain(request.seq_number)
    if explanation.facts["queue"] not in (None, queue):
        raise _no_message(request)
    check_stored_tasks(context.key, queue, context.messages.filter(pk=request.seq_number))
    head = explanation.facts.get("head")
    if head and has_hidden_tasks(context.key, queue, context.messages.filter(pk=head)):
        explanation = context.messages.explain(request.seq_number, quote_errors=False)
    return WhyResponse(
        seq_number=request.seq_number,
        code=explanation.code,
        text=explanation.text,
        facts=dict(explanation.facts),
    )


class CancelRequest(Request):
    queue: str = ""
    seq_number: Integer = 0


@rpc(QUEUE_SERVICE + "Cancel", "send", example={**ORDERS, "seq_number": 3})
def cancel(request: CancelRequest, context: Context) -> OkResponse:
    """Delete a scheduled message that was never delivered."""
    queue = checked_text(queue_of(request), "queue")
    if not context.messages.cancel(request.seq_number, queue=queue):
        raise Refusal(
            404,
            "not_found",
            f"Queue {queue!r} has no scheduled message #{request.seq_number} that was never "
            "delivered.",
        )
    return OkResponse(ok=True)


@rpc(OWN_SERVICE + "Discard", "manage", example={**ORDERS, "seq_number": 4})
def discard(request: MessageRequest, context: Context) -> OkResponse:
    """End an unfinished message without delivering it again: it becomes a dead letter.

    If it is locked, its lease ends at once.
    """
    queue = queue_of(request)
    if not context.messages.discard(request.seq_number, queue=queue):
        raise _no_message(request, "unfinished ")
    return OkResponse(ok=True)


class DiscardQueueRequest(Request):
    """A queue. Messages of other states, and of other classes of their last error, are kept."""

    queue: str = ""
    state: str = ""
    error_class: str = ""
    max: Integer = 0


class DiscardQueueResponse(Response):
    """The number of messages that were discarded."""

    discarded: int


@rpc(OWN_SERVICE + "DiscardQueue", "manage", threads="slow", example={**ORDERS, "max": 100})
def discard_queue(request: DiscardQueueRequest, context: Context) -> DiscardQueueResponse:
    """Discard the unfinished messages of a queue, in batches that are one transaction each.

    `state` selects those in this state, `error_class` those whose last error was of this class,
    without its module, and `max` is their maximum number.
    """
    check_not_negative(request, "max")
    if request.state and request.state not in UNFINISHED:
        raise invalid_argument(
            f"state must be one of {', '.join(UNFINISHED)}, not {request.state!r}."
        )
    queue = checked_text(queue_of(request), "queue")
    require_queue(context.messages.connection, queue)
    messages = context.messages.filter(queue=queue)
    if request.state:
        messages = messages.filter(state=request.state)
    if request.error_class:
        messages = messages.filter(error_class=optional_error_class(request.error_class))
    discarded = select(messages, DISCARD, request.max or None).apply()
    return DiscardQueueResponse(discarded=int(discarded))


@rpc(OWN_SERVICE + "Activate", "manage", example={**ORDERS, "seq_number": 1})
def activate(request: MessageRequest, context: Context) -> OkResponse:
    """Make a deferred message active again."""
    queue = queue_of(request)
    if not context.messages.activate(request.seq_number, queue=queue):
        raise _no_message(request, f"{State.DEFERRED} ")
    return OkResponse(ok=True)


def _no_message(request: MessageRequest, which: str = "") -> Refusal:
    return Refusal(
        404, "not_found", f"Queue {request.queue!r} has no {which}message #{request.seq_number}."
    )
