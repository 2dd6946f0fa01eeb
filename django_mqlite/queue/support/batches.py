"""The size of a transaction that changes many messages, so that other writers get a turn."""

import time
from collections.abc import Callable, Iterator, Sequence

from django.db import connections

from ...extensions.app_hooks import workflow_hooks
from ...store import for_connection
from ...transactions import yield_to_other_writers
from ...utils.engines import engine_of

BATCH = 1_000
"""Maximum messages that are changed in one transaction."""

MAX_BATCH_BYTES = 8 * 1024 * 1024
"""Maximum size of their rows on SQLite, which rewrites each under the write lock."""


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
    """Return the ids, or only the first ones if they are too large for SQLite's write lock."""
    if connections[using].vendor == "sqlite" and len(ids := first_within_bytes(using, ids)) > 1:
        return ids[: max(1, workflow_hooks().count_within(using, ids, MAX_BATCH_BYTES))]
    return ids


def first_within_bytes(using: str, ids: Sequence[int]) -> Sequence[int]:
    """Return as many of the first ids as have MAX_BATCH_BYTES, but at least one."""
    if len(ids) > 1:
        lookup = for_connection(connections[using]).lookup
        return ids[: max(1, lookup.count_within(ids, MAX_BATCH_BYTES))]
    return ids


def repeat_step(using: str, step: Callable[[int], int]) -> None:
    """Call `step` with the size of a batch, until it returns a lower number of messages."""
    for size in batch_sizes(using):
        with yield_to_other_writers(using):
            if step(size) < size:
                return
