"""Write and read opaque values, and the results that contain one."""

import json
import re
from base64 import b64decode, b64encode
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from celery.backends.base import BaseBackend
from kombu import serialization
from kombu.exceptions import ContentDisallowed
from kombu.utils.json import loads

from ...exceptions import Reject
from ...message.opaque import OPAQUE
from ...utils.error_text import text_of
from .policy import JSON, OPT_IN, follows_accept_content, is_listed, missing_consent, writes_json

type Opaque = dict[str, Any]

RESULT_PREFIX = f'{{"{OPAQUE}":'

ESCAPES = re.compile(r"\\\\|(?:\\u(?!00[0-7])[0-9a-f]{4})+")
"""Escaped characters beyond ASCII, or an escaped backslash, which may precede the letter u."""


def wrap(content_type: str, content_encoding: str, data: str | bytes) -> Opaque:
    """Return a serializer's output as an opaque value."""
    text = b64encode(data.encode() if isinstance(data, str) else data).decode()
    return {"content_type": content_type, "content_encoding": content_encoding, "data": text}


def opaque_size(data: str | bytes) -> int:
    """Return a lower bound on the size of a serializer's output after wrap(), without a copy.

    The value cannot be measured earlier, because its serializer may compress it or share its parts.
    """
    return len(data) * 4 // 3


def serialize(value: Any, serializer: str) -> Opaque:
    return wrap(*serialization.dumps(value, serializer))


def require_consent(content_type: str, app: Any) -> None:
    """Raise ContentDisallowed unless the project accepts tasks in this format."""
    if steps := missing_consent(content_type, app):
        raise ContentDisallowed(
            f"this project does not accept the format {content_type!r}. If you trust the task's "
            f"sender, {steps}, then retry the task."
        )


def decode_call(opaque: Opaque, app: Any) -> Any:
    """Return a call, or a part of one. Raises ContentDisallowed and DecodeError."""
    require_consent(opaque["content_type"], app)
    return _decode(opaque)


def _decode(opaque: Opaque) -> Any:
    kind, encoding = opaque["content_type"], opaque["content_encoding"]
    return serialization.loads(b64decode(opaque["data"]), kind, encoding, accept=[kind])


@contextmanager
def rejecting_undecodable(subject: str) -> Iterator[None]:
    """Fail the current task if a value cannot be decoded. It is kept, and can be retried."""
    try:
        yield
    except ContentDisallowed as error:
        raise Reject("ContentDisallowed", str(error)) from None
    except Exception as error:  # noqa: BLE001 - its text may quote the value
        cause = error.__context__ or error  # Kombu wraps the decoder's error
        missing = f" ({text_of(cause)})" if isinstance(cause, AttributeError | ImportError) else ""
        raise Reject(
            "NotATask",
            f"{subject} cannot be decoded: {type(cause).__name__}{missing}. The signing key, the "
            "serializer or the class of a value may have changed since it was stored.",
        ) from None


def as_text(backend: BaseBackend, value: Any) -> str:
    """Return a result as JSON. Raises EncodeError, which fails the task that returned it."""
    return encoded_as_text(backend, backend.encode(value))


def encoded_as_text(backend: BaseBackend, encoded: str | bytes, state: str | None = None) -> str:
    """Return the output of the backend's serializer as JSON."""
    if not writes_json(backend.serializer):
        opaque = wrap(backend.content_type, backend.content_encoding, encoded)
        return json.dumps({OPAQUE: {**opaque, "state": state}})
    text = encoded.decode() if isinstance(encoded, bytes) else encoded
    return ESCAPES.sub(_unescaped, text) if r"\u" in text else text


def _unescaped(match: re.Match[str]) -> str:
    if match[0] == r"\\":
        return match[0]
    return str(json.loads(f'"{match[0]}"')).encode(errors="backslashreplace").decode()


def from_text(backend: BaseBackend, text: str) -> Any:
    """Return the value of as_text(), also after a change of serializer. Raises Kombu's errors."""
    opaque = json.loads(text)[OPAQUE] if text.startswith(RESULT_PREFIX) else None
    if opaque is None and writes_json(backend.serializer):
        return backend.decode(text)
    kind = JSON if opaque is None else opaque["content_type"]
    is_wanted = kind in (JSON, backend.content_type) or follows_accept_content(backend.app)
    if not (is_wanted and is_listed(kind, backend.accept)):
        raise ContentDisallowed(
            f"This project does not accept results in the format {kind!r}. To read them, list it "
            f"in Celery's result_accept_content{'' if is_wanted else f', and {OPT_IN}'}."
        )
    return loads(text) if opaque is None else _decode(opaque)


def state_in(backend: BaseBackend, text: str) -> str:
    """Return the state of a task's result, without decoding an opaque value."""
    if text.startswith(RESULT_PREFIX):
        return str(json.loads(text)[OPAQUE]["state"])
    return str(from_text(backend, text)["status"])
