"""Messages on their way to and from the broker."""

import math
import time
from base64 import b64decode, b64encode
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, fields
from datetime import datetime, timedelta
from typing import Any

from ..message import DURATIONS, OPTIONS, decode, encode
from ..timing import EPOCH, Duration, epoch_ms, milliseconds, moment
from .transport import OWN_SERVICE, QUEUE_SERVICE, LeaseLost, Transport

TEXTS = (
    "message_id", "correlation_id", "reply_to", "group_id", "limit_key", "content_type", "subject",
)  # fmt: skip


@dataclass(frozen=True, slots=True, kw_only=True)
class Outgoing:
    """A message to send: its data, and the options of enqueue().

    `data` is stored as in Django: bytes unchanged, a str as text, anything else as JSON.
    """

    data: Any
    delay: Duration | None = None
    visible_at: datetime | None = None
    ttl: Duration | None = None
    priority: int = 0
    max_delivery_count: int = 0
    message_id: str = ""
    unique_key: str = ""
    correlation_id: str = ""
    reply_to: str = ""
    group_id: str = ""
    subject: str = ""
    content_type: str = ""
    properties: Mapping[str, str] = field(default_factory=dict)
    limit_key: str = ""
    debounce: Duration | None = None
    debounce_max: Duration | None = None
    cost: float | None = None

    def document(self) -> dict[str, Any]:
        """Return the message as the broker expects it.

        Raises TypeError for other data, and ValueError for a delay together with a time.
        """
        if self.delay is not None and self.visible_at is not None:
            raise ValueError("Pass either delay or visible_at, not both.")
        document = {f.name: getattr(self, f.name) for f in fields(Outgoing)}
        body, content_type = encode(document.pop("data"), self.content_type or None)
        document["body"] = b64encode(body).decode()
        document["content_type"] = self.content_type or content_type
        document["properties"] = dict(self.properties)
        if (at := document.pop("visible_at")) is not None:
            document["scheduled_enqueue_time_ms"] = epoch_ms(at)
        for name in DURATIONS:
            if (duration := document.pop(name)) is not None:
                document[f"{name}_ms"] = OPTIONS[name].check(duration, name)
        document = {name: value for name, value in document.items() if value}
        if self.cost is not None:  # 0 is a cost too
            document["cost"] = OPTIONS["cost"].check(self.cost, "cost")
        return document


