"""Enqueue at most once per idempotency key, whatever the deduplication window of the queue."""

from collections.abc import Callable
from typing import TYPE_CHECKING

from ...store import for_connection
from ...transactions import write_transaction
from ..support.decorator import operation

if TYPE_CHECKING:
    from ...models import Message

REMEMBERED_MS = 24 * 3_600_000
"""The time for which a key is kept, even after its message has been deleted."""


@operation(retries=True)
def enqueue_once(
    using: str, queue: str, enqueue: Callable[[], Message], *, key: str, data_sha256: str
) -> Message | int:
    """Call `enqueue` and return its message; for a known key, return the first message's id.

    Raises QueueNotFound, and DuplicateConflict if the key was used with different data.
    """
    with write_transaction(using) as (connection, now):
        store = for_connection(connection)
        store.enqueue.check_rules(queue, ())  # on PostgreSQL, the queue is locked before its keys
        original = store.duplicates.reserve_call(
            queue, key, data_sha256, expires_at=now + REMEMBERED_MS, now=now
        )
        if original is not None:
            return original
        message = enqueue()
        store.duplicates.remember_call(queue, key, message.pk)
    return message
