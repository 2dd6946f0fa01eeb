"""Find and delete messages and records whose retention period has ended."""

import json
from collections.abc import Sequence

from ..rows import Bounds
from ..statement import Connection, Statement

# Served by mqlite_messages_kept (kept_until) WHERE state = 'completed'.
COMPLETED_TO_PRUNE = Statement(
    """
    SELECT id FROM mqlite_messages
     WHERE state = 'completed' AND kept_until <= %(now)s
     LIMIT %(limit)s
    """,
)


def completed_to_prune(connection: Connection, *, now: int, limit: int) -> list[int]:
    """Return the ids of at most `limit` completed messages whose retention period has ended."""
    return [id for (id,) in COMPLETED_TO_PRUNE.all(connection, now=now, limit=limit)]


PRUNE_COMPLETED = Statement(
    """
    DELETE FROM mqlite_messages NOT INDEXED
     WHERE id IN (SELECT value FROM json_each(%(ids)s)) AND state = 'completed'
    """,
)


def prune_completed(connection: Connection, ids: Sequence[int]) -> int:
    """Delete these completed messages; return their number."""
    return PRUNE_COMPLETED.run(connection, ids=json.dumps(list(ids)))


# Restarts the retention period of a finished message that could not be deleted.
KEEP_LONGER = Statement(
    """
    UPDATE mqlite_messages
       SET finished_at = %(now)s, kept_until = %(now)s + max(0, kept_until - finished_at)
     WHERE id = %(id)s AND state IN ('completed', 'dead_lettered')
    """,
)


DEAD_LETTER_BOUNDS = Statement(
    """
    SELECT name, dlq_max_age_ms, dlq_max_count, dlq_max_bytes
      FROM mqlite_queues
     WHERE (SELECT true FROM mqlite_messages
             WHERE queue = name AND state = 'dead_lettered'
             ORDER BY finished_at LIMIT 1)
    """,
)


def dead_letter_bounds(connection: Connection) -> list[Bounds]:
    """Return the limits of each queue that has dead letters."""
    return [Bounds._make(row) for row in DEAD_LETTER_BOUNDS.all(connection)]


# The next three are served by mqlite_messages_dead (queue, finished_at) and find the oldest first.
TOO_OLD = Statement(
    """
    SELECT id FROM mqlite_messages
     WHERE queue = %(queue)s AND state = 'dead_lettered' AND finished_at <= %(now)s - %(max_age)s
     ORDER BY finished_at, id
     LIMIT %(limit)s
    """,
)

# The totals and the rows are read in one statement: another reaper may delete some at any moment.
TOO_MANY = Statement(
    """
    SELECT id FROM mqlite_messages
     WHERE queue = %(queue)s AND state = 'dead_lettered'
     ORDER BY finished_at, id
     LIMIT (SELECT min(%(limit)s, max(0, CAST(total(value) AS INTEGER) - %(max_count)s))
              FROM mqlite_meta WHERE key = 'dead_count:' || %(queue)s)
    """,
)

EXCESS_BYTES = """(SELECT value - %(max_bytes)s FROM mqlite_meta
                    WHERE key = 'dead_bytes:' || %(queue)s)"""

# The oldest dead letters are deleted until the bodies of the others are within the limit.
TOO_LARGE = Statement(
    """
    SELECT id
      FROM (SELECT id, sum(size) OVER (ORDER BY finished_at, id) - size AS freed_before
              FROM (SELECT id, finished_at, length(body) AS size FROM mqlite_messages
                     WHERE queue = %(queue)s AND state = 'dead_lettered'
                     ORDER BY finished_at, id
                     LIMIT iif("""
    + EXCESS_BYTES
    + """ > 0, %(limit)s, 0)))
     WHERE freed_before < """
    + EXCESS_BYTES,
)

# Triggers keep the totals exact for the verbs. A daily count includes rows of other programs.
HAS_TOTALS = Statement(
    """
    SELECT count(*) = 2 FROM mqlite_meta
     WHERE key IN ('dead_count:' || %(queue)s, 'dead_bytes:' || %(queue)s)
       AND updated_at BETWEEN %(now)s - 86400000 AND %(now)s + 86400000
    """,
)

COUNT_TOTALS = Statement(
    """
    WITH totals AS MATERIALIZED (
        SELECT count(*) AS letters, coalesce(sum(length(body)), 0) AS bytes FROM mqlite_messages
         WHERE queue = %(queue)s AND state = 'dead_lettered')
    REPLACE INTO mqlite_meta (key, value, updated_at)
    SELECT 'dead_count:' || %(queue)s, letters, %(now)s FROM totals
     UNION ALL
    SELECT 'dead_bytes:' || %(queue)s, bytes, %(now)s FROM totals
    """,
)


def dead_letters_exceeding(
    connection: Connection, bounds: Bounds, *, now: int, limit: int
) -> list[int]:
    """Return the ids of at most `limit` dead letters beyond the bounds; 0 or less is no bound.

    Those beyond the maximum age come first, then those beyond the count and the bytes.
    """
    queue, max_age, max_count, max_bytes = bounds
    if max(max_count, max_bytes) > 0 and not HAS_TOTALS.value(connection, queue=queue, now=now):
        COUNT_TOTALS.run(connection, queue=queue, now=now)
    rows: list[tuple[int]] = []
    if max_age > 0:
        rows += TOO_OLD.all(connection, queue=queue, max_age=max_age, now=now, limit=limit)
    if max_count > 0:
        rows += TOO_MANY.all(connection, queue=queue, max_count=max_count, limit=limit)
    if max_bytes > 0:
        rows += TOO_LARGE.all(connection, queue=queue, max_bytes=max_bytes, limit=limit)
    return list(dict.fromkeys(id for (id,) in rows))[:limit]


# Served by the indexes on expires_at of the three tables. A read, so that a sweep that has nothing
# to delete does not take the write lock. For EXISTS(), PostgreSQL might scan a table.
RECORDS_TO_PRUNE = Statement(
    """
    SELECT (SELECT min(expires_at) FROM mqlite_settlement_receipts WHERE expires_at <= %(now)s) >= 0
        OR (SELECT min(expires_at) FROM mqlite_receive_attempts WHERE expires_at <= %(now)s) >= 0
        OR (SELECT min(expires_at) FROM mqlite_dedup WHERE expires_at <= %(now)s) >= 0
    """,
)
