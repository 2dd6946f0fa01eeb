"""The source of a loop over any iterable but a query set. It resumes by index."""

from collections.abc import (
    AsyncIterable,
    AsyncIterator,
    Callable,
    Iterable,
    Iterator,
    Mapping,
    MappingView,
    Sequence,
)
from datetime import date, time, timedelta
from decimal import Decimal
from itertools import batched, islice
from pathlib import PurePath
from typing import Any
from uuid import UUID

from django.db.models import Model
from django.db.models.query import RawQuerySet

from .positions import Identity, Mark, Page, Position, digest

CONSTANTS = (str, bytes, int, float, Decimal, date, time, timedelta, UUID, PurePath)
"""The items that a loop's body cannot change."""

START: Mark = (0, None)


class Items:
    """An iterable that must yield the same items in each attempt. An item is its own key.

    Other items would be skipped without notice, so the last finished one is compared.
    """

    keeps_last_key = True

    def __init__(self, items: Any, *, size: int | None) -> None:
        _check(items)
        self.identity = Identity("items", None, {})
        self.is_async = isinstance(items, AsyncIterable)
        self._items, self._size = items, size
        # Not every object with a len(): that of a File is in bytes, and tqdm can be read only once.
        self._length = len(items) if isinstance(items, Sequence | Mapping | MappingView) else None

    def continues(self, position: Position) -> bool:
        if self._length is None:  # an iterator is checked as it is read
            return True
        if position.has_ended and not self._length:  # it has used up its pending work
            return True
        if not position.finished:
            return self._length == position.total
        marks = islice(enumerate(self._items, 1), position.finished - 1, None)
        return self._has_reached(position, next(marks, START), self._length)

    def count(self, position: Position) -> int | None:
        # Other items leave the total alone, so that pages() and each further attempt notice them.
        is_other = position.finished and not self.continues(position)
        return position.total if is_other else self._length

    def pages(self, position: Position, keep_alive: Callable[[], None]) -> Iterator[Page]:
        if self._is_skipped(position):
            return
        marks, last = enumerate(self._items, 1), START
        for last in islice(marks, position.finished):  # noqa: B007
            keep_alive()
        if position.has_ended:
            self._require(position, last, self._length or next(marks, last)[0])
            return
        self._require(position, last, self._length)
        if self._size is None:
            yield ((mark, mark[1]) for mark in marks)
        else:
            yield map(_with_mark, batched(marks, self._size, strict=False))

    async def asteps(
        self, position: Position, keep_alive: Callable[[], None]
    ) -> AsyncIterator[tuple[Mark, Any]]:
        """Yield the contents of pages(), for an asynchronous iterable."""
        if self._is_skipped(position):
            return
        marks, last, finished = _aenumerate(self._items), START, position.finished
        while last[0] < finished and (mark := await anext(marks, None)):
            last = mark
            keep_alive()
        if position.has_ended:
            self._require(position, last, (await anext(marks, last))[0])
            return
        self._require(position, last, None)
        pending: list[Mark] = []
        async for mark in marks:
            pending.append(mark)
            if len(pending) == (self._size or 1):
                yield _with_mark(pending) if self._size else (mark, mark[1])
                pending = []
        if pending:
            yield _with_mark(pending)

    def _is_skipped(self, position: Position) -> bool:
        """Return whether the loop has ended, and is known by its name instead of its items."""
        return position.has_ended and self.identity.name is not None

    def _require(self, position: Position, last: Mark, length: int | None) -> None:
        is_used_up = position.has_ended and length == 0
        if not (is_used_up or self._has_reached(position, last, length)):
            raise ValueError(
                f"The loop cannot resume after item {position.finished}, because its items differ "
                "from those of the earlier attempt. Pass the same items in each attempt; for rows, "
                "pass the query set itself. If the task has several loops, give each a name; in "
                "calls that have begun, those loops then start over."
            )

    def _has_reached(self, position: Position, last: Mark, length: int | None) -> bool:
        """Return whether `last` can be the last finished item.

        The body may have changed a list, a dict or a new instance, so those count only if the
        length is wrong too. For items that cannot be compared, only the length counts.
        """
        finished, key = position.resumed_at
        if not finished or last[0] < finished:
            return not (finished or position.has_ended)
        surplus = 0 if length is None else length - (position.total or 0)
        if not _constants_in(last[1]):
            return surplus == 0 if position.has_ended else surplus >= 0
        return (surplus == 0 and not _is_constant(last[1])) or self.encode_key(last[1]) == key

    def load(self, item: Any) -> list[Any]:
        return [item]

    def encode_key(self, key: Any) -> str:
        return digest(_constants_in(key))


def _is_constant(item: object) -> bool:
    if isinstance(item, tuple):
        return all(map(_is_constant, item))
    if isinstance(item, Model):
        return not item._state.adding
    return item is None or isinstance(item, CONSTANTS)


def _constants_in(item: object, *, depth: int = 2) -> list[object]:
    """Return the parts of the item that can be read without running the project's code."""
    if isinstance(item, Model):
        return [str(item.pk)]
    if isinstance(item, list | tuple | dict) and depth:
        parts = list(item.values() if isinstance(item, dict) else item)
        return [constant for part in parts for constant in _constants_in(part, depth=depth - 1)]
    if isinstance(item, date | time):  # the repr() of a time zone may have its address
        return [item.isoformat()]
    return [item] if isinstance(item, CONSTANTS) else []


async def _aenumerate(items: AsyncIterable[Any]) -> AsyncIterator[Mark]:
    number = 0
    async for item in items:
        yield (number := number + 1), item


def _with_mark(marks: Iterable[Mark]) -> tuple[Mark, list[Any]]:
    *_, last = marks
    return last, [item for _, item in marks]


def _check(items: object) -> None:
    kind = type(items).__name__
    if not isinstance(items, Iterable | AsyncIterable):
        raise TypeError(f"iterate() takes a query set or another iterable, not {kind}.")
    if isinstance(items, set | frozenset):
        raise TypeError(f"iterate() cannot resume a {kind}, whose order varies: pass sorted(…).")
    is_cursor = getattr(items, "__qualname__", "").startswith(("QuerySet.", "RawQuerySet."))
    if is_cursor or isinstance(items, RawQuerySet):
        raise TypeError(
            "iterate() cannot resume iterator() or raw(), whose rows can shift: pass the query set "
            "itself, which it reads in pages."
        )
