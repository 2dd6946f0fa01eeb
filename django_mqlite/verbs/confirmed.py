"""Select the messages of a queue before a confirmation, and change only those after it.

A limit is not enough, because other messages may match by the time the operator answers.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial

from ..store import for_connection
from ..types import UNFINISHED, BulkCount, State
from ..utils.validation import MAX_INTEGER
from .activate import ActivateVerbs
from .discard import DiscardVerbs
from .support.base import M, Verbs
from .support.batches import Change, Progress, change_ids
from .upkeep.deletion import DeletionVerbs


@dataclass(frozen=True, slots=True)
class PendingChange:
    """The selected messages, and a change that skips those that no longer match."""

    using: str
    ids: Sequence[int]
    change: Change

    def apply(self, progress: Progress) -> BulkCount:
        """Change the messages in batches; return their number."""
        return change_ids(self.using, self.ids, self.change, progress=progress)


def prepare_discard(
    messages: DiscardVerbs[M],
    queue: str,
    *,
    state: State | None = None,
    error_class: str | None = None,
    task: str | None = None,
    limit: int = MAX_INTEGER,
) -> PendingChange:
    """Select the messages that discard_queue() would discard now."""
    if error_class is None and task is None:
        ids = _unfinished_ids(messages, queue, state, limit)
    else:
        ids = messages.unfinished_ids_of_class(queue, error_class, state=state, task=task)[:limit]
    states = UNFINISHED if state is None else (state,)
    discard = partial(messages._discard, states=states, last_error=error_class)  # noqa: SLF001
    return PendingChange(messages.database, ids, discard)


def prepare_activate(
    messages: ActivateVerbs[M], queue: str, *, limit: int = MAX_INTEGER
) -> PendingChange:
    """Select the messages that activate_queue() would activate now."""
    ids = _unfinished_ids(messages, queue, State.DEFERRED, limit)
    return PendingChange(messages.database, ids, messages.activate_many)


def prepare_empty(messages: DeletionVerbs[M], queue: str) -> PendingChange:
    """Select the messages that empty_queue() would delete now."""
    store = for_connection(messages.connection)
    ids = store.deletion.waiting_ids(queue, kept=(), newest=MAX_INTEGER, limit=MAX_INTEGER)
    return PendingChange(messages.database, ids, messages.delete_waiting)


def _unfinished_ids(messages: Verbs[M], queue: str, state: State | None, limit: int) -> list[int]:
    store = for_connection(messages.connection)
    return store.discard.unfinished_ids(queue, state, newest=MAX_INTEGER, limit=limit)
