"""Operations on messages: cancel, make due now, discard, and activate a deferred message."""

from collections.abc import Collection, Sequence

from ..rows import Released
from ..rules import UNFINISHED
from ..sqlite.leases import NO_LEASE
from ..sqlite.operations import RUN_NOW
from ..statement import Connection, Statement
from .base import lock_messages
from .leases import APPEND_FAILED_DELIVERY, RELEASED_COLUMNS

__all__ = [
    "ACTIVATE",
    "CANCEL",
    "DISCARD",
    "RUN_NOW",
    "UNFINISHED_IDS",
    "UNFINISHED_IDS_OF_CLASS",
    "activate",
    "cancel",
    "discard",
    "unfinished_ids",
    "unfinished_ids_of_class",
]

# A message that waits for a retry or after a redrive is scheduled too, but has been delivered
# before: it has a delivery count or `errors`, and cannot be cancelled.
CANCEL = Statement(
    """
    DELETE FROM mqlite_messages
     WHERE id = %(id)s AND state || '' = 'scheduled' AND delivery_count = 0 AND errors IS NULL
       AND (%(queue)s::text IS NULL OR queue = %(queue)s::text)
    """,
)


def cancel(connection: Connection, id: int, *, queue: str | None) -> bool:
    """Delete a scheduled message that was never delivered; return False for any other.

    `queue` restricts it to a message of this queue.
    """
    lock_messages(connection, [id], now=0, to_delete=True)
    return CANCEL.run(connection, id=id, queue=queue) > 0


# The lease of a locked message ends with the same statement, so its holder is fenced. The trigger
# mqlite_line_finish makes the next message of the line its head.
DISCARD = Statement(
    """
    UPDATE mqlite_messages AS m
       SET state = 'dead_lettered', blocked = false, finished_at = %(now)s,
           dead_letter_reason = 'Discarded',
           dead_letter_description =
               CASE state WHEN 'locked' THEN 'during delivery ' || delivery_count
                          ELSE 'while it was ' || state END,
           errors = CASE state WHEN 'locked' THEN """
    + APPEND_FAILED_DELIVERY
    + """ ELSE errors END,
           """
    + NO_LEASE
    + """
     WHERE id = ANY(%(ids)s::bigint[]) AND """
    + UNFINISHED
    + """
       AND state = ANY(%(states)s::text[])
       AND (%(queue)s::text IS NULL OR queue = %(queue)s::text)
       AND (%(last_error)s::text IS NULL OR m.error_class = %(last_error)s::text)
    RETURNING """
    + RELEASED_COLUMNS
    + ", dead_letter_description",
)


def discard(
    connection: Connection,
    ids: Sequence[int],
    states: Collection[str],
    *,
    now: int,
    last_error: str | None = None,
    queue: str | None = None,
) -> list[tuple[Released, str]]:
    """Dead-letter those of the messages that are unfinished and in one of `states`.

    `last_error` restricts them to those whose last error is of this class, and `queue` to those of
    this queue. Returns each with its description.
    """
    rows = DISCARD.all(
        connection,
        ids=list(ids),
        states=list(states),
        queue=queue,
        last_error=last_error,
        error_class="django_mqlite.exceptions.Discarded",
        reason="the message was discarded",
        now=lock_messages(connection, ids, now=now),
    )
    return [(Released._make(columns), description) for *columns, description in rows]


# Served by the partial index of each state. A state that is not asked for is not read. The addition
# keeps the planner from walking the ids.
UNFINISHED_IDS = Statement(
    """
    SELECT id FROM mqlite_messages
     WHERE queue = %(queue)s AND state = 'locked' AND id + 0 <= %(newest)s
       AND (%(state)s::text IS NULL OR %(state)s::text = 'locked')
     UNION ALL
    SELECT id FROM mqlite_messages
     WHERE queue = %(queue)s AND state = 'active' AND id + 0 <= %(newest)s
       AND (%(state)s::text IS NULL OR %(state)s::text = 'active')
     UNION ALL
    SELECT id FROM mqlite_messages
     WHERE queue = %(queue)s AND state = 'scheduled' AND id + 0 <= %(newest)s
       AND (%(state)s::text IS NULL OR %(state)s::text = 'scheduled')
     UNION ALL
    SELECT id FROM mqlite_messages
     WHERE queue = %(queue)s AND state = 'deferred' AND id + 0 <= %(newest)s
       AND (%(state)s::text IS NULL OR %(state)s::text = 'deferred')
     LIMIT %(limit)s
    """,
)


def unfinished_ids(
    connection: Connection, queue: str, state: str | None, *, newest: int, limit: int
) -> list[int]:
    """Return at most `limit` ids, up to `newest`, of the queue's unfinished messages.

    `state` None means any unfinished state.
    """
    rows = UNFINISHED_IDS.all(connection, queue=queue, state=state, newest=newest, limit=limit)
    return [id for (id,) in rows]


# Served by the same indexes. The class of the last error is read from each row.
UNFINISHED_IDS_OF_CLASS = Statement(
    """
    SELECT id FROM mqlite_messages
     WHERE queue = %(queue)s AND """
    + UNFINISHED
    + """
       AND error_class = %(error_class)s AND (%(state)s::text IS NULL OR state = %(state)s::text)
     ORDER BY id
    """,
)


def unfinished_ids_of_class(
    connection: Connection, queue: str, state: str | None, error_class: str
) -> list[int]:
    """Return the ids of the queue's unfinished messages whose last error is of this class."""
    rows = UNFINISHED_IDS_OF_CLASS.all(
        connection, queue=queue, state=state, error_class=error_class
    )
    return [id for (id,) in rows]


# The trigger mqlite_line_return puts the message behind earlier ones that were redriven meanwhile.
ACTIVATE = Statement(
    """
    UPDATE mqlite_messages
       SET state = 'active', visible_at = %(now)s
     WHERE id = ANY(%(ids)s::bigint[]) AND state || '' = 'deferred'
       AND (%(queue)s::text IS NULL OR queue = %(queue)s::text)
    """,
)


def activate(
    connection: Connection, ids: Sequence[int], *, now: int, queue: str | None = None
) -> int:
    """Make those of the messages active that are deferred; return their number.

    `queue` restricts them to those of this queue.
    """
    now = lock_messages(connection, ids, now=now)
    return ACTIVATE.run(connection, ids=list(ids), now=now, queue=queue)
