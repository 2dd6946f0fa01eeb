"""Encode data as a message's body within the size limits, and decode a body by its content type."""

import json
import re
from typing import Any

from ..exceptions import MessageTooLarge
from ..utils.expansion import MAX_STORABLE, ValueTooLarge
from ..utils.foreign_code import safe_repr
from ..utils.validation import codec_name, encode_text
from .strict_json import Encoder, encode_json

TEXT = "text/plain; charset=utf-8"
JSON = "application/json"
TASK = "application/vnd.django-mqlite.task+json"
"""The content type of a task; the subject is the path of its function."""
CELERY = "application/vnd.django-mqlite.celery+json"
"""The content type of a Celery task; the subject is its name."""

# Stored texts were encoded by this pattern. The email package finds another charset after an odd
# quote, and raises TypeError for some parameters.
TEXT_IN_CHARSET = re.compile(
    r"""\s*text/[^;]*;(?:.*;)?\s*charset\s*=\s*["']?([^\s"';]+)""", re.IGNORECASE
)

BINARY = (bytes, bytearray, memoryview)

DEFAULT_MAX_BODY_BYTES = 1024 * 1024
"""The default of MQLITE['MAX_BODY_BYTES']."""

MAX_PROPERTIES = 65_536
"""The size of all properties as JSON. Filters read them; large data belongs in the body."""


def encode(
    data: object,
    content_type: str | None = None,
    encoder: Encoder | None = None,
    *,
    limit: int = MAX_STORABLE,
) -> tuple[bytes, str | None]:
    """Return the body and content type of `data`: bytes, str as text, other values as strict JSON.

    Bytes have no content type. Text is UTF-8 unless `content_type` names another charset. Tuples
    become arrays. `encoder` is the class of MQLITE['ENCODER'], for values that JSON cannot
    represent. Raises ValueError (NaN, infinity, lone surrogates, circular references, characters
    that the charset cannot encode) or TypeError (keys that are not strings, values that JSON cannot
    represent), or MessageTooLarge for JSON that would be far over `limit`.
    """
    if isinstance(data, BINARY):
        return bytes(data), None
    if isinstance(data, str):
        return _encode_text(data, charset_of(content_type)), TEXT
    try:
        return encode_json(data, "data", encoder, limit=limit).encode(), JSON
    except ValueTooLarge as error:
        raise body_too_large(error) from error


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
    charset = codec_name(match[1].lower()) if match else "utf-8"
    if charset is None:
        raise ValueError(f"the content type {content_type!r} has an unknown charset")
    return charset


def is_json(content_type: str | None) -> bool:
    """Return whether a body of this type is JSON."""
    kind = (content_type or "").partition(";")[0].strip().lower()
    return kind == JSON or kind.endswith("+json")


def is_text(content_type: str | None) -> bool:
    """Return whether a body of this type is text."""
    return (content_type or "").strip().lower().startswith("text/")


def decode(body: bytes, content_type: str | None) -> Any:
    """Decode the body by its content type: parsed JSON, text, or the bytes themselves."""
    if content_type in (TASK, JSON) or is_json(content_type):
        return json.loads(body)
    if is_text(content_type):
        return body.decode(charset_of(content_type))
    return body


def encode_again(
    data: object,
    content_type: str | None,
    encoder: Encoder | None = None,
    *,
    limit: int = MAX_STORABLE,
) -> tuple[bytes, str | None]:
    """Return the body and content type of `data` that replaces a body of this content type.

    The content type is kept if it fits the data, for example the type of a task. Raises the errors
    of encode().
    """
    body, default_type = encode(data, content_type, encoder, limit=limit)
    fits = {
        None: not (is_json(content_type) or is_text(content_type)),
        TEXT: is_text(content_type),
        JSON: is_json(content_type),
    }
    return body, (content_type if content_type and fits[default_type] else default_type)


def check_body_size(body: bytes, limit: int) -> None:
    """Raise MessageTooLarge if the encoded body has more than `limit` bytes."""
    if len(body) > limit:
        raise MessageTooLarge(len(body), limit)


def body_too_large(error: ValueTooLarge) -> MessageTooLarge:
    """Return the error for a body that was refused before it was encoded."""
    return MessageTooLarge(error.size, error.limit, is_exact=False)


def check_properties_size(encoded: str) -> None:
    """Raise ValueError if the JSON text of the properties is too large."""
    if (size := len(encoded.encode())) > MAX_PROPERTIES:
        raise ValueError(
            f"properties take {size:,} bytes as JSON; at most {MAX_PROPERTIES:,} are allowed. Put "
            "larger values into the message's data."
        )
