"""A message's options and body: validation, encoding and decoding, before any SQL runs."""

import json
import re
from collections.abc import Callable, Mapping
from datetime import datetime
from functools import partial
from typing import Any, TypedDict, Unpack

from .exceptions import MessageTooLarge, PriorityRefused
from .timing import MAX_DURATION_MS, Duration, epoch_ms, milliseconds
from .types import NewMessage
from .utils.foreign_code import safe_repr
from .utils.json_walk import path_text, walk
from .utils.validation import MAX_INTEGER, checked_integer, checked_text, encode_text

TEXT = "text/plain; charset=utf-8"
JSON = "application/json"
TASK = "application/vnd.django-mqlite.task+json"
"""The content type of a task; the subject is the path of its function."""

ORIGIN, FROM_OUTSIDE = "origin", "http"
"""The property, and its value, with which the broker marks a task that a client has sent."""

TEXT_IN_CHARSET = re.compile(
    r"""\s*text/[^;]*;(?:.*;)?\s*charset\s*=\s*["']?([^\s"';]+)""", re.IGNORECASE
)


BINARY = (bytes, bytearray, memoryview)

Encoder = type[json.JSONEncoder]


def encode(
    data: Any, content_type: str | None = None, encoder: Encoder | None = None
) -> tuple[bytes, str | None]:
    """Return the body and content type of `data`: bytes, str as text, other values as strict JSON.

    Bytes have no content type. Text is UTF-8 unless `content_type` names another charset. Tuples
    become arrays. `encoder` is the class of MQLITE['ENCODER'], for values that JSON cannot
    represent. Raises ValueError (NaN, infinity, lone surrogates, circular references, characters
    that the charset cannot encode) or TypeError (keys that are not strings, values that JSON cannot
    represent).
    """
    if isinstance(data, BINARY):
        return bytes(data), None
    if isinstance(data, str):
        return _encode_text(data, charset_of(content_type)), TEXT
    return encode_json(data, "data", encoder).encode(), JSON


def _encode_text(text: str, charset: str) -> bytes:
    body = encode_text(text, "data")
    if charset == "utf-8":
        return body
    try:
        body = text.encode(charset)
        is_same = body.decode(charset) == text
    except ValueError as error:
        raise ValueError(f"data cannot be encoded in {charset}: {safe_repr(text)}") from error
    if not is_same:
        raise ValueError(
            f"data changes when it is encoded in {charset} and decoded again: {safe_repr(text)}. "
            "Use utf-8."
        )
    return body


def charset_of(content_type: str | None) -> str:
    """Return the charset of a text's content type, by default UTF-8; ValueError if unknown."""
    match = TEXT_IN_CHARSET.match(content_type or "")
    charset = match[1].lower() if match else "utf-8"
    try:
        "".encode(charset)
    except (LookupError, ValueError) as error:
        raise ValueError(f"the content type {content_type!r} has an unknown charset") from error
    return charset


HINTS = {
    "tuple": "pass a list",
    "set": "pass a list",
    "frozenset": "pass a list",
    "datetime": "pass .isoformat()",
    "date": "pass .isoformat()",
    "time": "pass .isoformat()",
    "timedelta": "pass .total_seconds()",
    "Decimal": "pass str(…)",
    "UUID": "pass str(…)",
    "bytes": "pass text, for example base64",
    "__proxy__": "a lazy string: pass str(…) in the intended language",
    "QuerySet": "pass the primary keys",
    "QueryDict": "pass .dict() or dict(….lists())",
}
"""Advice for unsupported values, by the name of their type."""


def hint_for(value: Any) -> str:
    """Return what to pass instead of a value that JSON cannot represent, or ""."""
    kind = type(value)
    if hasattr(kind, "__members__"):
        return "; pass .value"
    if hasattr(kind, "_meta") and hasattr(value, "pk"):
        return "; pass .pk and load the object later"
    hint = HINTS.get(kind.__name__)
    return f"; {hint}" if hint else ""


def _strict(encoder: Encoder) -> json.JSONEncoder:
    return encoder(ensure_ascii=False, allow_nan=False, separators=(",", ":"))


_PLAIN = _strict(json.JSONEncoder)

CONVERTED_KEY = re.compile(r'"(?:-?[0-9][0-9.e+-]*|true|false|null)":')
"""A key that may have been a number, a bool or None before it was encoded."""


def encode_json(value: Any, name: str, encoder: Encoder | None = None) -> str:
    """Return `value` as compact, strict JSON; errors contain the path of the value in `name`."""
    try:
        text = (_PLAIN if encoder is None else _strict(encoder)).encode(value)
        text.encode()
    except RecursionError as error:
        raise ValueError(f"{name} is nested too deeply for JSON") from error
    except (TypeError, ValueError) as error:
        _check_values(value, name, encoder)
        raise ValueError(f"{name}: {error}") from error  # a circular reference
    if CONVERTED_KEY.search(text):
        _check_keys(value, name)
    return text


_DECODER = json.JSONDecoder()


def decode_own_json(text: str) -> Any:
    """Return the value of text from encode_json(), without the checks of json.loads()."""
    return _DECODER.raw_decode(text)[0]


def _check_keys(value: object, name: str) -> None:
    """Raise TypeError for keys that are not strings: json.dumps would change 1 to "1"."""
    for path, item in walk(value, once=True):
        if isinstance(item, dict):
            for key in item:
                if not isinstance(key, str):
                    where = path_text(name, path)
                    raise TypeError(
                        f"{where} has the key {safe_repr(key)}: keys in JSON are strings"
                    )


