"""Find and delete messages and records whose retention period has ended."""

from collections.abc import Sequence

from ..rows import Bounds
from ..sqlite.retention import DEAD_LETTER_BOUNDS, RECORDS_TO_PRUNE, TOO_OLD, dead_letter_bounds
from ..statement import Connection, Statement
from .base import lock_rows

__all__ = [
    "COMPLETED_TO_PRUNE",
    "DEAD_LETTER_BOUNDS",
    "FREE_DEAD_LETTERS",
    "KEEP_LONGER",
    "PRUNE_COMPLETED",
    "RECORDS_TO_PRUNE",
    "TOO_LARGE",
    "TOO_MANY",
    "TOO_OLD",
    "completed_to_prune",
    "dead_letter_bounds",
    "dead_letters_exceeding",
    "prune_completed",
]

# Served by mqlite_messages_kept (kept_until) WHERE state = 'completed'. Messages that another
# transaction uses are left out, so that the sweep does not wait for it.
COMPLETED_TO_PRUNE = Statement(
    """
    SELECT id FROM mqlite_messages
     WHERE state = 'completed' AND kept_until <= %(now)s
     LIMIT %(limit)s
       FOR UPDATE SKIP LOCKED
    """,
)


def completed_to_prune(connection: Connection, *, now: int, limit: int) -> list[int]:
    """Return the ids of at most `limit` completed messages whose retention period has ended."""
    return [id for (id,) in COMPLETED_TO_PRUNE.all(connection, now=now, limit=limit)]


PRUNE_COMPLETED = Statement(
    "DELETE FROM mqlite_messages WHERE id = ANY(%(ids)s::bigint[]) AND state || '' = 'completed'",
)


def prune_completed(connection: Connection, ids: Sequence[int]) -> int:
    """Delete these completed messages; return their number."""
    lock_rows(connection, ids, now=0, to_delete=True)
    return PRUNE_COMPLETED.run(connection, ids=list(ids))


# Restarts the retention period of a finished message that could not be deleted.
KEEP_LONGER = Statement(
    """
    UPDATE mqlite_messages
       SET finished_at = %(now)s, kept_until = %(now)s + greatest(0, kept_until - finished_at)
     WHERE id = %(id)s AND state IN ('completed', 'dead_lettered')
    """,
)


TOO_MANY = Statement(
    """
    SELECT id FROM mqlite_messages
     WHERE queue = %(queue)s AND state = 'dead_lettered'
     ORDER BY finished_at, id
     LIMIT least(%(limit)s, greatest(0, (SELECT count(*) FROM mqlite_messages
                                          WHERE queue = %(queue)s AND state = 'dead_lettered')
                                        - %(max_count)s))
    """,
)

# The oldest dead letters are deleted until the bodies of the others are within the limit. There is
# no running total as on SQLite, because all transactions that change it would wait for each other.
TOO_LARGE = Statement(
    """
    SELECT id
      FROM (SELECT id, sum(size) OVER (ORDER BY finished_at, id) - size AS freed_before
              FROM (SELECT id, finished_at, length(body) AS size FROM mqlite_messages
                     WHERE queue = %(queue)s AND state = 'dead_lettered'
                     ORDER BY finished_at, id
                     LIMIT %(limit)s) AS oldest) AS summed
     WHERE freed_before < (SELECT sum(length(body)) - %(max_bytes)s FROM mqlite_messages
                            WHERE queue = %(queue)s AND state = 'dead_lettered')
    """,
)

# Messages that another transaction uses are left out, so that the sweep does not wait for it.
FREE_DEAD_LETTERS = Statement(
    """
    SELECT id FROM mqlite_messages
     WHERE id = ANY(%(ids)s::bigint[]) AND state || '' = 'dead_lettered'
       FOR UPDATE SKIP LOCKED
    """,
)


def dead_letters_exceeding(
    connection: Connection, bounds: Bounds, *, now: int, limit: int
) -> list[int]:
    """Return the ids of at most `limit` dead letters beyond the bounds; 0 or less is no bound.

    Those beyond the maximum age come first, then those beyond the count and the bytes.
    """
    queue, max_age, max_count, max_bytes = bounds
    rows: list[tuple[int]] = []
    if max_age > 0:
        rows += TOO_OLD.all(connection, queue=queue, max_age=max_age, now=now, limit=limit)
    if max_count > 0:
        rows += TOO_MANY.all(connection, queue=queue, max_count=max_count, limit=limit)
    if max_bytes > 0:
        rows += TOO_LARGE.all(connection, queue=queue, max_bytes=max_bytes, limit=limit)
    ids = list(dict.fromkeys(id for (id,) in rows))[:limit]
    if not ids:
        return []
    free = {id for (id,) in FREE_DEAD_LETTERS.all(connection, ids=ids)}
    return [id for id in ids if id in free]
