"""Delete messages that an operator no longer wants: empty a queue, prune completed messages."""

from collections.abc import Iterable, Iterator, Sequence
from datetime import datetime
from itertools import islice

from django.db.backends.base.base import BaseDatabaseWrapper

from .. import signals, timing
from ..queue.support.base import M, Operations, require_queue
from ..queue.support.batches import (
    BATCH,
    Progress,
    no_later_than,
    optional_limit,
    repeat_step,
    within_bytes,
)
from ..queue.support.decorator import async_twin, operation
from ..queue.support.message_ids import sequence_numbers
from ..queue.support.references import referenced
from ..signals import send_count_after_commit
from ..store import for_connection
from ..store.base.rows import Finish
from ..timing import Duration, milliseconds
from ..transactions import write_transaction, yield_to_other_writers
from ..transactions.notifier import notify_after_commit
from ..types import UNFINISHED, BulkCount, State
from ..utils.validation import checked_text, optional_text
from .store.deletion import deletion_store


class DeletionOperations(Operations[M]):
    @operation
    def empty_queue(
        self, queue: str, *, limit: int | None = None, progress: Progress | None = None
    ) -> BulkCount:
        """Delete the waiting messages and dead letters of `queue`; return their number.

        These are the active, scheduled, deferred and dead-lettered messages. A message that is
        being handled is kept: discard it first. Completed messages are kept, too: prune_completed()
        deletes them. Messages that are enqueued during the call are not deleted, nor are those that
        a foreign key of the project refers to, which the result's `referenced` lists.

        `limit` is the maximum number to delete. Each batch of up to 1,000 is one transaction, and
        `progress` is called after each with the number so far. Raises QueueNotFound.
        """
        queue = checked_text(queue, "queue")
        limit = optional_limit(limit)
        require_queue(self.connection, queue)
        newest = self._store.lookup.newest_id()

        def step(size: int, done: BulkCount) -> tuple[int, int]:
            with write_transaction(self.database) as (connection, _):
                ids = deletion_store(connection).waiting_ids(
                    queue, kept=done.referenced, newest=newest, limit=size
                )
                batch = within_bytes(self.database, ids)
                selected = size if len(batch) < len(ids) else len(ids)
                return selected, self._delete_waiting(connection, batch)

        return repeat_step(self.database, step, limit=limit, progress=progress)

    aempty_queue = async_twin(empty_queue)

    @operation
    def delete_waiting(self, ids: Iterable[int | str]) -> BulkCount:
        """Delete the waiting messages and dead letters with these ids; return their number.

        All are deleted in one transaction, so pass at most a few thousand.
        """
        numbers = sequence_numbers(self.connection, ids, (*UNFINISHED, State.DEAD_LETTERED))
        with write_transaction(self.database) as (connection, _):
            return self._delete_waiting(connection, numbers)

    adelete_waiting = async_twin(delete_waiting)

    @operation
    def prune(self, ids: Iterable[int | str]) -> BulkCount:
        """Delete the completed messages with these ids; return their number.

        All are deleted in one transaction, so pass at most a few thousand.
        """
        numbers = sequence_numbers(self.connection, ids, [State.COMPLETED])
        with yield_to_other_writers(self.database):
            return self._prune_batch(numbers)

    aprune = async_twin(prune)

    def _delete_waiting(self, connection: BaseDatabaseWrapper, ids: Sequence[int]) -> BulkCount:
        deletable, kept = _deletable(connection, ids)
        count = deletion_store(connection).delete_waiting(deletable) if deletable else 0
        send_count_after_commit(self.database, signals.messages_purged, self.model, count)
        if count:  # a message that arrived in the meantime may be the head of its group now
            notify_after_commit(self.connection)
        return BulkCount(count, kept)

    @operation
    def prune_completed(
        self,
        queue: str | None = None,
        *,
        older_than: Duration | None = None,
        until: datetime | None = None,
        everything: bool = False,
        limit: int | None = None,
        dry_run: bool = False,
        progress: Progress | None = None,
    ) -> BulkCount:
        """Delete completed messages of `queue`, or of all queues; return their number.

        The reaper deletes them when their retention period ends; this deletes them before, with the
        results of tasks. `older_than` (timedelta or seconds) selects those that were completed at
        least that long ago. Requires `older_than`, `limit` or `everything=True`. The oldest of each
        queue go first, at most `limit`. With `dry_run`, nothing is deleted, and the result is the
        number that would be. Messages that a foreign key of the project refers to are kept, and the
        result's `referenced` lists them. `until`, a datetime, spares those completed later.

        Each batch of 1,000 is one transaction, and `progress` is called after each with the number
        so far. Raises QueueNotFound.
        """
        queue = optional_text(queue, "queue")
        limit = optional_limit(limit)
        if older_than is None and limit is None and not everything:
            raise ValueError(
                "prune_completed() deletes messages: pass older_than, limit or everything=True."
            )
        age_ms = 0 if older_than is None else milliseconds(older_than, "older_than", minimum=1)
        if queue is not None:
            require_queue(self.connection, queue)
        queues = self._store.queues.queue_names() if queue is None else [queue]
        finished_before = no_later_than(until, timing.now_ms() - age_ms)
        ids = self._completed(queues, finished_before=finished_before)
        prune = self._count_prunable if dry_run else self._prune_batch

        def step(size: int, done: BulkCount) -> tuple[int, int]:
            # A full batch whatever the limit, so that referenced messages are passed quickly.
            batch = list(islice(ids, BATCH))
            room = BATCH if limit is None else limit - done
            return len(batch), prune(batch, room) if batch else 0

        return repeat_step(self.database, step, limit=limit, progress=progress)

    aprune_completed = async_twin(prune_completed)

    def _completed(self, queues: Sequence[str], *, finished_before: int) -> Iterator[int]:
        """Yield the ids of completed messages, the oldest of each queue first."""
        for queue in queues:
            last = Finish(at=-1, id=0)
            while batch := deletion_store(self.connection).completed_batch(
                queue, after=last, finished_before=finished_before, limit=BATCH
            ):
                last = batch[-1]
                yield from (message.id for message in batch)

    def _count_prunable(self, ids: Sequence[int], limit: int) -> BulkCount:
        deletable, kept = _deletable(self.connection, ids)
        return BulkCount(len(deletable[:limit]), kept)

    def _prune_batch(self, ids: Sequence[int], limit: int | None = None) -> BulkCount:
        with write_transaction(self.database) as (connection, _):
            deletable, kept = _deletable(connection, ids)
            pruned = for_connection(connection).retention.prune_completed(deletable[:limit])
            return BulkCount(pruned, kept)


def _deletable(connection: BaseDatabaseWrapper, ids: Sequence[int]) -> tuple[list[int], list[int]]:
    """Return the ids of messages that can be deleted, and those that a foreign key refers to."""
    kept = referenced(connection, ids) if ids else set()
    return [id for id in ids if id not in kept], sorted(kept)
