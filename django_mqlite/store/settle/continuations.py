"""A completion that also stores the work which follows from it."""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple

from ...types import Completion, NewMessage
from ..base.statement import Connection


class BatchedWrite(NamedTuple):
    """A row for the table of an optional app. One call of `store` writes all rows of a batch.

    It also receives the time, and returns further messages to enqueue. It may run in a worker's
    main loop, so it must not call the project's code.
    """

    store: Callable[[Connection, list[Any], int], Iterable[NewMessage]]
    row: Any


@dataclass(frozen=True, slots=True, kw_only=True)
class Continuation(Completion):
    """A completion with writes that happen exactly once, and only if its lease is held.

    The `successors` must have no group, unique key or limit key. `body` replaces that of the
    completed message.
    """

    successors: Sequence[NewMessage] = ()
    writes: Sequence[BatchedWrite] = ()
    body: bytes | None = None


def successors_of(outcomes: Iterable[object]) -> list[NewMessage]:
    """Return the successors of the continuations among these outcomes."""
    return [new for item in outcomes if isinstance(item, Continuation) for new in item.successors]


def writes_of(outcomes: Iterable[object]) -> list[BatchedWrite]:
    """Return the writes of the continuations among these outcomes."""
    return [write for item in outcomes if isinstance(item, Continuation) for write in item.writes]