def _check_values(value: object, name: str, encoder: Encoder | None) -> None:
    """Raise TypeError or ValueError for the first key or value that is not valid in JSON."""
    _check_keys(value, name)
    for path, item in walk(value, once=True):
        if isinstance(item, list | tuple):
            continue
        leaf = dict.fromkeys(item) if isinstance(item, dict) else item
        try:
            json.dumps(leaf, cls=encoder, ensure_ascii=False, allow_nan=False).encode()
        except (TypeError, ValueError) as error:
            where = path_text(name, path)
            if isinstance(item, int):
                raise ValueError(f"{where} has too many digits: {error}") from error
            kind = TypeError if isinstance(error, TypeError) else ValueError
            text = f"{where} is {safe_repr(item)}, which JSON cannot represent{hint_for(item)}"
            raise kind(text) from error


def is_json(content_type: str | None) -> bool:
    """Return whether a body of this type is JSON."""
    kind = (content_type or "").partition(";")[0].strip().lower()
    return kind == JSON or kind.endswith("+json")


def is_text(content_type: str | None) -> bool:
    """Return whether a body of this type is text."""
    return (content_type or "").strip().lower().startswith("text/")


def decode(body: bytes, content_type: str | None) -> Any:
    """Decode the body by its content type: parsed JSON, text, or the bytes themselves."""
    if is_json(content_type):
        return json.loads(body)
    if is_text(content_type):
        return body.decode(charset_of(content_type))
    return body


def encode_again(
    data: Any, content_type: str | None, encoder: Encoder | None = None
) -> tuple[bytes, str | None]:
    """Return the body and content type of `data` that replaces a body of this content type.

    The content type is kept if it fits the data, for example the type of a task. Raises the errors
    of encode().
    """
    body, default_type = encode(data, content_type, encoder)
    fits = {
        None: not (is_json(content_type) or is_text(content_type)),
        TEXT: is_text(content_type),
        JSON: is_json(content_type),
    }
    return body, (content_type if content_type and fits[default_type] else default_type)


MAX_PROPERTIES = 65_536
"""The size of all properties as JSON. Filters read them; large data belongs in the body."""
LAST_VISIBLE_AT = 221_845_392_000_000
"""The year 9000, so that a TTL which starts then ends within the range of datetime."""


class MessageOptions(TypedDict, total=False):
    """The keyword options of enqueue(); durations are timedeltas or seconds."""

    delay: Duration | None
    """Deliver the message after this delay. Cannot be combined with `visible_at`."""
    visible_at: datetime | None
    """Deliver the message at this time, an aware datetime."""
    ttl: Duration | None
    """The time to live from the delivery time; limited by the queue's."""
    priority: int
    """Higher priorities go first. Not allowed with `group_id` or in a `strict_fifo` queue."""
    max_delivery_count: int | None
    """The delivery limit; the queue's by default."""
    message_id: str | None
    """Your own id for the message, which is also the deduplication key."""
    unique_key: str | None
    """Only one unfinished message of the queue can have this key; others are not stored."""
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


def stored_timeout_ms(value: object) -> int | None:
    """Return the timeout that a task's property `timeout_ms` stores, or None if it is not valid."""
    if (
        not isinstance(value, str)
        or not value.isdecimal()
        or len(value) > len(str(MAX_DURATION_MS))
    ):
        return None
    return int(value) or None


def timeout_ms_of(message: Any) -> int | None:
    """Return the timeout that was stored with a task's message, or None for its queue's."""
    if message.content_type != TASK or not isinstance(message.properties, Mapping):
        return None
    return stored_timeout_ms(message.properties.get("timeout_ms"))


class Draft:
    """The data and options of one message, for enqueue_many()."""

    def __init__(self, data: Any, **options: Unpack[MessageOptions]) -> None:
        self.data = data
        self.options = options


def new_message(
    queue: str,
    data: Any,
    *,
    max_body_bytes: int,
    encoder: Encoder | None = None,
    **options: Unpack[MessageOptions],
) -> NewMessage:
    """Validate a message; raise a ValueError or TypeError that names the argument."""
    fields = _fields(queue, options) if options else {}
    content_type = fields.pop("content_type", None)
    body, default_type = encode(data, content_type, encoder)
    if len(body) > max_body_bytes:
        raise MessageTooLarge(len(body), max_body_bytes)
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
            field, check = _CHECKS.get(name) or (name, checked_text)
            fields[field] = check(value, name)
    return fields


def _visible_at(value: datetime, name: str) -> int:
    if not isinstance(value, datetime):
        raise TypeError(f"{name} must be an aware datetime, not {safe_repr(value)}")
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
    encoded = encode_json(dict(value), "properties")
    if (size := len(encoded.encode())) > MAX_PROPERTIES:
        raise ValueError(
            f"properties take {size:,} bytes as JSON; at most {MAX_PROPERTIES:,} are allowed. Put "
            "larger values into the message's data."
        )
    return encoded


_CHECKS: Mapping[str, tuple[str, Callable[[Any, str], Any]]] = {
    "delay": ("delay_ms", milliseconds),
    "visible_at": ("visible_at", _visible_at),
    "ttl": ("ttl_ms", partial(milliseconds, minimum=1)),
    "priority": ("priority", partial(checked_integer, minimum=-MAX_INTEGER)),
    "max_delivery_count": ("max_delivery_count", checked_integer),
    "properties": ("properties", _properties),
}
"""The field and the validation of each option that is not a string."""
