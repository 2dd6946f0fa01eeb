"""Receive and ReceiveDeferred: claim messages."""

from collections.abc import Callable
from datetime import datetime
from functools import partial
from typing import Any

from django.db.models import TextField
from django.db.models.functions import Cast, Coalesce, Length

from ...models import Message
from ...queue.support.decorator import operation
from ...timing import epoch_ms
from ...transactions import group_commit
from ...types import State
from ...utils.validation import checked_text, optional_text
from .. import wire
from ..authentication import Key
from ..limits import MAX_ANSWER_BYTES, count_fitting
from ..rights import check_tasks
from ..wire import Integer, Request, Response
from .context import Context, queue_of
from .services import ORDERS, QUEUE_SERVICE, rpc

MAX_MESSAGES = 256
MAX_WAIT_MS = 20_000

RECEIVE_AND_DELETE = 1
"""The receive mode without a lease; any other value means a lease."""

TEXTS = (
    "message_id", "correlation_id", "reply_to", "group_id", "limit_key", "content_type", "subject",
)  # fmt: skip


class ReceiveRequest(Request):
    queue: str = ""
    max_messages: Integer = 0
    wait_time_ms: Integer = 0
    receive_mode: Integer = 0
    receive_attempt_id: str = ""


class MessagesResponse(Response):
    messages: list[wire.Message]


@rpc(
    QUEUE_SERVICE + "Receive",
    "listen",
    example={**ORDERS, "max_messages": 10, "wait_time_ms": 1000},
)
def receive(request: ReceiveRequest, context: Context) -> MessagesResponse:
    """Claim messages.

    If there are none, the server repeats the claim for up to `wait_time_ms`.
    """
    queue = queue_of(request)
    limit = min(request.max_messages, MAX_MESSAGES) if request.max_messages > 0 else 1
    attempt_id = optional_text(request.receive_attempt_id or None, "receive_attempt_id")
    options: dict[str, Any] = {
        "limit": limit,
        "attempt_id": attempt_id,
        "max_bytes": MAX_ANSWER_BYTES,
    }
    if request.receive_mode == RECEIVE_AND_DELETE:
        claim = partial(context.messages.claim_and_delete, queue, **options)
    else:
        claim = partial(context.messages.claim, queue, worker=f"http:{context.key.name}", **options)
    messages = _claim_as(context.using, context.key, queue, claim)
    return MessagesResponse(messages=[_received(message) for message in messages])


@operation(retries=True)
def _claim_as(
    using: str, key: Key, queue: str, claim: Callable[[], list[Message]]
) -> list[Message]:
    """Claim; undo the claim and raise Refusal if it has a task that the key may not read."""
    if key.allows("tasks", queue):
        return claim()
    with group_commit(using):
        check_tasks(key, queue, messages := claim())
    return messages


def wait_seconds(wait_time_ms: int) -> float:
    """Return how long a long poll waits."""
    return min(max(wait_time_ms, 0), MAX_WAIT_MS) / 1000


class ReceiveDeferredRequest(Request):
    queue: str = ""
    seq_numbers: list[Integer] = []


@rpc(QUEUE_SERVICE + "ReceiveDeferred", "listen", example={**ORDERS, "seq_numbers": [1]})
def receive_deferred(request: ReceiveDeferredRequest, context: Context) -> MessagesResponse:
    """Claim deferred messages, in the order in which the request names them."""
    queue = checked_text(queue_of(request), "queue")
    numbers = list(dict.fromkeys(request.seq_numbers))
    sizes = _deferred_sizes(context, queue, numbers)
    numbers = numbers[: count_fitting(sizes.get(number, 0) for number in numbers)]
    worker = f"http:{context.key.name}"
    claim = partial(context.messages.claim_deferred, queue, numbers, worker=worker)
    messages = _claim_as(context.using, context.key, queue, claim)
    by_id = {message.pk: message for message in messages}
    return MessagesResponse(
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


def _received(message: Message) -> wire.Message:
    return to_wire(message, wire.Message, lock_token=message.claimed_token or "")


def to_wire[M: wire.Message](message: Message, kind: type[M], **facts: Any) -> M:
    """Return the message as a struct of this kind, with the fields that every response has."""
    return kind(
        seq_number=message.pk,
        body=bytes(message.body),
        message_id=message.message_id or "",
        correlation_id=message.correlation_id or "",
        reply_to=message.reply_to or "",
        group_id=message.group_id or "",
        limit_key=message.limit_key or "",
        content_type=message.content_type or "",
        subject=message.subject or "",
        properties=_properties(message.properties),
        enqueued_at_ms=milliseconds_of(message.enqueued_at),
        delivery_count=message.delivery_count,
        locked_until_ms=milliseconds_of(message.locked_until),
        **facts,
    )


def milliseconds_of(at: datetime | None) -> int:
    """Return the moment in epoch milliseconds, 0 for None."""
    return 0 if at is None else epoch_ms(at)


def _properties(properties: object) -> dict[str, str]:
    """Return the properties as text, even if another program wrote other values."""
    if not isinstance(properties, dict):
        return {}
    return {
        key: value if isinstance(value, str) else str(value) for key, value in properties.items()
    }