@dataclass(slots=True, kw_only=True, eq=False)
class Received:
    """A message under a lease. Settle it with complete(), abandon(), reject() or defer()."""

    queue: str
    id: int
    body: bytes
    content_type: str
    message_id: str
    correlation_id: str
    reply_to: str
    group_id: str
    subject: str
    properties: Mapping[str, str]
    delivery_count: int
    enqueued_at: datetime | None
    lock_token: str = field(repr=False)
    lease_ms: int
    """The duration of the lease when it was received or renewed, in milliseconds."""
    transport: Transport = field(repr=False)
    limit_key: str = ""
    is_renewable: bool = field(default=True, init=False, repr=False)
    """False once the broker has refused to renew the lease."""
    _ends_at: float = field(default=0.0, init=False, repr=False)

    @classmethod
    def of(cls, document: Mapping[str, Any], queue: str, transport: Transport) -> Received:
        """Return the message in an answer of the broker."""
        text = {name: document.get(name, "") for name in (*TEXTS, "lock_token")}
        message = cls(
            queue=queue,
            id=document["seq_number"],
            body=b64decode(document.get("body", "")),
            properties=document.get("properties", {}),
            delivery_count=document.get("delivery_count", 0),
            enqueued_at=moment(document.get("enqueued_at_ms", 0)),
            lease_ms=0,
            transport=transport,
            **text,
        )
        message.set_deadline(document.get("locked_until_ms", 0))
        return message

    def set_deadline(self, locked_until_ms: int) -> None:
        """Record the deadline that the broker has sent; 0 means that the lease has ended."""
        self.is_renewable = locked_until_ms > 0
        self.lease_ms = max(0, locked_until_ms - self.transport.now_ms())
        self._ends_at = time.monotonic() + self.lease_ms / 1000

    @property
    def lost(self) -> bool:
        """True if the lease is past its deadline, or was not renewed; check it in long handlers."""
        return time.monotonic() >= self._ends_at

    @lost.setter
    def lost(self, is_lost: bool) -> None:
        self._ends_at = -math.inf if is_lost else time.monotonic() + self.lease_ms / 1000

    @property
    def data(self) -> Any:
        """The body, decoded by its content type: parsed JSON, text, or bytes."""
        return decode(self.body, self.content_type)

    @property
    def lease(self) -> dict[str, Any]:
        """The number and the token with which the broker settles the message."""
        return {"seq_number": self.id, "lock_token": self.lock_token}

    def complete(self) -> None:
        """Complete the message. Repeating the call is safe. Raises LeaseLost."""
        self._settle("Complete")

    def abandon(
        self, *, delay: Duration | None = None, backoff: bool = False, error: str = ""
    ) -> None:
        """Return the message to its queue, to be delivered again. Raises LeaseLost.

        It comes back at once, after `delay`, or with `backoff` after the growing delay of its
        queue. `error` is recorded with the message. At its delivery limit the message becomes a
        dead letter.
        """
        if not abandon_many([self], delay=delay, backoff=backoff, error=error)[0]:
            raise LeaseLost(409, "lock_lost", f"The lease of message #{self.id} has ended.")

    def reject(self, reason: str, description: str = "") -> None:
        """Make the message a dead letter, because it can never succeed. Raises LeaseLost."""
        self._settle("Reject", dead_letter_reason=reason, dead_letter_description=description)

    def defer(self) -> None:
        """Set the message aside until somebody receives it by its id. Raises LeaseLost."""
        self._settle("Defer")

    def renew(self, lock_duration: Duration | None = None) -> datetime:
        """Renew the lease for this duration, by default the queue's; return its new deadline.

        A lease is never shortened. Raises LeaseLost.
        """
        duration_ms = 0
        if lock_duration is not None:
            duration_ms = milliseconds(lock_duration, "lock_duration", minimum=1)
        request = {"queue": self.queue, **self.lease, "lock_duration_ms": duration_ms}
        try:
            answer = self.transport.call(OWN_SERVICE + "Extend", request, expect="locked_until_ms")
        except LeaseLost:
            self.set_deadline(0)
            raise
        self.set_deadline(answer["locked_until_ms"])
        return EPOCH + timedelta(milliseconds=answer["locked_until_ms"])

    def _settle(self, operation: str, **options: Any) -> None:
        request = {"queue": self.queue, **self.lease, **options}
        self.transport.call(QUEUE_SERVICE + operation, request)


def renew_many(messages: Iterable[Received]) -> list[bool]:
    """Renew the leases of messages of one queue; return which still had one."""
    held = list(messages)
    results = _call_many(held, QUEUE_SERVICE + "RenewBatch", {})
    for message, result in zip(held, results, strict=True):
        message.set_deadline(result.get("locked_until_ms", 0))
    return [bool(result["ok"]) for result in results]


def complete_many(messages: Iterable[Received]) -> list[bool]:
    """Complete messages of one queue; return which still had a lease."""
    return _settle_many(messages, QUEUE_SERVICE + "CompleteBatch", {})


def abandon_many(
    messages: Iterable[Received],
    *,
    delay: Duration | None = None,
    backoff: bool = False,
    error: str = "",
) -> list[bool]:
    """Return messages of one queue to it, as Received.abandon(); return which still had a lease."""
    options: dict[str, Any] = {"error": error, "backoff": backoff}
    options["delay_ms"] = 0 if delay is None else milliseconds(delay, "delay")
    return _settle_many(messages, OWN_SERVICE + "AbandonBatch", options)


def reject_many(messages: Iterable[Received], reason: str, description: str = "") -> list[bool]:
    """Make messages of one queue dead letters; return which still had a lease."""
    options = {"dead_letter_reason": reason, "dead_letter_description": description}
    return _settle_many(messages, OWN_SERVICE + "RejectBatch", options)


def _settle_many(messages: Iterable[Received], path: str, options: Mapping[str, Any]) -> list[bool]:
    """Settle messages in one transaction. A lost lease does not stop the others."""
    return [bool(result["ok"]) for result in _call_many(list(messages), path, options)]


def _call_many(held: Sequence[Received], path: str, options: Mapping[str, Any]) -> list[Any]:
    """Call a procedure for the leases, and return the result of each."""
    if not held:
        return []
    if len({message.queue for message in held}) > 1:
        raise ValueError("Pass messages of one queue.")
    request = {
        "queue": held[0].queue,
        "messages": [{**message.lease, **options} for message in held],
    }
    return list(held[0].transport.call(path, request, expect="results")["results"])
