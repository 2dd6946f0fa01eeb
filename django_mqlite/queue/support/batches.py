"""The size of a transaction that changes many messages, so that other writers get a turn."""

import time
from collections.abc import Callable, Iterator, Sequence

from django.db import connections

from ...store import for_connection
from ...transactions import yield_to_other_writers
from ...utils.engines import engine_of

BATCH = 1_000
"""Maximum messages that are changed in one transaction."""

MAX_BATCH_BYTES = 32 * 1024 * 1024
"""Maximum size of their bodies on SQLite, which rewrites each row under the write lock."""


def batch_sizes(using: str) -> Iterator[int]:
    """Yield the size of each batch.

    libSQL ends a transaction after five seconds, and some messages take several requests each.
    Its batches therefore start small, and aim at one second.
    """
    is_timed = engine_of(connections[using]).has_short_transactions
    size = min(BATCH, 10) if is_timed else BATCH
    while True:
        started = time.monotonic()
        yield size
        if is_timed:
            size = min(BATCH, int(size / max(time.monotonic() - started, 0.25)) + 1)


def within_bytes(using: str, ids: Sequence[int]) -> Sequence[int]:
    """Return the ids, or only the first ones if their bodies are too large for one transaction."""
    if (connection := connections[using]).vendor == "sqlite":
        total_bytes = for_connection(connection).lookup.total_bytes
        while len(ids) > 1 and total_bytes(ids) > MAX_BATCH_BYTES:
            ids = ids[: len(ids) // 2]
    return ids


def repeat_step(using: str, step: Callable[[int], int]) -> None:
    """Call `step` with the size of a batch, until it returns a lower number of messages."""
    for size in batch_sizes(using):
        with yield_to_other_writers(using):
            if step(size) < size:
                return
