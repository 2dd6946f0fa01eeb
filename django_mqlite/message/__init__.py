"""A message's options, and the validation of a new message before any SQL runs."""

from collections.abc import Callable, Mapping
from datetime import datetime, timedelta
from functools import partial
from typing import Any, Literal, NamedTuple, TypedDict, Unpack

from ..exceptions import PriorityRefused
from ..limits.rates import checked_cost
from ..timing import Duration, epoch_ms, milliseconds
from ..types import NewMessage
from ..utils.foreign_code import safe_repr
from ..utils.validation import MAX_INTEGER, checked_integer, checked_text
from .body_encoding import (
    CELERY,
    JSON,
    MAX_PROPERTIES,
    TASK,
    TEXT,
    check_body_size,
    check_properties_size,
    decode,
    encode,
    encode_again,
    is_json,
    is_text,
)
from .opaque import TrustedBody, refuse_opaque
from .strict_json import Encoder, encode_json
from .task_properties import CELERY_RETRY, FROM_OUTSIDE, ORIGIN, timeout_ms_of

__all__ = [
    "CELERY",
    "CELERY_RETRY",
    "DURATIONS",
    "FROM_OUTSIDE",
    "JSON",
    "LAST_VISIBLE_AT",
    "MAX_PROPERTIES",
    "OPTIONS",
    "ORIGIN",
    "TASK",
    "TEXT",
    "Draft",
    "MessageOptions",
    "ScheduledMessageOptions",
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


class ScheduledMessageOptions(TypedDict, total=False):
    """The options of enqueue() that a schedule can give to its messages."""

    ttl: Duration | None
    """The time to live from the delivery time; limited by the queue's."""
    priority: int
    """Higher priorities go first. Not allowed with `group_id` or in a `strict_fifo` queue."""
    max_attempts: int | None
    """The number of deliveries before it becomes a dead letter; the queue's by default."""
    limit_key: str | None
    """The key for the queue's limits per key, for `fair`, and for pausing single keys."""
    cost: int | float | None
    """The amount that each delivery takes of a `cost_rate`; 1 by default, and rounded up."""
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


class MessageOptions(ScheduledMessageOptions, total=False):
    """The keyword options of enqueue(); durations are timedeltas or seconds."""

    delay: Duration | None
    """Deliver the message after this delay. Cannot be combined with `visible_at`."""
    visible_at: datetime | None
    """Deliver the message at this time."""
    message_id: str | None
    """Your own id for the message, which is also the deduplication key."""
    unique_key: str | None
    """Only one unfinished message of the queue can have this key; others are not stored."""
    debounce: Duration | None
    """Deliver the message after this delay; a repeat with its `unique_key` replaces it."""
    debounce_max: Duration | None
    """The longest total delay that repeats can cause; unlimited by default."""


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
    fields = {}
    for name, value in options.items():
        if value is not None or name == "priority":
            option = OPTIONS.get(name) or Option(str)  # NewMessage refuses an unknown one
            fields[option.field or name] = option.check(value, name)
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


def _(label: str) -> str:
    """Mark a label for makemessages. The admin translates it: this module cannot import Django."""
    return label


class Option(NamedTuple):
    """An option of a message. Schedules, commands, the admin and HTTP derive theirs from it."""

    kind: type
    check: Callable[[Any, str], Any] = checked_text
    field: str = ""
    """The field of NewMessage that gets the result of `check`, if it has another name."""
    schedules: Literal["none", "of messages", "all"] = "none"
    label: str = ""
    """The label in the admin's form, if the form has the option."""
    flag: str = ""
    """The flag and the placeholder in `mqlite enqueue`, if the command has the option."""
    help: str = ""


_positive_ms = partial(milliseconds, minimum=1)

# fmt: off
OPTIONS: Mapping[str, Option] = {
    "delay": Option(timedelta, milliseconds, "delay_ms", label=_("Delay in seconds"),
        flag="--delay DURATION", help="due after this long, such as 15m"),
    "visible_at": Option(datetime, _visible_at),
    "ttl": Option(timedelta, _positive_ms, "ttl_ms", schedules="of messages",
        label=_("Time to live in seconds"),
        flag="--ttl DURATION", help="expire after this long, such as 2d"),
    "priority": Option(int, partial(checked_integer, minimum=-MAX_INTEGER), schedules="all",
        label=_("Priority"), flag="--priority N", help="higher priorities come first (default: 0)"),
    "max_attempts": Option(int, checked_integer, "max_delivery_count", schedules="of messages"),
    "group_id": Option(str, schedules="of messages", label=_("Group id"),
        flag="--group ID", help="process the messages of this group in order"),
    "subject": Option(str, schedules="of messages", label=_("Subject"),
        flag="--subject TEXT", help="short text about the message, shown in lists"),
    "message_id": Option(str, label=_("Message id"),
        flag="--message-id ID", help="id of your own, also for deduplication"),
    "unique_key": Option(str, label=_("Unique key"),
        flag="--unique-key KEY", help="skip if an unfinished message of the queue has this key"),
    "debounce": Option(timedelta, _positive_ms, "delay_ms", label=_("Debounce in seconds"),
        flag="--debounce DURATION",
        help="due after this long; until then, a repeat with its --unique-key replaces it"),
    "debounce_max": Option(timedelta, _positive_ms, "debounce_max_ms",
        label=_("Maximum debounce in seconds"),
        flag="--debounce-max DURATION", help="longest delay through repeats"),
    "limit_key": Option(str, schedules="all", label=_("Limit key"),
        flag="--limit-key KEY", help="key for the queue's limits per key and fairness"),
    "cost": Option(int, checked_cost, schedules="of messages", label=_("Cost"),
        flag="--cost N", help="amount that it takes of the queue's cost_rate (default: 1)"),
    "correlation_id": Option(str, schedules="of messages", label=_("Correlation id"),
        flag="--correlation-id ID", help="id that connects this message with others"),
    "reply_to": Option(str, schedules="of messages", label=_("Reply to"),
        flag="--reply-to NAME", help="queue or topic in which an answer is expected"),
    "content_type": Option(str, schedules="of messages"),
    "properties": Option(Mapping, _properties, schedules="of messages", label=_("Properties"),
        flag="--property NAME=VALUE", help="property of the message; may be repeated"),
}
# fmt: on

DURATIONS = tuple(name for name, option in OPTIONS.items() if option.kind is timedelta)
