"""Count messages by their task and the cause of their failure."""

from collections.abc import Iterator, Sequence

from django.db import connections

from .bulk import DISCARDED
from .dead_letters import MAX_COUNTED
from .store.causes import REPEATING_ERRORS, Cause, CauseCount, Group, causes_store

__all__ = [
    "DISCARDED",
    "REPEATING_ERRORS",
    "Cause",
    "Group",
    "count_dead_letters",
    "count_messages",
]

IDS_PER_QUERY = 10_000


def count_dead_letters(using: str, queue: str | None) -> list[Group]:
    """Count the newest MAX_COUNTED dead letters of a queue or of all, the most frequent first."""
    return causes_store(connections[using]).of_dead_letters(queue, newest=MAX_COUNTED)


def count_messages(using: str, ids: Sequence[int]) -> Iterator[CauseCount]:
    """Count these messages in batches, so a cause can occur several times."""
    for start in range(0, len(ids), IDS_PER_QUERY):
        yield from causes_store(connections[using]).of_ids(ids[start : start + IDS_PER_QUERY])
