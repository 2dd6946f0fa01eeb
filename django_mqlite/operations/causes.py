"""Count messages by their task and the cause of their failure."""

from collections import Counter
from collections.abc import Iterator, Sequence
from typing import Any

from django.db import connections
from django.db.models import QuerySet

from ..tenants.conditions import schema_of
from .bulk import DISCARDED
from .dead_letters import MAX_COUNTED, newest
from .store.causes import REPEATING_ERRORS, Cause, CauseCount, Group, causes_store

__all__ = [
    "DISCARDED",
    "REPEATING_ERRORS",
    "Cause",
    "Group",
    "count_dead_letters",
    "count_messages",
    "count_own_dead_letters",
]

IDS_PER_QUERY = 10_000


def count_dead_letters(using: str, queue: str | None) -> list[Group]:
    """Count the newest MAX_COUNTED dead letters of a queue or of all, the most frequent first."""
    return causes_store(connections[using]).of_dead_letters(queue, newest=MAX_COUNTED)


def count_own_dead_letters(letters: QuerySet[Any], queue: str | None) -> list[tuple[Cause, int]]:
    """Count the causes of a manager's dead letters, which may be those of one tenant."""
    if schema_of(letters) is None:
        return [(group.cause, group.size) for group in count_dead_letters(letters.db, queue)]
    counts = Counter[Cause]()
    for part in count_messages(letters.db, [*newest(letters, queue).values_list("pk", flat=True)]):
        counts[part.cause] += part.messages
    return counts.most_common()


def count_messages(using: str, ids: Sequence[int]) -> Iterator[CauseCount]:
    """Count these messages in batches, so a cause can occur several times."""
    for start in range(0, len(ids), IDS_PER_QUERY):
        yield from causes_store(connections[using]).of_ids(ids[start : start + IDS_PER_QUERY])
