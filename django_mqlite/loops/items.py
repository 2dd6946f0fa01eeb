"""The source of a loop over any iterable but a query set. It resumes by index."""

from collections.abc import AsyncIterable, AsyncIterator, Callable, Collection, Iterable, Iterator
from itertools import batched, islice
from typing import Any
from uuid import UUID

from django.db.models import Model
from django.db.models.query import RawQuerySet

from .positions import Identity, Mark, Page, Position, digest


class Items:
    """An iterable that must yield the same items in each attempt. An item is its own key."""

    def __init__(self, items: Any, *, size: int | None) -> None:
        _check(items)
        self.identity = Identity("items", {})
        self.is_async = isinstance(items, AsyncIterable)
        self._items, self._size = items, size
        self._has_shrunk = False

    def count(self, position: Position) -> int | None:
        if self.is_async or not isinstance(self._items, Collection):  # a File's len() is in bytes
            return None
        # The total stays, so that each further attempt notices the difference too.
        self._has_shrunk = len(self._items) < (position.total or 0)
        return max(len(self._items), position.total or 0)

    def pages(self, position: Position, keep_alive: Callable[[], None]) -> Iterator[Page]:
        items, finished = iter(self._items), position.finished
        last: Mark = (0, None)
        for last in enumerate(islice(items, finished), 1):  # noqa: B007
            keep_alive()
        self._check_skipped(last, position)
        if self._size is None:
            yield ((mark, mark[1]) for mark in enumerate(items, finished + 1))
        else:
            yield map(_with_mark, batched(enumerate(items, finished + 1), self._size, strict=False))

    async def asteps(
        self, position: Position, keep_alive: Callable[[], None]
    ) -> AsyncIterator[tuple[Mark, Any]]:
        """Yield the contents of pages(), for an asynchronous iterable."""
        last: Mark = (0, None)
        marks, finished = list[Mark](), position.finished
        async for item in self._items:
            last = (last[0] + 1, item)
            if last[0] <= finished:
                keep_alive()
            elif self._size is None:
                yield last, item
            else:
                marks.append(last)
                if len(marks) == self._size:
                    yield _with_mark(marks)
                    marks = []
        self._check_skipped(last, position)
        if marks:
            yield _with_mark(marks)

    def _check_skipped(self, last: Mark, position: Position) -> None:
        """Raise ValueError if resuming by index has evidently skipped unfinished items."""
        finished, key = position.resumed_at
        if last[0] < finished or (self._has_shrunk and self.encode_key(last[1]) != key):
            raise ValueError(
                f"The loop cannot resume after item {finished}, because items before it are gone. "
                "Pass the same items in each attempt; for rows, pass the query set itself."
            )

    def load(self, item: Any) -> list[Any]:
        return [item]

    def encode_key(self, key: Any) -> str | None:
        """Return the digest of an item that the loop's body cannot have changed."""
        value = key.pk if isinstance(key, Model) else key
        return digest(value) if isinstance(value, str | bytes | int | UUID) else None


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
