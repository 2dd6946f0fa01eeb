"""The return value of `context.iterate()`. An item is finished when the next one is requested."""

from collections.abc import AsyncIterator, Callable, Iterator
from functools import partial
from itertools import chain
from time import monotonic
from typing import TYPE_CHECKING, Any
from weakref import finalize, ref

from asgiref.sync import sync_to_async
from django.db.models import QuerySet
from django.db.models.manager import BaseManager

from ..handlers import check_has_run
from ..logs import log_name
from ..utils.foreign_code import get_logger, safe_repr
from ..utils.validation import checked_integer
from ..worker.running.interrupts import Interruption
from .attempt import Loops, loops_of
from .items import Items
from .positions import Mark, Position, Source, digest
from .rows import Rows

if TYPE_CHECKING:
    from ..models import Message

MAX_SIZE = 10_000

NEEDS_FUNCTION = (
    "A `for` loop cannot tell `break` from an exception, so it could commit half an item. With "
    "atomic=True, put the body into a function: context.iterate(…, atomic=True).each(function)."
)

COLLECTS = (
    "The items of iterate() cannot be collected: each would count as finished, and a later attempt "
    "would skip it. Do the work in the loop's body; to get lists, pass size=."
)

NEVER_RAN = "%s has called iterate(), but has not run the loop with `for` or each()"

logger = get_logger("django_mqlite.tasks")


class Loop[T]:
    """A loop that resumes. Run it once, with `for`, `async for` or each()."""

    def __init__(
        self, message: Message, items: Any, *, size: int | None, atomic: bool, name: str | None
    ) -> None:
        if size is not None:
            size = checked_integer(size, "size", maximum=MAX_SIZE)
        if not isinstance(atomic, bool):
            raise TypeError(f"atomic must be True or False, not {safe_repr(atomic)}")
        if not isinstance(name, str | None):
            raise TypeError(f"name must be a str, not {safe_repr(name)}")
        self._message, self._is_atomic = message, atomic
        self._source: Source = (
            Rows(items.all(), size=size, is_atomic=atomic)
            if isinstance(items, QuerySet | BaseManager)
            else Items(items, size=size)
        )
        if name is not None:
            self._source.identity = self._source.identity._replace(name=digest(name))
        self._iterator: ref[Any] | None = None
        """A weak reference, because nothing else shows at once that `async for` has been left."""
        self._warning = finalize(self, logger.warning, NEVER_RAN, log_name(message))

    def __iter__(self) -> Iterator[T]:
        self._warning.detach()
        if self._is_atomic:
            raise TypeError(NEEDS_FUNCTION)
        return self._only(self._items())

    def __aiter__(self) -> AsyncIterator[T]:
        self._warning.detach()
        if self._is_atomic:
            raise TypeError(f"{NEEDS_FUNCTION} In a coroutine, call that with sync_to_async().")
        return self._only(self._aitems())

    def __length_hint__(self) -> int:
        """Refuse list() and sorted(), which call this first."""
        raise RuntimeError(COLLECTS)

    def each(self, function: Callable[[T], object]) -> None:
        """Call the function with each item; with `atomic=True`, each time in a transaction.

        An exception rolls its item back and ends the loop.
        """
        self._warning.detach()
        if not self._is_atomic:
            for item in self:
                check_has_run(function(item))
            return

        def call(item: Any) -> None:
            for current in self._source.load(item):
                check_has_run(function(current))

        for loops, mark, item in self._only(self._steps()):
            loops.run_atomically(mark, partial(call, item))

    def _only[I](self, iterator: I) -> I:
        if self._iterator is not None:
            raise RuntimeError("The loop has already run: call iterate() for each loop.")
        self._iterator = ref(iterator)
        return iterator

    def _begin(self) -> tuple[Loops, Position]:
        assert self._iterator is not None  # noqa: S101 - set before its generator starts
        loops = loops_of(self._message)
        return loops, loops.begin(self._source, self._iterator)

    def _items(self) -> Iterator[T]:
        loops, position = self._begin()
        code = self._message.delivery.code
        for mark, item in chain.from_iterable(self._source.pages(position, loops.keep_alive)):
            if monotonic() >= loops.check_at:
                loops.between_items()
            yield item
            if code.is_disturbed:  # the body may have cut the item short
                raise Interruption
            position.mark = mark
        loops.end()

    def _steps(self) -> Iterator[tuple[Loops, Mark, Any]]:
        """Yield the items of an atomic loop, whose transactions move the position."""
        loops, position = self._begin()
        for mark, item in chain.from_iterable(self._source.pages(position, loops.keep_alive)):
            loops.between_items()
            yield loops, mark, item
        loops.end()

    async def _aitems(self) -> AsyncIterator[T]:
        loops, position = await sync_to_async(self._begin)()
        code = self._message.delivery.code
        async for mark, item in self._asteps(position, loops.keep_alive):
            if monotonic() >= loops.check_at:
                await sync_to_async(loops.between_items)()
            yield item
            if code.is_disturbed:
                raise Interruption
            position.mark = mark
        await sync_to_async(loops.end)()

    async def _asteps(
        self, position: Position, keep_alive: Callable[[], None]
    ) -> AsyncIterator[tuple[Mark, Any]]:
        if isinstance(source := self._source, Items) and source.is_async:
            async for step in source.asteps(position, keep_alive):
                yield step
            return
        pages = source.pages(position, keep_alive)
        while page := await sync_to_async(lambda: next(pages, None))():
            for step in page:
                yield step
