"""Read the message of a task, and the next messages of a queue."""

from ..store import for_connection
from ..types import State
from ..utils.validation import checked_integer, checked_text
from .support.base import M, Operations, from_rows, parsed, require_queue
from .support.decorator import async_twin, operation


class LookupOperations(Operations[M]):
    def of_task(self, task_id: str, queue: str | None = None) -> M | None:
        """Return the newest message of the task with this id, or None if there is none.

        A message in `queue` is preferred, because tasks in other queues may have the same id.
        """
        if "\0" in task_id:  # PostgreSQL rejects NUL characters
            return None
        connection = self.connection
        newest = for_connection(connection).lookup.newest_task(task_id)
        if newest is None:
            return None
        row, progress = newest
        (message,) = from_rows(self.model, connection.alias, [row])
        vars(message)["progress"] = progress and parsed(progress)
        if queue is None or row.queue == queue:
            return message
        ids = [id for id, *_ in self._store.lookup.with_message_ids([task_id], list(State), queue)]
        tasks = self.using(connection.alias).filter(pk__in=ids, content_type=row.content_type)
        return tasks.order_by("pk").last() or message  # the task may have been moved

    @operation
    def peek(self, queue: str, *, limit: int = 10) -> list[M]:
        """Return the next messages of `queue` in claim order, without a lease.

        Claimable messages come first, then those that are blocked by another message of their
        group. If keys take turns, the order is by priority and age, and claims may differ from it.
        Raises QueueNotFound.
        """
        queue = checked_text(queue, "queue")
        limit = checked_integer(limit, "limit")
        rows = self._store.lookup.peek(queue, limit=limit)
        if not rows:
            require_queue(self.connection, queue)
        return from_rows(self.model, self.database, rows)

    apeek = async_twin(peek)

    def newest_id(self) -> int:
        """Return the id of the message stored last, even if it has been deleted; 0 for none."""
        return self._store.lookup.newest_id()

    def data_version(self) -> int:
        """Return a number that changes when another connection commits to the file."""
        connection = self.connection
        connection.ensure_connection()
        with connection.wrap_database_errors:
            return self._store.storage.data_version()
