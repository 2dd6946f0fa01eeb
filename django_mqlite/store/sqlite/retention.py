"""Find and delete messages and records whose retention period has ended."""

import json
from collections.abc import Sequence

from ..rows import Bounds, Death
from ..rules import BATCH_ROWS
from ..statement import Connection, Statement

# Served by mqlite_messages_kept (kept_until) WHERE state = 'completed'.
COMPLETED_TO_PRUNE = Statement(
    """
    WITH due AS NOT MATERIALIZED (
        SELECT id, length(body) + coalesce(length(result), 0) AS size FROM mqlite_messages
         WHERE state = 'completed' AND kept_until <= %(now)s)
    SELECT id FROM due LIMIT """
    + BATCH_ROWS,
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
       SET finished_at = %(now)s, kept_until = %(now)s + max(1, kept_until - finished_at)
     WHERE id = %(id)s AND state IN ('completed', 'dead_lettered')
    """,
)


# With `queue = name`, PostgreSQL might search the dead letters of all queues for each queue.
DEAD_LETTER_BOUNDS = Statement(
    """
    SELECT name, dlq_max_age_ms, dlq_max_count, dlq_max_bytes
      FROM mqlite_queues
     WHERE name = (SELECT queue FROM mqlite_messages
                    WHERE queue >= name AND state = 'dead_lettered'
                    ORDER BY queue LIMIT 1)
    """,
)


def dead_letter_bounds(connection: Connection) -> list[Bounds]:
    """Return the limits of each queue that has dead letters."""
    return [Bounds._make(row) for row in DEAD_LETTER_BOUNDS.all(connection)]


# The next two are served by mqlite_messages_dead (queue, finished_at, id). They have two parts,
# because SQLite would use only the time of a row value (finished_at, id) to search the index.
# Without INDEXED BY, it would walk the ids if its statistics show many deaths at the same time.
SIZES_BEFORE = Statement(
    """
    SELECT finished_at, id, iif(%(with_sizes)s, length(body), 0)
      FROM mqlite_messages INDEXED BY mqlite_messages_dead
     WHERE queue = %(queue)s AND state = 'dead_lettered' AND finished_at = %(at)s AND id < %(id)s
     UNION ALL
    SELECT finished_at, id, iif(%(with_sizes)s, length(body), 0)
      FROM mqlite_messages INDEXED BY mqlite_messages_dead
     WHERE queue = %(queue)s AND state = 'dead_lettered' AND finished_at < %(at)s
     ORDER BY finished_at DESC, id DESC
     LIMIT %(limit)s
    """,
)

DEAD_UNTIL = Statement(
    """
    SELECT finished_at, id, length(body)
      FROM mqlite_messages INDEXED BY mqlite_messages_dead
     WHERE queue = %(queue)s AND state = 'dead_lettered' AND finished_at < %(at)s
     UNION ALL
    SELECT finished_at, id, length(body)
      FROM mqlite_messages INDEXED BY mqlite_messages_dead
     WHERE queue = %(queue)s AND state = 'dead_lettered' AND finished_at = %(at)s AND id <= %(id)s
     ORDER BY finished_at, id
     LIMIT %(limit)s
    """,
)


def dead_letters_until(
    connection: Connection, queue: str, last: Death, *, limit: int
) -> list[tuple[int, int]]:
    """Return the id and the size of the oldest `limit` dead letters up to and including `last`."""
    rows = DEAD_UNTIL.all(connection, queue=queue, at=last.at, id=last.id, limit=limit)
    return [(id, size) for _, id, size in rows]


# Served by the indexes on expires_at of the three tables. A read, so that a sweep that has nothing
# to delete does not take the write lock. For EXISTS(), PostgreSQL might scan a table.
RECORDS_TO_PRUNE = Statement(
    """
    SELECT (SELECT min(expires_at) FROM mqlite_settlement_receipts WHERE expires_at <= %(now)s) >= 0
        OR (SELECT min(expires_at) FROM mqlite_receive_attempts WHERE expires_at <= %(now)s) >= 0
        OR (SELECT min(expires_at) FROM mqlite_dedup WHERE expires_at <= %(now)s) >= 0
    """,
)
