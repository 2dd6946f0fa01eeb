"""A message's options, and the validation of a new message before any SQL runs."""

from collections.abc import Callable, Mapping
from datetime import datetime
from functools import partial
from typing import Any, TypedDict, Unpack

from ..exceptions import PriorityRefused
from ..timing import Duration, epoch_ms, milliseconds
from ..types import NewMessage
from ..utils.foreign_code import safe_repr
from ..utils.validation import MAX_INTEGER, checked_integer, checked_text
from .body_encoding import CELERY, JSON, TASK, TEXT, decode, encode, encode_again, is_json, is_text
from .opaque import TrustedBody, refuse_opaque
from .size_limits import MAX_PROPERTIES, check_body_size, check_properties_size
from .strict_json import Encoder, encode_json
from .task_properties import CELERY_RETRY, FROM_OUTSIDE, ORIGIN, timeout_ms_of

__all__ = [
    "CELERY",
    "CELERY_RETRY",
    "FROM_OUTSIDE",
    "JSON",
    "LAST_VISIBLE_AT",
    "MAX_PROPERTIES",
    "ORIGIN",
    "TASK",
    "TEXT",
    "Draft",
    "MessageOptions",
    "check_body_size",
    "decode",
    "encode",
    "encode_again",
    "encode_json",
    "is_json",
    "is_text",
    "new_message",
    "timeout_ms_of",
]

LAST_VISIBLE_AT = 221_845_392_000_000
"""The year 9000, so that a TTL which starts then ends within the range of datetime."""


class MessageOptions(TypedDict, total=False):
    """The keyword options of enqueue(); durations are timedeltas or seconds."""

    delay: Duration | None
    """Deliver the message after this delay. Cannot be combined with `visible_at`."""
    visible_at: datetime | None
    """Deliver the message at this time."""
    ttl: Duration | None
    """The time to live from the delivery time; limited by the queue's."""
    priority: int
    """Higher priorities go first. Not allowed with `group_id` or in a `strict_fifo` queue."""
    max_attempts: int | None
    """The number of deliveries before it becomes a dead letter; the queue's by default."""
    message_id: str | None
    """Your own id for the message, which is also the deduplication key."""
    unique_key: str | None
    """Only one unfinished message of the queue can have this key; others are not stored."""
    debounce: Duration | None
    """Deliver the message after this delay; a repeat with its `unique_key` replaces it."""
    debounce_max: Duration | None
    """The longest total delay that repeats can cause; unlimited by default."""
    limit_key: str | None
    """The key for the queue's `max_in_flight_per_key`, `rate_per_key` and `fair`."""
    correlation_id: str | None
    """Not used by the queue."""
    reply_to: str | None
    """Not used by the queue."""
    group_id: str | None
    """Messages of a group are delivered in order, one at a time."""
    subject: str | None
    """A text for filters and searches."""
    content_type: str | None
    """Derived from the data by default; bytes have none. A str is encoded in its charset."""
    properties: Mapping[str, str] | None
    """Not used by the queue, except in filters. At most 64 KiB together as JSON."""


class Draft:
    """The data and options of one message, for enqueue_many()."""

    def __init__(self, data: Any, **options: Unpack[MessageOptions]) -> None:
        self.data = data
        self.options = options


def new_message(
    queue: str,
    data: object,
    *,
    max_body_bytes: int,
    encoder: Encoder | None = None,
    **options: Unpack[MessageOptions],
) -> NewMessage:
    """Validate a message; raise a ValueError or TypeError that names the argument."""
    fields = _fields(queue, options) if options else {}
    content_type = fields.pop("content_type", None)
    body, default_type = encode(data, content_type, encoder, limit=max_body_bytes)
    check_body_size(body, max_body_bytes)
    if content_type == CELERY and not isinstance(data, TrustedBody):
        refuse_opaque(body, content_type)
    return NewMessage(checked_text(queue, "queue"), body, content_type or default_type, **fields)


def _fields(queue: str, options: Mapping[str, Any]) -> dict[str, Any]:
    """Return the fields of a NewMessage for the options that are set."""
    if options.get("delay") is not None and options.get("visible_at") is not None:
        raise ValueError("Pass either delay or visible_at, not both.")
    if options.get("group_id") is not None and options.get("priority", 0) != 0:
        raise PriorityRefused(queue)
    if options.get("group_id") is not None and options.get("limit_key") is not None:
        raise ValueError(
            "Pass either group_id or limit_key, not both: a group already runs one message at a "
            "time."
        )
    fields = {}
    for name, value in options.items():
        if value is not None or name == "priority":
            field, check = _CHECKS.get(name) or (name, checked_text)
            fields[field] = check(value, name)
    if options.get("debounce") is not None or "debounce_max_ms" in fields:
        check_debounce(options)
        fields.setdefault("debounce_max_ms", LAST_VISIBLE_AT)
    return fields


def check_debounce(options: Mapping[str, Any]) -> None:
    """Raise ValueError if `debounce` or `debounce_max` contradicts the other options."""
    debounce, maximum = options.get("debounce"), options.get("debounce_max")
    if debounce is None:
        raise ValueError("debounce_max needs debounce, the delay after each enqueue.")
    if options.get("unique_key") is None:
        raise ValueError("debounce needs a unique_key, which identifies the message to replace.")
    if options.get("delay") is not None or options.get("visible_at") is not None:
        raise ValueError("debounce sets the start time: do not pass delay or visible_at too.")
    if maximum is not None and milliseconds(maximum, "debounce_max") < milliseconds(
        debounce, "debounce"
    ):
        raise ValueError("debounce_max must be at least as long as debounce.")


def _visible_at(value: datetime, name: str) -> int:
    if not isinstance(value, datetime):
        raise TypeError(f"{name} must be a datetime, not {safe_repr(value)}")
    at = epoch_ms(value)
    if not 0 < at <= LAST_VISIBLE_AT:
        raise ValueError(f"{name} must be between 1970 and the year 9000, not {value!r}")
    return at


def _properties(value: Mapping[str, str], name: str) -> str:
    if not isinstance(value, Mapping):
        raise TypeError(f"{name} must be a mapping, not {safe_repr(value)}")
    for key, item in value.items():
        if not isinstance(key, str) or not isinstance(item, str):
            raise TypeError(
                f"properties must map str to str, not {safe_repr(key)} to {safe_repr(item)}"
            )
    encoded = encode_json(dict(value), "properties", limit=MAX_PROPERTIES)
    check_properties_size(encoded)
    return encoded


_CHECKS: Mapping[str, tuple[str, Callable[[Any, str], Any]]] = {
    "delay": ("delay_ms", milliseconds),
    "visible_at": ("visible_at", _visible_at),
    "debounce": ("delay_ms", partial(milliseconds, minimum=1)),
    "debounce_max": ("debounce_max_ms", partial(milliseconds, minimum=1)),
    "ttl": ("ttl_ms", partial(milliseconds, minimum=1)),
    "priority": ("priority", partial(checked_integer, minimum=-MAX_INTEGER)),
    "max_attempts": ("max_delivery_count", checked_integer),
    "properties": ("properties", _properties),
}
"""The field and the validation of each option that is not a string."""
