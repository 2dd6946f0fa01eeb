"""A dead letter as a JSON object that has everything to store it again."""

from base64 import b64decode, b64encode
from collections.abc import Mapping
from contextlib import suppress
from datetime import datetime
from typing import TYPE_CHECKING, Any

from ..message import decode, encode, encode_json, is_json, is_text
from ..timing import EPOCH, LAST, epoch_ms
from ..types import TEXT_OPTIONS
from ..utils.foreign_code import safe_repr
from ..utils.json_walk import is_deeper_than, path_text, walk
from ..utils.validation import MAX_INTEGER, checked_integer, checked_text, suggestion

if TYPE_CHECKING:
    from ..models import Message

TIMES = ("enqueued_at", "visible_at", "expires_at", "finished_at")
COUNTS = ("delivery_count", "max_delivery_count", "interruptions", "uncounted_retries")
NAMES = (*TEXT_OPTIONS, "content_type")
TEXTS = ("dead_letter_reason", "dead_letter_description")
DOCUMENTS = ("properties", "progress", "errors")
COLUMNS = ("id", "queue", "priority", *TIMES, *COUNTS, *NAMES, *TEXTS, "error_class", *DOCUMENTS)
"""The exported columns besides the body. `error_class` is derived from `errors`."""
BODY = ("data", "body_base64")
REQUIRED = ("id", "queue", "enqueued_at", "finished_at")

MAX_DEPTH = 99
"""Deeper data is exported as base64, because JSON parsers limit the depth."""


def document_of(letter: "Message") -> dict[str, Any]:
    """Return the dead letter as a JSON object; its times are datetimes."""
    columns = {name: getattr(letter, name) for name in COLUMNS}
    return columns | _exported_body(bytes(letter.body), letter.content_type)


def _exported_body(body: bytes, content_type: str | None) -> dict[str, Any]:
    """Return `data` if it encodes to the same bytes again, otherwise `body_base64`."""
    with suppress(TypeError, ValueError, RecursionError):
        data = decode(body, content_type)
        if not is_deeper_than(data, MAX_DEPTH) and _encoded(data, content_type) == body:
            return {"data": data}
    return {"body_base64": b64encode(body).decode()}


def columns_of(document: Any) -> dict[str, Any]:
    """Return the columns for a JSON object; raise a TypeError or ValueError that names the key."""
    _check_keys(document)
    given = {name: value for name, value in document.items() if value is not None}
    columns: dict[str, Any] = {
        "id": checked_integer(given["id"], "id"),
        "queue": checked_text(given["queue"], "queue"),
        "priority": checked_integer(given.get("priority", 0), "priority", minimum=-MAX_INTEGER),
        **{name: _time(given[name], name) if name in given else 0 for name in TIMES},
        **{name: checked_integer(given.get(name, 0), name, minimum=0) for name in COUNTS},
        **{name: _text(given.get(name), name) for name in (*NAMES, *TEXTS)},
        **{name: _document(given.get(name), name) for name in DOCUMENTS},
    }
    return columns | {"body": _imported_body(document, columns["content_type"])}


def _check_keys(document: object) -> None:
    if not isinstance(document, dict):
        raise TypeError(
            f"expected one object that `mqlite export` wrote, not {safe_repr(document)}"
        )
    for name in document:
        if name not in COLUMNS and name not in BODY:
            known = suggestion(name, (*COLUMNS, *BODY))
            raise ValueError(f"an exported dead letter has no key {safe_repr(name)}{known}")
    for name in REQUIRED:
        if document.get(name) is None:
            raise ValueError(f"{name} is missing")


def _time(value: Any, name: str) -> int:
    with suppress(TypeError, ValueError):  # also for a time without an offset
        if EPOCH <= (at := datetime.fromisoformat(value)) <= LAST:
            return epoch_ms(at)
    raise ValueError(
        f"{name} must be a time with an offset, such as '2026-01-31T12:00:00+00:00', not "
        f"{safe_repr(value)}"
    )


def _text(value: object, name: str) -> str | None:
    if value is None:
        return None
    if name in TEXTS:
        return checked_text(value, name, min_length=0, max_length=MAX_INTEGER)
    return checked_text(value, name)


def _document(value: object, name: str) -> str | None:
    if value is None:
        return None
    text = encode_json(value, name)
    if name == "errors" and "\\u0000" in text:
        for path, item in walk(value):
            if isinstance(item, str) and "\0" in item:  # PostgreSQL refuses it in this column
                raise ValueError(f"{path_text(name, path)} must not contain NUL characters")
    return text


def _imported_body(document: Mapping[str, Any], content_type: str | None) -> bytes:
    encoded = document.get("body_base64")
    if encoded is None:
        if "data" not in document:
            raise ValueError("the body is missing: add data or body_base64")
        return _encoded(document["data"], content_type)
    if document.get("data") is not None:
        raise ValueError("there are two bodies: remove data or body_base64")
    try:
        return b64decode(encoded, validate=True)
    except (TypeError, ValueError) as error:
        raise ValueError(f"body_base64 is not base64: {error}") from error


def _encoded(data: object, content_type: str | None) -> bytes:
    if is_json(content_type):
        return encode_json(data, "data").encode()
    if is_text(content_type) and isinstance(data, str):
        return encode(data, content_type)[0]
    raise ValueError(
        f"data does not fit the content_type {content_type!r}: use 'application/json', or "
        "body_base64"
    )
