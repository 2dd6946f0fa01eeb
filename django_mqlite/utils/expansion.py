"""Recognize a value that is small in memory but huge as text, before anything converts it.

A list that contains one sublist twice, 40 levels deep, has a trillion items as JSON or in repr().
"""

from collections import ChainMap, UserDict, UserList, deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import fields, is_dataclass
from itertools import chain
from operator import length_hint
from types import MappingProxyType, SimpleNamespace
from typing import Any

MARGIN = 1024 * 1024
"""A value within this many bytes of its limit is converted, so that its error has an exact size."""

MAX_STORABLE = 1024**3
"""The limit for callers that do not know theirs. Neither database stores a larger value."""

MAX_CONVERSIONS = 1_000
"""The depth at which conversions count as endless: each item of a UserString is another one."""

MAX_REMEMBERED, SMALL_PART = 10_000, 1_000
"""After this many parts, those below this size are measured again if they recur. Remembering
millions of rows would take more memory than encoding them."""

MAX_REPEATED = 50_000_000
"""The characters that repetition may add to a repr() or a traceback."""

CONTAINER_COST, ERROR_COST = 100, 2_000
"""The time to format a container or an exception, expressed in characters."""

COLLECTIONS: tuple[Any, ...] = (
    list, tuple, set, frozenset, deque, UserList, type({}.values()), type({}.items()),
)  # fmt: skip

type PartsOf = Callable[[Any], Iterable[Any]]


class ValueTooLarge(ValueError):
    """The value would be far over its limit as JSON. `size` is a lower bound."""

    def __init__(self, name: str, size: int, limit: int) -> None:
        super().__init__(name, size, limit)
        self.name, self.size, self.limit = name, size, limit

    def __str__(self) -> str:
        return (
            f"{self.name} would take at least {self.size:,} bytes as JSON, over the limit of "
            f"{self.limit:,}. Store the content elsewhere and pass a reference."
        )


def check_size(value: object, name: str, limit: int, parts_of: PartsOf) -> None:
    """Raise ValueTooLarge if the value is far over the limit. Shared parts are measured once.

    `parts_of` returns what the encoder writes for a value that is not of one of JSON's own types.
    Measuring ends where it raises, or at a cycle, because the encoder will report those.
    """
    if _is_ordinary(value):
        return
    try:
        size = _least_size(value, limit + MARGIN, parts_of)
    except AttributeError, LookupError, TypeError, ValueError:
        return
    if size > limit + MARGIN:
        raise ValueTooLarge(name, size, limit)


def _is_ordinary(value: object) -> bool:
    """Return whether it is plain JSON of moderate size. This is faster than measuring."""
    room = MARGIN
    parts: list[Any] = [value]
    for part in parts:
        if (kind := type(part)) is str:
            room -= len(part)
        elif kind is int:
            room -= part.bit_length() // 4
        elif kind is dict or kind is list or kind is tuple:
            if (room := room - 4 * len(part)) < 0:
                return False
            parts += part
            if kind is dict:
                parts += part.values()
        elif not (part is None or kind is float or kind is bool):
            return False
    return room >= 0


def _least_size(value: object, limit: int, parts_of: PartsOf) -> int:  # noqa: C901
    """Measure in one loop, because JSON may be nested more deeply than Python's calls."""
    size = 0
    sizes: dict[int, tuple[int | None, object]] = {}  # keeps each object, so that no id is reused
    levels: list[tuple[Iterator[Any], object, int]] = [(iter((value,)), None, 0)]
    while levels and size <= limit:
        for part in levels[-1][0]:
            if size > limit:
                break
            if (kind := type(part)) is str:  # each part is counted with one separator
                size += _least_bytes(part, limit) + 3
            elif kind is int:
                size += (part.bit_length() - 1) * 3 // 10 + 2  # a bit is 0.301 digits
            elif part is None or kind is float or kind is bool:
                size += 4
            elif known := sizes.get(id(part)):
                if known[0] is None:
                    return size
                size += known[0]
            else:
                parts = _entered(part, parts_of, len(levels))
                if (count := length_hint(parts)) > limit:
                    return size + count
                sizes[id(part)] = None, part
                levels.append((parts, part, size))
                size += 2 * (kind is list or kind is dict)
                break
        else:
            _, part, start = levels.pop()
            size += size == start
            sizes[id(part)] = size - start, part
            if len(sizes) > MAX_REMEMBERED and size - start < SMALL_PART:
                del sizes[id(part)]
    return size


