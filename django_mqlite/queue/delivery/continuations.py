"""Store the continuations of messages, in the transaction that has completed them."""

from collections import defaultdict
from collections.abc import Mapping, Sequence

from django.db.backends.base.base import BaseDatabaseWrapper

from ...exceptions import GroupRequired, PriorityRefused, QueueNotFound
from ...store import for_connection
from ...store.settle.continuations import BatchedWrite, Continuation, successors_of, writes_of
from ...transactions.notifier import notify_after_commit
from ...types import Completion, NewMessage
from ..sending.enqueue_rows import store_one

SUCCESSOR_REFUSED = (GroupRequired, PriorityRefused, QueueNotFound)


def replacing_completion(body: bytes, successors: Sequence[NewMessage]) -> Completion:
    """Return a completion that enqueues the successors, and leaves this body if it is retained."""
    return Continuation(body=body, successors=successors)


def store_continuations(
    connection: BaseDatabaseWrapper, continuations: Mapping[int, Continuation], *, now: int
) -> None:
    """Make the writes of the messages with these ids. Raises one of SUCCESSOR_REFUSED."""
    for id, continuation in continuations.items():
        if continuation.body is not None:
            for_connection(connection).settle.replace_body(id, continuation.body)
    _enqueue(connection, successors_of(continuations.values()), now)
    make_batched_writes(connection, writes_of(continuations.values()), now=now)


def make_batched_writes(
    connection: BaseDatabaseWrapper, writes: Sequence[BatchedWrite], *, now: int
) -> None:
    """Write the rows of optional apps, and enqueue the messages that follow from them."""
    batches = defaultdict(list)
    for store, row in writes:
        batches[store].append(row)
    for store, rows in batches.items():
        _enqueue(connection, list(store(connection, rows, now)), now)


def _enqueue(connection: BaseDatabaseWrapper, successors: Sequence[NewMessage], now: int) -> None:
    for successor in successors:
        # A refusal would undo the completion: a retry would send a mail to its recipients again.
        store_one(connection, successor, now, any_cost=True)
    if successors:
        notify_after_commit(connection)
