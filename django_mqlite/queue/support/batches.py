"""Two loops that change many messages in batches, so that other writers get a turn."""

import time
from collections.abc import Callable, Iterator, Sequence
from datetime import datetime

from django.db import connections

from ...store import for_connection
from ...timing import epoch_ms
from ...transactions import yield_to_other_writers
from ...types import BulkCount
from ...utils.engines import engine_of
from ...utils.foreign_code import safe_repr
from ...utils.validation import checked_integer

BATCH = 1_000
"""Maximum messages that are changed in one transaction."""

MAX_BATCH_BYTES = 32 * 1024 * 1024
"""Maximum size of their bodies on SQLite, which rewrites each row under the write lock."""

Progress = Callable[[int], object]
"""A function that is called after each batch with the number of messages so far."""

Change = Callable[[Sequence[int]], int]
"""A function that changes a batch of messages in one transaction, and returns their number."""

Step = Callable[[int, BulkCount], tuple[int, int]]
"""A function that selects and changes a batch, given its maximum size and the result so far.

It returns how many messages it has selected, and how many of them it has changed. If it has
left some of them to the next step, it returns the maximum size as the first number.
"""


def _sizes(using: str) -> Iterator[int]:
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


def change_ids(
    using: str,
    ids: Sequence[int],
    change: Change,
    *,
    progress: Progress | None = None,
    limit: int = 0,
) -> BulkCount:
    """Change the messages with these ids; with a `limit`, stop once that many are changed."""
    done, sizes, end = BulkCount(), _sizes(using), 0
    while end < len(ids) and (room := limit - done if limit else len(ids)):
        batch = within_bytes(using, ids[end : end + min(next(sizes), room)])
        end += len(batch)
        with yield_to_other_writers(using):
            done = done.plus(change(batch))
        if progress is not None:
            progress(done)
    return done


def repeat_step(
    using: str, step: Step, *, limit: int | None = None, progress: Progress | None = None
) -> BulkCount:
    """Call `step` until it selects fewer messages than it may, or `limit` of them are changed."""
    done, sizes = BulkCount(), _sizes(using)
    while limit is None or done < limit:
        size = next(sizes) if limit is None else min(next(sizes), limit - done)
        with yield_to_other_writers(using):
            selected, changed = step(size, done)
        done = done.plus(changed)
        if selected and progress is not None:
            progress(done)
        if selected < size:
            break
    return done


def no_later_than(until: object, time_ms: int) -> int:
    """Return the earlier time in epoch milliseconds. `until` is None or a datetime."""
    if not isinstance(until, datetime | None):
        raise TypeError(f"until must be a datetime, not {safe_repr(until)}")
    return time_ms if until is None else min(time_ms, epoch_ms(until))


def optional_limit(limit: int | None) -> int | None:
    """Return None or a valid `limit`; raise TypeError or ValueError for anything else."""
    return None if limit is None else checked_integer(limit, "limit")