def _least_bytes(text: str, limit: int) -> int:
    """Return the size in UTF-8, or the length if that is already over the limit."""
    return len(text) if text.isascii() or len(text) > limit else len(text.encode(errors="replace"))


def _entered(value: Any, parts_of: PartsOf, depth: int) -> Iterator[Any]:
    if type(value) is list:
        return iter(value)
    if type(value) is dict:
        return chain.from_iterable(value.items())
    if depth > MAX_CONVERSIONS and type(value) is not tuple:
        raise ValueError("the value is nested too deeply")
    return iter(parts_of(value))


def normalized_parts(value: object) -> Iterable[Any]:
    """Return the parts that Django's `normalize_json()` finds in a value. Raises TypeError."""
    if isinstance(value, str):
        return [str.__str__(value)]  # a plain copy, whatever the subclass overrides
    if isinstance(value, bytes):
        return [" " * len(value)]
    if isinstance(value, int | float):
        return ()
    if isinstance(value, Mapping):
        return chain.from_iterable(value.items())
    if isinstance(value, Sequence):
        return value[:MAX_STORABLE] if isinstance(value, range) else value  # len() may overflow
    raise TypeError(f"{type(value)} is not supported")


def json_parts(default: Callable[[Any], Any], value: object) -> Iterable[Any]:
    """Return the parts that a JSONEncoder with this `default()` finds in a value."""
    if isinstance(value, (tuple, str, dict, frozendict, list, int, float)):
        return normalized_parts(value)
    return [default(value)]


def once_per_object(convert: Callable[[Any], Any]) -> Callable[[Any], Any]:
    """Let check_size() and the encoder share a conversion, which may consume an iterator."""
    results: dict[int, tuple[Any, object]] = {}

    def converted(value: object) -> Any:
        if id(value) not in results:
            results[id(value)] = convert(value), value
        return results[id(value)][0]

    return converted


def expands_as_text(value: object, *, with_causes: bool = False) -> bool:
    """Return whether repr(), str() or a traceback would repeat too much. It may run foreign code.

    Only repetition counts, because a value that is merely large can be formatted and truncated.
    """
    total = repeated = 0
    costs: dict[int, tuple[int, object]] = {}
    roots = [value]  # a traceback shows each cause once
    unseen = (root for root in roots if id(root) not in costs)
    levels: list[tuple[Iterator[Any], object, int]] = [(unseen, roots, 0)]
    while levels and repeated <= MAX_REPEATED:
        for part in levels[-1][0]:
            if known := costs.get(id(part)):
                total, repeated = total + known[0], repeated + known[0]
            elif type(part) not in (int, float) and (shown := _shown_parts(part))[0]:
                if with_causes and issubclass(type(part), BaseException):
                    roots.append(part.__cause__ if part.__suppress_context__ else part.__context__)
                costs[id(part)] = 0, part  # repr() does not enter a cycle
                levels.append((iter(shown[1]), part, total))
                total += shown[0]
                break
        else:
            _, part, start = levels.pop()
            costs[id(part)] = total - start, part
    return repeated > MAX_REPEATED


def _shown_parts(value: Any) -> tuple[int, Iterable[Any]]:
    """Return the cost of formatting one level of the value, and the values on the next level."""
    if issubclass(kind := type(value), (str, bytes, bytearray)):
        return len(value) if len(value) > CONTAINER_COST else 0, ()
    if issubclass(kind, BaseException):
        own = value.exceptions if issubclass(kind, BaseExceptionGroup) else value.args
        files = (value.filename, value.filename2) if issubclass(kind, OSError) else ()
        return ERROR_COST, (*own, *files, vars(value).get("__notes__"))
    if issubclass(kind, (dict, frozendict, ChainMap, UserDict, MappingProxyType)):
        parts = [*chain.from_iterable(value.items())]
    elif issubclass(kind, COLLECTIONS):
        parts = value
    elif is_dataclass(kind):
        parts = [getattr(value, field.name, None) for field in fields(kind) if field.repr]
    else:
        parts = [vars(value)] if issubclass(kind, SimpleNamespace) else []
    return CONTAINER_COST + 10 * len(parts) if parts else 0, parts
