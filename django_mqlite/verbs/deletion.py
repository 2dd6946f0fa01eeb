"""Delete messages that an operator no longer wants: empty a queue, prune completed messages."""

from collections.abc import Iterable, Iterator, Sequence
from typing import Any

from .. import signals, timing
from ..doorbell import ring_after_commit
from ..signals import send_count_after_commit
from ..store import for_connection
from ..timing import Duration, milliseconds
from ..transactions import write_transaction, yield_to_other_writers
from ..types import BulkCount
from ..utils.validation import checked_ids, checked_integer, checked_text, optional_text
from .dead_letters import Progress
from .support.async_twins import async_twin, has_async_twin
from .support.base import BATCH, M, Verbs, require_queue
from .support.references import referenced


class DeletionVerbs(Verbs[M]):
    """Empty a queue, and prune completed messages."""

    @has_async_twin
    def empty_queue(
        self, queue: str, *, limit: int | None = None, progress: Progress | None = None
    ) -> BulkCount:
        """Delete the waiting messages and dead letters of `queue`; return their number.

        These are the active, scheduled, deferred and dead-lettered messages. A message that is
        being handled is kept: discard it first. Completed messages are kept, too: prune_completed()
        deletes them. Messages that are enqueued during the call are not deleted, nor are those that
        a foreign key of the project refers to, which the result's `referenced` lists.

        `limit` is the maximum number to delete. Each batch of 1,000 is one transaction, and
        `progress` is called after each with the number so far. Raises QueueNotFound.
        """
        queue = checked_text(queue, "queue")
        limit = None if limit is None else checked_integer(limit, "limit")
        require_queue(self.connection, queue)
        store = for_connection(self.connection)
        newest = store.explain.newest_id(self.connection)
        done = BulkCount()
        while limit is None or done < limit:
            size = BATCH if limit is None else min(BATCH, limit - done)
            with (
                yield_to_other_writers(self.database),
                write_transaction(self.database) as (connection, _),
            ):
                ids = store.deletion.waiting_ids(
                    connection, queue, kept=done.referenced, newest=newest, limit=size
                )
                batch = self._delete_waiting(connection, ids)
            done = done.plus(batch)
            if ids and progress is not None:
                progress(done)
            if len(ids) < size:
                break
        return done

    aempty_queue = async_twin(empty_queue)

    @has_async_twin
    def delete_waiting(self, ids: Iterable[int]) -> BulkCount:
        """Delete the waiting messages and dead letters with these ids; return their number.

        All are deleted in one transaction, so pass at most a few thousand.
        """
        ids = checked_ids(ids)
        with write_transaction(self.database) as (connection, _):
            return self._delete_waiting(connection, ids)

    adelete_waiting = async_twin(delete_waiting)

    @has_async_twin
    def prune(self, ids: Iterable[int]) -> BulkCount:
        """Delete the completed messages with these ids; return their number.

        All are deleted in one transaction, so pass at most a few thousand.
        """
        return self._prune_batch(checked_ids(ids), None, dry_run=False)

    aprune = async_twin(prune)

    def _delete_waiting(self, connection: Any, ids: Sequence[int]) -> BulkCount:
        deletable, kept = _deletable(connection, ids)
        store = for_connection(connection)
        count = store.deletion.delete_waiting(connection, deletable) if deletable else 0
        send_count_after_commit(self.database, signals.messages_purged, self.model, count)
        if count:  # a message that arrived in the meantime may be the head of its line now
            ring_after_commit(self.connection)
        return BulkCount(count, kept)

    @has_async_twin
    def prune_completed(
        self,
        queue: str | None = None,
        *,
        older_than: Duration | None = None,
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
        result's `referenced` lists them.

        Each batch of 1,000 is one transaction, and `progress` is called after each with the number
        so far. Raises QueueNotFound.
        """
        queue = optional_text(queue, "queue")
        limit = None if limit is None else checked_integer(limit, "limit")
        if older_than is None and limit is None and not everything:
            raise ValueError(
                "prune_completed() deletes messages: pass older_than, limit or everything=True."
            )
        age_ms = 0 if older_than is None else milliseconds(older_than, "older_than", minimum=1)
        if queue is not None:
            require_queue(self.connection, queue)
        store = for_connection(self.connection)
        queues = store.queues.queue_names(self.connection) if queue is None else [queue]
        done = BulkCount()
        for batch in self._completed(queues, finished_before=timing.now_ms() - age_ms):
            left = None if limit is None else limit - done
            done = done.plus(self._prune_batch(batch, left, dry_run=dry_run))
            if progress is not None:
                progress(done)
            if done == limit:
                break
        return done

    aprune_completed = async_twin(prune_completed)

    def _completed(self, queues: Sequence[str], *, finished_before: int) -> Iterator[list[int]]:
        """Yield batches of ids of completed messages, the oldest of each queue first."""
        store = for_connection(self.connection)
        for queue in queues:
            last = (-1, 0)
            while batch := store.deletion.COMPLETED_BATCH.all(
                self.connection,
                queue=queue,
                finished_before=finished_before,
                after_finished_at=last[0],
                after_id=last[1],
                limit=BATCH,
            ):
                last = batch[-1]
                yield [id for _, id in batch]

    def _prune_batch(self, ids: Sequence[int], limit: int | None, *, dry_run: bool) -> BulkCount:
        if dry_run:
            deletable, kept = _deletable(self.connection, ids)
            return BulkCount(len(deletable[:limit]), kept)
        with (
            yield_to_other_writers(self.database),
            write_transaction(self.database) as (connection, _),
        ):
            deletable, kept = _deletable(connection, ids)
            store = for_connection(connection)
            return BulkCount(store.retention.prune_completed(connection, deletable[:limit]), kept)


def _deletable(connection: Any, ids: Sequence[int]) -> tuple[list[int], list[int]]:
    """Return the ids of messages that can be deleted, and those that a foreign key refers to."""
    kept = referenced(connection, ids) if ids else set()
    return [id for id in ids if id not in kept], sorted(kept)
