"""Select the messages of a queue before a confirmation, and change only those after it.

A limit is not enough, because other messages may match by the time the operator answers.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import islice
from typing import Any

from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.models import Max, QuerySet

from ..queue.support.base import M, Operations, get_model, require_queue
from ..queue.support.batches import BATCH, Change, Progress, change_ids, optional_limit
from ..queue.support.references import referenced
from ..store import for_connection
from ..types import UNFINISHED, BulkCount, State
from ..utils.validation import MAX_INTEGER
from .activate import ActivateOperations
from .dead_letters import DeadLetterOperations
from .discard import DiscardOperations
from .empty_and_prune import DeletionOperations
from .store.deletion import deletion_store
from .store.discard import discard_store


@dataclass(frozen=True, slots=True)
class PendingChange:
    """The selected messages, and a change that skips those that no longer match."""

    using: str
    ids: Sequence[int]
    change: Change
    referenced: Sequence[int] = ()
    """Messages that were passed over, because a foreign key of the project refers to them."""
    limit: int = 0

    def apply(self, progress: Progress) -> BulkCount:
        """Change the messages in batches; return their number."""
        changed = change_ids(self.using, self.ids, self.change, progress=progress, limit=self.limit)
        return BulkCount(referenced=self.referenced).plus(changed)


def prepare_discard(
    messages: DiscardOperations[M],
    queue: str,
    *,
    state: State | None = None,
    error_class: str | None = None,
    task: str | None = None,
    limit: int = MAX_INTEGER,
) -> PendingChange:
    """Select the messages that discard_queue() would discard now."""
    if error_class is None and task is None:
        ids = _select_ids(messages, queue, state, limit)
    else:
        ids = messages.unfinished_ids_of_class(queue, error_class, state=state, task=task)[:limit]
    states = UNFINISHED if state is None else (state,)
    discard = partial(messages._discard, states=states, last_error=error_class)  # noqa: SLF001
    return PendingChange(messages.database, ids, discard)


def prepare_activate(
    messages: ActivateOperations[M], queue: str, *, limit: int = MAX_INTEGER
) -> PendingChange:
    """Select the messages that activate_queue() would activate now."""
    ids = _select_ids(messages, queue, State.DEFERRED, limit)
    return PendingChange(messages.database, ids, messages.activate_many)


def prepare_empty(messages: DeletionOperations[M], queue: str) -> PendingChange:
    """Select the messages that empty_queue() would delete now."""
    ids = deletion_store(messages.connection).waiting_ids(
        queue, kept=(), newest=MAX_INTEGER, limit=MAX_INTEGER
    )
    return PendingChange(messages.database, ids, messages.delete_waiting)


def prepare_redrive(
    letters: DeadLetterOperations[Any],
    matching: QuerySet[Any],
    *,
    limit: int | None,
    **destination: Any,
) -> PendingChange:
    """Select these dead letters; `destination` is `into`, `rate` and `force` of redrive()."""
    redrive = letters._redrive_action(**destination)  # noqa: SLF001
    ids, change = _select_dead_letters(matching, redrive)
    return PendingChange(letters.database, ids, change, limit=optional_limit(limit) or 0)


def prepare_purge(
    letters: DeadLetterOperations[Any], queue: str, *, limit: int | None, **filters: Any
) -> PendingChange:
    """Select the dead letters that purge_queue() would delete now."""
    ids, change = _select_dead_letters(letters.matching(queue, **filters), letters.purge)
    return _prepare_deletion(letters.connection, iter(ids), change, limit)


def prepare_prune(
    messages: DeletionOperations[M], queue: str | None, *, until: int, limit: int | None
) -> PendingChange:
    """Select the messages that were completed by `until`. Raises QueueNotFound."""
    connection = messages.connection
    if queue is not None:
        require_queue(connection, queue)
    queues = for_connection(connection).queues.queue_names() if queue is None else [queue]
    ids = messages._completed(queues, finished_before=until)  # noqa: SLF001
    return _prepare_deletion(connection, ids, messages._prune_batch, limit)  # noqa: SLF001


def _select_dead_letters(matching: QuerySet[Any], change: Change) -> tuple[list[int], Change]:
    """Return the ids, oldest first, and a change that skips those that have failed again."""
    until = matching.aggregate(newest=Max("finished_at"))["newest"]
    if until is None:
        return [], change
    selected = matching.filter(finished_at__lte=until).order_by("finished_at", "pk")

    def change_selected(ids: Sequence[int]) -> int:
        rows = get_model("Message").objects.using(matching.db).filter(pk__in=ids)
        failed_again = set(rows.filter(finished_at__gt=until).values_list("pk", flat=True))
        return change([id for id in ids if id not in failed_again])

    return list(selected.values_list("pk", flat=True)), change_selected


def _prepare_deletion(
    connection: BaseDatabaseWrapper, ids: Iterator[int], delete: Change, limit: int | None
) -> PendingChange:
    """Select the first `limit` messages that no foreign key refers to."""
    selected: list[int] = []
    kept: list[int] = []
    while (limit is None or len(selected) < limit) and (batch := list(islice(ids, BATCH))):
        referenced_ids = referenced(connection, batch)
        selected += [id for id in batch if id not in referenced_ids]
        kept += sorted(referenced_ids)
    return PendingChange(connection.alias, selected[:limit], delete, kept)


def _select_ids(messages: Operations[M], queue: str, state: State | None, limit: int) -> list[int]:
    return discard_store(messages.connection).unfinished_ids(
        queue, state, newest=MAX_INTEGER, limit=limit
    )
