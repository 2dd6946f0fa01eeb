"""End unfinished messages without running them: cancel and discard."""

from collections.abc import Collection, Iterable, Sequence
from functools import partial
from typing import Any

from django.db.backends.base.base import BaseDatabaseWrapper

from ..queue.support.base import M, Operations, require_queue
from ..queue.support.batches import (
    Change,
    Progress,
    change_ids,
    optional_limit,
    repeat_step,
    within_bytes,
)
from ..queue.support.decorator import async_twin, operation
from ..queue.support.message_ids import sequence_number, sequence_numbers
from ..queue.support.task_names import AnyTask, task_path
from ..signals import send_dead_letter_after_commit
from ..store import for_connection
from ..transactions import write_transaction
from ..transactions.notifier import notify_after_commit
from ..types import UNFINISHED, State
from ..utils.foreign_code import safe_repr
from ..utils.validation import checked_text, optional_error_class, optional_text
from .store.discard import discard_store


class DiscardOperations(Operations[M]):
    @operation(retries=True, deletes=True)
    def cancel(self, id: int | str, *, queue: str | None = None, if_ready: bool = False) -> bool:
        """Delete a scheduled message that was never delivered; return False for any other.

        With `queue`, messages of other queues are not deleted either. With `if_ready`, a message
        that was never delivered is also deleted if it is active.
        """
        queue = optional_text(queue, "queue")
        if (number := sequence_number(self.connection, id, UNFINISHED, queue)) is None:
            return False
        with write_transaction(self.database) as (connection, _):
            return discard_store(connection).cancel(number, queue=queue, if_ready=bool(if_ready))

    acancel = async_twin(cancel)

    @operation
    def discard(self, id: int | str, *, queue: str | None = None) -> bool:
        """Dead-letter an unfinished message and end any lease; return False if it has ended.

        With `queue`, a message of another queue is not discarded either.

        The message becomes a dead letter with the reason "Discarded", so it can be redriven. If it
        is locked, its lease ends at once: the holder gets LockLost when it settles the message. Its
        worker notices within 0.1 s: it cancels a coroutine, and sets `message.lease.lost` for a
        handler in a thread. Until that code has stopped, the call keeps its slot in the queue's
        limits, and no message with its unique key or of its group starts.
        """
        queue = optional_text(queue, "queue")
        number = sequence_number(self.connection, id, UNFINISHED, queue)
        return number is not None and self._discard([number], UNFINISHED, queue=queue) > 0

    adiscard = async_twin(discard)

    @operation
    def discard_many(self, ids: Iterable[int | str]) -> int:
        """Discard the unfinished messages with these ids; return their number.

        Each batch of up to 1,000 is one transaction. Repeating the call discards nothing twice.
        """
        discard = partial(self._discard, states=UNFINISHED)
        numbers = sequence_numbers(self.connection, ids, UNFINISHED)
        return int(change_ids(self.database, numbers, discard))

    adiscard_many = async_twin(discard_many)

    @operation
    def discard_queue(
        self,
        queue: str,
        *,
        state: str | None = None,
        error_class: str | None = None,
        task: AnyTask | str | None = None,
        limit: int | None = None,
        progress: Progress | None = None,
    ) -> int:
        """Discard the unfinished messages of `queue`; return their number.

        `state` selects those in this state, and `error_class` those whose last error was of this
        class, without its module, such as "ConnectionRefusedError": messages that are retried.
        `task` is as in redrive_queue(). `limit` is the maximum number to discard. Messages that are
        enqueued during the call are not discarded. `progress` is called after each batch with the
        number so far. Raises QueueNotFound, and ValueError for a state of finished messages.
        """
        states = (_unfinished_state(state),) if state is not None else UNFINISHED
        discard = partial(self._discard, states=states, last_error=error_class)
        if error_class is None and task is None:
            return change_unfinished(
                self.connection, queue, state, discard, limit=limit, progress=progress
            )
        ids = self.unfinished_ids_of_class(queue, error_class, state=state, task=task)
        ids = ids[: optional_limit(limit)]
        return int(change_ids(self.database, ids, discard, progress=progress))

    adiscard_queue = async_twin(discard_queue)

    def unfinished_ids_of_class(
        self,
        queue: str,
        error_class: str | None = None,
        *,
        state: str | None = None,
        task: AnyTask | str | None = None,
    ) -> list[int]:
        """Return the ids of the messages that discard_queue() with these arguments discards."""
        queue = checked_text(queue, "queue")
        error_class = optional_error_class(error_class)
        if state is not None:
            state = _unfinished_state(state)
        connection = self.connection
        require_queue(connection, queue)
        return discard_store(connection).unfinished_ids_of_class(
            queue, state, error_class=error_class, task=task_path(connection, task)
        )

    @operation(retries=True)
    def _discard(
        self,
        ids: Sequence[int],
        states: Collection[str],
        last_error: str | None = None,
        queue: str | None = None,
    ) -> int:
        return discard_rows(self, ids, states, last_error=last_error, queue=queue)


def discard_rows(
    messages: Operations[M],
    ids: Sequence[int],
    states: Collection[str],
    *,
    last_error: str | None = None,
    queue: str | None = None,
) -> int:
    """Discard those of the messages that are in one of `states`; return their number."""
    using = messages.database
    with write_transaction(using) as (connection, now):
        discarded = discard_store(connection).discard(
            ids, states, now=now, last_error=last_error, queue=queue
        )
        for message, description in discarded:
            send_dead_letter_after_commit(
                using, message, messages.model, reason="Discarded", description=description
            )
        if discarded:
            notify_after_commit(connection)
    return len(discarded)


def change_unfinished(
    connection: BaseDatabaseWrapper,
    queue: str,
    state: str | None,
    change: Change,
    *,
    limit: int | None,
    progress: Progress | None,
) -> int:
    """Change the queue's unfinished messages in `state`, or in any, up to the newest one now."""
    queue, limit = checked_text(queue, "queue"), optional_limit(limit)
    using = connection.alias
    require_queue(connection, queue)
    newest = for_connection(connection).lookup.newest_id()

    def step(size: int, done: int) -> tuple[int, int]:
        with write_transaction(using):
            ids = discard_store(connection).unfinished_ids(queue, state, newest=newest, limit=size)
            batch = within_bytes(using, ids)
            return size if len(batch) < len(ids) else len(ids), change(batch)

    return int(repeat_step(using, step, limit=limit, progress=progress))


def _unfinished_state(state: Any) -> State:
    if not (isinstance(state, str) and state in UNFINISHED):
        raise ValueError(
            f"state must be one of {', '.join(UNFINISHED)}, not {safe_repr(state)}: other "
            "messages have ended"
        )
    return State(state)
