"""The limits of requests and answers; docs/reference/http-api.md lists them."""

from collections.abc import Iterable
from itertools import accumulate

from .errors import Refusal, invalid_argument

MAX_REQUEST_BYTES = 32 * 1024 * 1024
"""The body of a request."""

MAX_ITEMS = 10_000
"""The messages, leases or sequence numbers of a request."""

MAX_FAILED = 2_000
"""The leases of AbandonBatch and RejectBatch, which run statements for each of them."""

MAX_COPIES = 20_000
MAX_COPIED_BYTES = 256 * 1024 * 1024
MAX_FILTER_SECONDS = 5.0
"""The limits of a request to a topic."""

BULK = 1_000
"""A request that writes more rows has its own transaction, and does not delay the writer."""

MAX_ANSWER_BYTES = 32 * 1024 * 1024
"""A response has no more messages after this size."""

MAX_DEPTH = 32
MAX_OBJECTS = 50_000
MAX_STRINGS = 1_000_000
MAX_VALUES = 4_000_000
"""The limits of a request's JSON, because three bytes of it can take hundreds when decoded."""

_NOT_BRACKETS = bytes(set(range(256)) - set(b"[]{}"))


class LimitedBody:
    """The body of a request while it arrives.

    The rest of a body that is too large is read and dropped, up to twice the limit, because a
    client that is still sending would not see the answer.
    """

    def __init__(self) -> None:
        self._chunks: list[bytes] = []
        self._size = 0

    @property
    def accepts_more(self) -> bool:
        return self._size <= 2 * MAX_REQUEST_BYTES

    def add(self, chunk: bytes) -> None:
        """Count the chunk, and keep it unless the body is over the limit."""
        self._size += len(chunk)
        if self._size <= MAX_REQUEST_BYTES:
            self._chunks.append(chunk)

    def joined(self) -> bytes:
        """Return the body; raise Refusal if it is too large."""
        check_request_size(self._size)
        return b"".join(self._chunks)


def check_request_size(size: int) -> None:
    """Raise Refusal if a body of this many bytes is over the limit."""
    if size > MAX_REQUEST_BYTES:
        message = f"The request is over the limit of {MAX_REQUEST_BYTES:,} bytes."
        raise Refusal(413, "message_too_large", message)


def check_json(body: bytes) -> None:
    """Raise Refusal if the JSON has too many parts or is nested too deeply, without decoding it."""
    if len(body) < MAX_OBJECTS and body.count(b"{") + body.count(b"[") <= MAX_DEPTH:
        return
    if b"\\" in body:
        body = body.replace(b"\\\\", b"").replace(b'\\"', b"")
    _check(body.count(b'"') // 2, MAX_STRINGS, "strings")
    code = b"".join(_outside_strings(body)).translate(None, b" \t\r\n")
    _check(code.count(b","), MAX_VALUES, "values")
    # In a list of messages, null is an empty one.
    objects = code.count(b"{") + code.count(b"[") + code.count(b",null")
    _check(objects, MAX_OBJECTS, "objects and arrays")
    brackets = code.translate(None, _NOT_BRACKETS)[: 2 * MAX_OBJECTS]
    depths = accumulate(1 if bracket in b"[{" else -1 for bracket in brackets)
    _check(max(depths, default=0), MAX_DEPTH, "levels of nesting")


def _outside_strings(body: bytes) -> Iterable[bytes]:
    """Yield the JSON, which has no escaped quotes, with a quote in place of each string."""
    is_inside, step = False, 64 * 1024
    for start in range(0, len(body), step):  # a list of all parts would take too much memory
        parts = body[start : start + step].split(b'"')
        yield b'"'.join(parts[is_inside::2])
        is_inside ^= len(parts) % 2 == 0


def count_items(request: object) -> int:
    """Return the number of messages, leases or sequence numbers in the request."""
    return len(getattr(request, "messages", ())) + len(getattr(request, "seq_numbers", ()))


def check_items(request: object, limit: int) -> None:
    """Raise Refusal if the request is about too many messages."""
    _check(count_items(request), limit, "messages")


def check_copies(count: int, sizes: Iterable[int]) -> None:
    """Raise Refusal if a request to a topic would store too many copies, or too large ones."""
    _check(count, MAX_COPIES, "copies for subscriptions")
    _check(sum(sizes), MAX_COPIED_BYTES, "bytes in copies for subscriptions")


def count_fitting(sizes: Iterable[int]) -> int:
    """Return how many messages an answer has: the one that exceeds its size is the last."""
    return sum(total <= MAX_ANSWER_BYTES for total in accumulate(sizes, initial=0))


def _check(count: int, limit: int, what: str) -> None:
    if count > limit:
        raise invalid_argument(f"A request has at most {limit:,} {what}, not {count:,}.")
