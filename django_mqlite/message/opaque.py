"""Recognize a Celery call or result in a format other than JSON, without decoding it.

Such an *opaque value* is the member OPAQUE of a JSON object. It has a `content_type`, a
`content_encoding` and its `data` in Base64. Decoding it can run code; see `celery/serializers`.
"""

import json
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from .body_encoding import CELERY

if TYPE_CHECKING:
    from ..models import Message

OPAQUE = "opaque"

READABLE_PARTS = ("headers", "properties", "app", "queue")
"""The parts of an opaque call that have neither Base64 nor placeholders for its arguments."""

USE_CELERY = "send it with the task's delay() or apply_async()"


class TrustedBody(bytes):
    """A body that Celery has serialized in this process. No other new body may be opaque."""


def is_opaque(document: Any) -> bool:
    """Return whether the parsed body or result of a Celery task has an opaque value."""
    return isinstance(document, dict) and OPAQUE in document


def refuse_opaque(body: bytes, content_type: str | None, advice: str = USE_CELERY) -> None:
    """Raise ValueError if a worker could find an opaque value in this body."""
    if content_type != CELERY:
        return
    try:
        envelope = json.loads(body)  # as a worker does, so that no spelling can hide the key
    except json.JSONDecodeError, UnicodeDecodeError:
        return
    except RecursionError, ValueError:  # a worker's limits may be higher than ours
        raise ValueError(
            "the format of this Celery task cannot be checked, because its body is nested too "
            f"deeply or has too long a number: {advice}"
        ) from None
    if is_opaque(envelope):
        raise ValueError(
            "this Celery task has a format other than JSON, such as pickle, and decoding it can "
            f"run code: {advice}"
        )


def shown_envelope(message: Message) -> dict[str, Any] | None:
    """Return the readable parts of an opaque call, and None for any other message."""
    with suppress(RecursionError, ValueError):
        if message.content_type == CELERY and is_opaque(envelope := message.data):
            parts = {name: envelope[name] for name in READABLE_PARTS if name in envelope}
            return {OPAQUE: _describe(envelope[OPAQUE]), **parts}
    return None


def describe_result(message: Message) -> str | None:
    """Return the format and the size of an opaque result, and None for any other."""
    has_one = message.content_type == CELERY and is_opaque(message.result)
    return _describe(message.result[OPAQUE]) if has_one else None


def _describe(value: object) -> str:
    match value:
        case {"content_type": str(kind), "data": ""}:  # a completed link of a long chain
            return f"{kind}, no longer stored"
        case {"content_type": str(kind), "data": str(data)}:
            return f"{kind}, {len(data.rstrip('=')) * 3 // 4:,} bytes"
    return "unknown format"
