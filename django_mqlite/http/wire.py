"""The wire format: JSON, and the structs that several subjects share.

Requests are decoded strictly, with the leniencies of Go's encoding/json that clients may rely on:
keys in any case, null for any value, line breaks in base64, and bytes as an array of numbers.
A field with the arguments of a task keeps its JSON as it is, including fractions and null.
Responses are compact JSON with a line break at the end, and escape the characters of HTML.
"""

import json
from base64 import b64decode
from collections.abc import Mapping
from functools import cache
from math import isfinite
from types import UnionType
from typing import Annotated, Any, Union, get_args, get_origin, get_type_hints

from django.core.exceptions import ImproperlyConfigured

from ..utils.extras import describe_extra

try:
    import msgspec
except ImportError as error:
    raise ImproperlyConfigured(f"The HTTP broker needs {describe_extra('http')}.") from error

Integer = Annotated[int, msgspec.Meta(ge=-(2**63), le=2**63 - 1)]


class Request(msgspec.Struct, forbid_unknown_fields=True, kw_only=True):
    """A request. Every field may be absent or null, which is its zero value."""


class Response(msgspec.Struct, kw_only=True):
    """A response whose fields are always present."""


class Message(msgspec.Struct, forbid_unknown_fields=True, omit_defaults=True, kw_only=True):
    """A message, in requests and responses. Responses omit fields with zero values.

    Fields that only the broker sets are accepted and ignored in requests.
    """

    seq_number: Integer = 0
    body: bytes = b""
    message_id: str = ""
    correlation_id: str = ""
    reply_to: str = ""
    group_id: str = ""
    content_type: str = ""
    subject: str = ""
    properties: dict[str, str] = {}
    enqueued_at_ms: Integer = 0
    expires_at_ms: Integer = 0
    visible_at_ms: Integer = 0
    delivery_count: Integer = 0
    locked_until_ms: Integer = 0
    lock_token: str = ""
    state: str = ""
    dead_letter_reason: str = ""
    dead_letter_description: str = ""
    limit_key: str = ""
    cost: Integer | None = None


class OkResponse(Response):
    ok: bool


class EmptyResponse(Response):
    pass


class DiscoveryCard(Response):
    name: str
    description: str
    version: str
    status: str
    auth: str
    docs: str
    endpoints: list[str]
    health: str
    metrics: str


class ErrorBody(Response):
    code: str
    message: str


class Decoder[T]:
    """Decode requests of one type."""

    def __init__(self, kind: type[T]) -> None:
        self._kind = kind
        self._strict = msgspec.json.Decoder(kind)

    def __call__(self, body: bytes) -> T:
        """Return the request; raise ValueError if the body is not its JSON."""
        try:
            return self._strict.decode(body)
        except ValueError, RecursionError:
            return _decode_like_go(body, self._kind)


_encoder = msgspec.json.Encoder()

ESCAPES = (
    (b"<", b"\\u003c"),
    (b">", b"\\u003e"),
    (b"&", b"\\u0026"),
    ("\u2028".encode(), b"\\u2028"),
    ("\u2029".encode(), b"\\u2029"),
)
"""These bytes occur only inside of JSON strings."""


def encode(response: Response) -> bytes:
    """Return the response as one line of JSON."""
    text = _encoder.encode(response)
    for character, escape in ESCAPES:
        text = text.replace(character, escape)
    return text + b"\n"


class _Pairs(list[tuple[str, Any]]):
    """The members of a JSON object in their order."""


class _Fraction(str):
    """The text of a number that is not an integer."""

    __slots__ = ()


ANY_JSON = (list[Any], dict[str, Any])


def _decode_like_go[T](body: bytes, kind: type[T]) -> T:
    """Decode a request that needs the leniencies, or raise ValueError with what is wrong."""
    if not body.strip():
        raise ValueError("The request body is empty (EOF); send a JSON object.")
    try:
        document = json.loads(
            body.decode(errors="replace"),
            object_pairs_hook=_Pairs,
            parse_float=_Fraction,
            parse_constant=_Fraction,
        )
    except RecursionError as error:
        raise ValueError("The JSON is nested too deeply.") from error
    return msgspec.convert({} if document is None else _value(document, kind), kind)


def _any_json(value: Any) -> Any:
    """Return the value without lone surrogates; raise ValueError for NaN and infinity."""
    if type(value) is str:
        return _text(value)
    if isinstance(value, _Pairs):
        return {_text(key): _any_json(item) for key, item in value}
    if isinstance(value, list):
        return [_any_json(item) for item in value]
    if not isinstance(value, _Fraction):
        return value
    if not isfinite(float(value)):
        raise ValueError(f"{value:.40} is not a finite number.")
    return float(value)


def _value(value: Any, kind: Any) -> Any:
    """Return the value as msgspec expects it for this type; wrong types are left to msgspec."""
    if isinstance(value, _Fraction):
        raise ValueError(f"{value:.40} is not an integer.")
    if isinstance(value, _Pairs):
        return _object(value, kind)
    if isinstance(value, str):
        return _bytes_of(value) if kind is bytes else _text(value)
    if isinstance(value, list):
        if kind is bytes:
            return _bytes_of_numbers(value)
        item_kind = get_args(kind)[0] if get_origin(kind) is list else Any
        return [_zero(item_kind) if item is None else _value(item, item_kind) for item in value]
    return value


def _object(pairs: _Pairs, kind: Any) -> Any:
    if not isinstance(kind, type) or not issubclass(kind, msgspec.Struct):
        return {_text(key): "" if item is None else _value(item, Any) for key, item in pairs}
    fields = _fields(kind)
    members: dict[str, Any] = {}
    for key, item in pairs:
        name, field_kind = fields.get(key) or fields.get(key.casefold()) or (_text(key), Any)
        if item is not None:
            members[name] = _any_json(item) if field_kind in ANY_JSON else _value(item, field_kind)
        elif name not in fields:
            members[name] = None  # msgspec refuses the unknown field
        elif field_kind not in (str, int):  # Go keeps an earlier string or number
            members.pop(name, None)
    return members


@cache
def _fields(kind: Any) -> Mapping[str, tuple[str, Any]]:
    return {name: (name, _plain(hint)) for name, hint in get_type_hints(kind).items()}


def _plain(hint: Any) -> Any:
    """Return the type of a field without `| None`."""
    if get_origin(hint) in (Union, UnionType):
        return next(part for part in get_args(hint) if part is not type(None))
    return hint


def _zero(kind: Any) -> Any:
    if isinstance(kind, type) and issubclass(kind, msgspec.Struct):
        return {}
    return "" if kind is str else 0


def _bytes_of(text: str) -> bytes:
    text = text.replace("\r", "").replace("\n", "")
    if len(text) % 4 or text.endswith("==="):
        raise ValueError("Invalid base64: incorrect padding.")
    try:
        return b64decode(text, validate=True)
    except ValueError as error:
        raise ValueError(f"Invalid base64: {error}.") from error


def _bytes_of_numbers(numbers: list[Any]) -> bytes:
    if not all(number is None or type(number) is int for number in numbers):
        raise ValueError("A body must be base64, or an array of numbers from 0 to 255.")
    return bytes(number or 0 for number in numbers)


def _text(text: str) -> str:
    """Return the text with U+FFFD in place of lone surrogates."""
    return text.encode("utf-16", "surrogatepass").decode("utf-16", "replace")
