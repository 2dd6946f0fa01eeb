"""Convert the attributes of an EmailMessage to JSON and back.

Strings, numbers, booleans and None stay as they are. Any other value becomes `[type, data]`.
"""

import re
from base64 import b64decode, b64encode
from collections.abc import Callable, Iterable, Mapping
from datetime import date, datetime
from decimal import Decimal
from email import message_from_bytes
from email.generator import BytesGenerator
from email.header import Header
from email.headerregistry import Address
from email.message import Message, MIMEPart
from email.mime.base import MIMEBase
from email.policy import compat32, default
from io import BytesIO
from typing import Any
from uuid import UUID

from django.core.mail import EmailMessage
from django.utils.functional import Promise

from ..utils.expansion import normalized_parts

MAX_PLAIN_TEXT = 100_000
"""A longer text is stored as base64, because JSON's escapes could multiply its size."""

AS_TEXT = (datetime, date, Decimal, UUID)

CREDENTIAL = re.compile(
    r"(password|passwd|passphrase|pwd|(\b|_)(pass|auth)|secret|credential"
    r"|(access|api|private|secret)[-_]?key|(access|api|auth|bearer|refresh|server)[-_]?token)[s\d]?$",
    re.IGNORECASE,
)

MAX_DEPTH = 5
SEARCHED = (str, bytes, tuple, list, Mapping)


class LegacyPart(MIMEBase):
    """A MIMEBase that the parser can create. Django attaches only this class and MIMEPart."""

    def __init__(self, policy: Any = compat32) -> None:
        Message.__init__(self, policy)


def flatten(part: Message, linesep: str = "\n") -> bytes:
    """Return the bytes of a part, without folding its headers or escaping "From " in its text."""
    stream = BytesIO()
    BytesGenerator(stream, mangle_from_=False, maxheaderlen=0).flatten(part, linesep=linesep)
    return stream.getvalue()


def encode(value: object) -> Any:
    """Return the value as JSON; raise TypeError if its type is not supported."""
    match value:
        case Promise() | Address() | Header():
            return encode(str(value))
        case str() if len(value) > MAX_PLAIN_TEXT:
            return ["text", encode(value.encode(errors="surrogatepass"))]
        case None | str() | int() | float():
            return value
        case bytes() | bytearray() | memoryview():
            return ["bytes", b64encode(value).decode()]
        case list() | tuple():
            return ["list" if isinstance(value, list) else "tuple", [*map(encode, value)]]
        case Mapping():
            return ["dict", [*map(encode, value.items())]]
    return _encode_object(value.message() if isinstance(value, EmailMessage) else value)


def parts_of(value: object) -> Iterable[Any]:
    """Return the parts by which check_size() measures a value. Raises TypeError like encode()."""
    if isinstance(value, str | bytes | int | float | list | tuple | Mapping):
        return normalized_parts(value)
    return () if isinstance(value, Message | EmailMessage) else [encode(value)]


def _encode_object(value: object) -> Any:
    if isinstance(value, Message):
        return ["MIMEPart" if isinstance(value, MIMEPart) else "MIMEBase", encode(flatten(value))]
    for kind in AS_TEXT:
        if isinstance(value, kind):
            return [kind.__name__, str(value)]
    raise TypeError(f"a value of type {type(value).__name__} cannot be stored")


def decode(stored: Any) -> Any:
    """Undo encode()."""
    return DECODERS[stored[0]](stored[1]) if isinstance(stored, list) else stored


DECODERS: Mapping[str, Callable[[Any], Any]] = {
    "text": lambda data: decode(data).decode(errors="surrogatepass"),
    "bytes": b64decode,
    "list": lambda items: list(map(decode, items)),
    "tuple": lambda items: tuple(map(decode, items)),
    "dict": lambda items: dict(map(decode, items)),
    "MIMEPart": lambda data: message_from_bytes(decode(data), policy=default),
    "MIMEBase": lambda data: message_from_bytes(decode(data), LegacyPart),
    "datetime": datetime.fromisoformat,
    "date": date.fromisoformat,
    "Decimal": Decimal,
    "UUID": UUID,
}


def has_credential(name: object, value: object, depth: int) -> bool:
    """Return whether the name, or a key up to `depth` levels below, is that of a credential."""
    level: list[tuple[object, Any]] = [(name, value)]
    for _ in range(depth + 1):
        level = [(key, item) for key, item in level if isinstance(item, SEARCHED) and item]
        if any(CREDENTIAL.search(str(key)) for key, _ in level):
            return True
        distinct = {id(item): item for _, item in level if not isinstance(item, str | bytes)}
        level = [pair for item in distinct.values() for pair in _items(item)]
    return False


def _items(container: Any) -> Iterable[tuple[object, Any]]:
    return container.items() if isinstance(container, Mapping) else enumerate(container)
