"""Make deferred messages claimable."""

from collections.abc import Iterable, Sequence

from ..queue.support.base import M, Operations
from ..queue.support.batches import Progress, change_ids
from ..queue.support.decorator import async_twin, operation
from ..queue.support.message_ids import sequence_number, sequence_numbers
from ..transactions import write_transaction
from ..transactions.notifier import notify_after_commit
from ..types import UNFINISHED, State
from ..utils.validation import optional_text
from .discard import change_unfinished
from .store.activate import activate_store


class ActivateOperations(Operations[M]):
    @operation
    def activate(self, id: int | str, *, queue: str | None = None) -> bool:
        """Make a deferred message active again; return False if it is not deferred.

        It keeps its place in its group, its delivery count and its expiry time. At its delivery
        limit it is delivered once more. With `queue`, a message of another queue is not activated
        either.
        """
        queue = optional_text(queue, "queue")
        number = sequence_number(self.connection, id, UNFINISHED, queue)
        return number is not None and self._activate([number], queue) > 0

    aactivate = async_twin(activate)

    @operation
    def activate_many(self, ids: Iterable[int | str]) -> int:
        """Activate the deferred messages with these ids; return their number.

        Each batch of up to 1,000 is one transaction.
        """
        numbers = sequence_numbers(self.connection, ids, UNFINISHED)
        return int(change_ids(self.database, numbers, self._activate))

    aactivate_many = async_twin(activate_many)

    @operation
    def activate_queue(
        self, queue: str, *, limit: int | None = None, progress: Progress | None = None
    ) -> int:
        """Activate the deferred messages of `queue`; return their number.

        `limit` is the maximum number to activate. `progress` is called after each batch with the
        number so far. Raises QueueNotFound.
        """
        return change_unfinished(
            self.connection, queue, State.DEFERRED, self._activate, limit=limit, progress=progress
        )

    aactivate_queue = async_twin(activate_queue)

    @operation(retries=True)
    def _activate(self, ids: Sequence[int], queue: str | None = None) -> int:
        with write_transaction(self.database) as (connection, now):
            count = activate_store(connection).activate(ids, now=now, queue=queue)
            if count:
                notify_after_commit(self.connection)
        return count
