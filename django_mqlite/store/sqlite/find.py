"""List and peek at messages without changing them."""

import json
from collections.abc import Sequence

from ..lists import Lists
from ..rows import MessageRow
from ..statement import Connection, Statement
from .base import M_COLUMNS, MESSAGE_COLUMNS

# Sections in the order of a list: locked, active, scheduled, deferred, dead-lettered, completed.
# Each section is served by the partial index of its state. They are one statement, because most of
# them are empty and a page would have to query all of them. The sort keys are returned with each
# row, because SQLite does not guarantee the order of a UNION ALL.
IDS_BY_STATE = Statement(
    """
    SELECT section, name, first, second, third
      FROM (SELECT 0 AS section, q.name, m.locked_until AS first, 0 AS second, m.id AS third
              FROM mqlite_queues AS q
             CROSS JOIN mqlite_messages AS m ON m.queue = q.name
             WHERE (%(queue)s IS NULL OR q.name = %(queue)s)
               AND m.state = 'locked'
               AND (%(state)s IS NULL OR %(state)s = 'locked')
               AND +m.id >= %(first)s AND +m.id < %(end)s
             ORDER BY q.name, m.locked_until, m.id
             LIMIT CASE WHEN 0 < %(section)s THEN 0 ELSE %(limit)s END
            OFFSET CASE WHEN 0 = %(section)s THEN %(position)s ELSE 0 END)
     UNION ALL
    SELECT section, name, first, second, third
      FROM (SELECT 1 AS section, q.name, m.blocked AS first, -m.priority AS second, m.id AS third
              FROM mqlite_queues AS q
             CROSS JOIN mqlite_messages AS m ON m.queue = q.name
             WHERE (%(queue)s IS NULL OR q.name = %(queue)s)
               AND m.state = 'active'
               AND (%(state)s IS NULL OR %(state)s = 'active')
               AND +m.id >= %(first)s AND +m.id < %(end)s
             ORDER BY q.name, m.blocked, m.priority DESC, m.id
             LIMIT CASE WHEN 1 < %(section)s THEN 0 ELSE %(limit)s END
            OFFSET CASE WHEN 1 = %(section)s THEN %(position)s ELSE 0 END)
     UNION ALL
    SELECT section, name, first, second, third
      FROM (SELECT 2 AS section, q.name, m.visible_at AS first, 0 AS second, m.id AS third
              FROM mqlite_queues AS q
             CROSS JOIN mqlite_messages AS m ON m.queue = q.name
             WHERE (%(queue)s IS NULL OR q.name = %(queue)s)
               AND m.state = 'scheduled'
               AND (%(state)s IS NULL OR %(state)s = 'scheduled')
               AND +m.id >= %(first)s AND +m.id < %(end)s
             ORDER BY q.name, m.visible_at, m.id
             LIMIT CASE WHEN 2 < %(section)s THEN 0 ELSE %(limit)s END
            OFFSET CASE WHEN 2 = %(section)s THEN %(position)s ELSE 0 END)
     UNION ALL
    SELECT section, name, first, second, third
      FROM (SELECT 3 AS section, q.name, 0 AS first, 0 AS second, m.id AS third
              FROM mqlite_queues AS q
             CROSS JOIN mqlite_messages AS m ON m.queue = q.name
             WHERE (%(queue)s IS NULL OR q.name = %(queue)s)
               AND m.state = 'deferred'
               AND (%(state)s IS NULL OR %(state)s = 'deferred')
               AND +m.id >= %(first)s AND +m.id < %(end)s
             ORDER BY q.name, m.id
             LIMIT CASE WHEN 3 < %(section)s THEN 0 ELSE %(limit)s END
            OFFSET CASE WHEN 3 = %(section)s THEN %(position)s ELSE 0 END)
     UNION ALL
    SELECT section, name, first, second, third
      FROM (SELECT 4 AS section, q.name, -m.finished_at AS first, 0 AS second, -m.id AS third
              FROM mqlite_queues AS q
             CROSS JOIN mqlite_messages AS m ON m.queue = q.name
             WHERE (%(queue)s IS NULL OR q.name = %(queue)s)
               AND m.state = 'dead_lettered'
               AND (%(state)s IS NULL OR %(state)s = 'dead_lettered')
               AND +m.id >= %(first)s AND +m.id < %(end)s
             ORDER BY q.name, m.finished_at DESC, m.id DESC
             LIMIT CASE WHEN 4 < %(section)s THEN 0 ELSE %(limit)s END
            OFFSET CASE WHEN 4 = %(section)s THEN %(position)s ELSE 0 END)
     UNION ALL
    SELECT section, name, first, second, third
      FROM (SELECT 5 AS section, q.name, -m.finished_at AS first, 0 AS second, -m.id AS third
              FROM mqlite_queues AS q
             CROSS JOIN mqlite_messages AS m ON m.queue = q.name
             WHERE (%(queue)s IS NULL OR q.name = %(queue)s)
               AND m.state = 'completed'
               AND (%(state)s IS NULL OR %(state)s = 'completed')
               AND +m.id >= %(first)s AND +m.id < %(end)s
             ORDER BY q.name, m.finished_at DESC, m.id DESC
             LIMIT CASE WHEN 5 < %(section)s THEN 0 ELSE %(limit)s END
            OFFSET CASE WHEN 5 = %(section)s THEN %(position)s ELSE 0 END)
    """,
)

# Served by mqlite_messages_died (finished_at, id), which covers all queues.
DEAD_LETTER_IDS = Statement(
    """
    SELECT id FROM mqlite_messages
     WHERE state = 'dead_lettered' AND finished_at >= 0
       AND +id >= %(first)s AND +id < %(end)s
     ORDER BY finished_at DESC, id DESC
     LIMIT %(limit)s OFFSET %(position)s
    """,
)

# Served by mqlite_messages_scheduled (queue, visible_at, id, state, delivery_count).
RETRYING_IDS = Statement(
    """
    SELECT m.id
      FROM mqlite_queues AS q
     CROSS JOIN mqlite_messages AS m ON m.queue = q.name
     WHERE (%(queue)s IS NULL OR q.name = %(queue)s)
       AND m.state = 'scheduled' AND m.delivery_count > 0
       AND +m.id >= %(first)s AND +m.id < %(end)s
     ORDER BY q.name, m.visible_at, m.id
     LIMIT %(limit)s OFFSET %(position)s
    """,
)

# Served by mqlite_messages_active (queue, blocked, priority DESC, id).
BLOCKED_IDS = Statement(
    """
    SELECT m.id
      FROM mqlite_queues AS q
     CROSS JOIN mqlite_messages AS m ON m.queue = q.name
     WHERE (%(queue)s IS NULL OR q.name = %(queue)s)
       AND m.state = 'active' AND m.blocked = 1
       AND +m.id >= %(first)s AND +m.id < %(end)s
     ORDER BY q.name, m.priority DESC, m.id
     LIMIT %(limit)s OFFSET %(position)s
    """,
)

PARTS_OF_STATES = {"retrying": RETRYING_IDS, "blocked": BLOCKED_IDS}

# Continues from an id, because an offset would read all rows that it skips.
NEWEST_IDS = Statement(
    """
    SELECT id FROM mqlite_messages
     WHERE id < min(%(position)s, %(end)s) AND id >= %(first)s
     ORDER BY id DESC
     LIMIT %(limit)s
    """,
)

# Served by mqlite_messages_group_id (group_id).
GROUP_IDS = Statement(
    """
    SELECT id FROM mqlite_messages
     WHERE group_id = %(group)s AND id < min(%(position)s, %(end)s) AND id >= %(first)s
       AND (%(queue)s IS NULL OR queue = %(queue)s)
       AND (%(state)s IS NULL OR state = %(state)s)
     ORDER BY id DESC
     LIMIT %(limit)s
    """,
)

# A sequence number, a message id or a correlation id. Each matches few rows, through its own index.
IDENTIFIER_IDS = Statement(
    """
    SELECT id FROM mqlite_messages
     WHERE (%(queue)s IS NULL OR queue = %(queue)s)
       AND (%(state)s IS NULL OR state = %(state)s)
       AND (%(group)s IS NULL OR group_id = %(group)s)
       AND +id >= %(first)s AND +id < %(end)s
       AND id IN (SELECT id FROM mqlite_messages WHERE id = %(number)s
                   UNION
                  SELECT id FROM mqlite_messages WHERE message_id = %(text)s
                   UNION
                  SELECT id FROM mqlite_messages WHERE correlation_id = %(text)s)
     ORDER BY id DESC
     LIMIT %(limit)s OFFSET %(position)s
    """,
)

# Served by mqlite_messages_subject (subject): the beginning of the subject, case-sensitive. The
# greatest code point ends the range.
SUBJECT_IDS = Statement(
    """
    SELECT id FROM mqlite_messages
     WHERE subject >= %(text)s AND subject < %(text)s || char(1114111)
       AND (%(queue)s IS NULL OR queue = %(queue)s)
       AND (%(state)s IS NULL OR state = %(state)s)
       AND (%(group)s IS NULL OR group_id = %(group)s)
       AND +id >= %(first)s AND +id < %(end)s
     ORDER BY subject, id
     LIMIT %(limit)s OFFSET %(position)s
    """,
)


find = Lists(
    by_state=IDS_BY_STATE,
    dead_letters=DEAD_LETTER_IDS,
    newest=NEWEST_IDS,
    of_group=GROUP_IDS,
    by_identifier=IDENTIFIER_IDS,
    by_subject=SUBJECT_IDS,
    parts=PARTS_OF_STATES,
).find


# True if the message in the middle, or the next one after it, was enqueued at the time or later.
IS_LATER = """coalesce((SELECT enqueued_at FROM mqlite_messages
                                    WHERE id >= (low + high) / 2
                                    ORDER BY id LIMIT 1) >= %(at)s, 1)"""

# Bisects the ids, which ascend with the times at which messages are enqueued, so that no index on
# the time is needed. Messages that were enqueued while the clock was set back may be on the wrong
# side.
FIRST_ID_SINCE = Statement(
    """
    WITH RECURSIVE bisected(low, high) AS (
        SELECT 0, coalesce((SELECT seq FROM sqlite_sequence WHERE name = 'mqlite_messages'), 0) + 1
         UNION ALL
        SELECT CASE WHEN """
    + IS_LATER
    + """ THEN low ELSE (low + high) / 2 + 1 END,
               CASE WHEN """
    + IS_LATER
    + """ THEN (low + high) / 2 ELSE high END
          FROM bisected
         WHERE low < high)
    SELECT low FROM bisected WHERE low >= high
    """,
)


def first_id_since(connection: Connection, at: int) -> int:
    """Return the lowest id of the messages that were enqueued at or after this time."""
    id: int = FIRST_ID_SINCE.value(connection, at=at)
    return id


# Reads the bodies of messages that were found by their ids.
CONTAINING = Statement(
    """
    SELECT m.id
      FROM json_each(%(ids)s) AS listed
     CROSS JOIN mqlite_messages AS m NOT INDEXED ON m.id = listed.value
     WHERE instr(m.body, %(bytes)s) OR instr(m.errors, %(escaped)s)
        OR instr(m.dead_letter_description, %(text)s)
    """,
)

# length() of a BLOB does not read it.
TOTAL_BYTES = Statement(
    """
    SELECT coalesce(sum(length(m.body)), 0)
      FROM json_each(%(ids)s) AS listed
     CROSS JOIN mqlite_messages AS m NOT INDEXED ON m.id = listed.value
    """,
)


def containing(connection: Connection, ids: Sequence[int], text: str) -> set[int]:
    """Return those of the messages whose body or errors contain the text, case-sensitive."""
    rows = CONTAINING.all(
        connection,
        ids=json.dumps(list(ids)),
        bytes=text.encode(),
        escaped=json.dumps(text)[1:-1],
        text=text,
    )
    return {id for (id,) in rows}


def total_bytes(connection: Connection, ids: Sequence[int]) -> int:
    """Return the number of bytes of the bodies of these messages."""
    total: int = TOTAL_BYTES.value(connection, ids=json.dumps(list(ids)))
    return total


# Served by mqlite_messages_active: claimable messages in claim order, then blocked ones.
PEEK = Statement(
    """
    SELECT """
    + MESSAGE_COLUMNS
    + """
      FROM mqlite_messages
     WHERE queue = %(queue)s AND state = 'active'
     ORDER BY blocked, priority DESC, id
     LIMIT %(limit)s
    """,
)


def peek(connection: Connection, queue: str, *, limit: int) -> list[MessageRow]:
    """Return the next messages in claim order, without a lease or a delivery."""
    return [MessageRow._make(row) for row in PEEK.all(connection, queue=queue, limit=limit)]


PEEK_DEAD_LETTERS = Statement(
    """
    SELECT """
    + MESSAGE_COLUMNS
    + """
      FROM mqlite_messages
     WHERE queue = %(queue)s AND state = 'dead_lettered'
     ORDER BY finished_at, id
     LIMIT %(limit)s
    """,
)


def peek_dead_letters(connection: Connection, queue: str, *, limit: int) -> list[MessageRow]:
    """Return the oldest dead letters of the queue."""
    rows = PEEK_DEAD_LETTERS.all(connection, queue=queue, limit=limit)
    return [MessageRow._make(row) for row in rows]


# Each partial index covers one state, and the ids are sorted. The plus signs keep SQLite from
# walking the primary key, which would read the rows of other queues.
BROWSE_SIZES = Statement(
    """
    SELECT m.id, length(m.body)
      FROM (SELECT +id AS id FROM mqlite_messages
             WHERE queue = %(queue)s AND state = 'active' AND +id >= %(from_id)s
               AND (%(state)s IS NULL OR %(state)s = 'active')
             UNION ALL
            SELECT +id AS id FROM mqlite_messages
             WHERE queue = %(queue)s AND state = 'locked' AND +id >= %(from_id)s
               AND (%(state)s IS NULL OR %(state)s = 'locked')
             UNION ALL
            SELECT +id AS id FROM mqlite_messages
             WHERE queue = %(queue)s AND state = 'scheduled' AND +id >= %(from_id)s
               AND (%(state)s IS NULL OR %(state)s = 'scheduled')
             UNION ALL
            SELECT +id AS id FROM mqlite_messages
             WHERE queue = %(queue)s AND state = 'deferred' AND +id >= %(from_id)s
               AND (%(state)s IS NULL OR %(state)s = 'deferred')
             UNION ALL
            SELECT +id AS id FROM mqlite_messages
             WHERE queue = %(queue)s AND state = 'completed' AND +id >= %(from_id)s
               AND (%(state)s IS NULL OR %(state)s = 'completed')
             UNION ALL
            SELECT +id AS id FROM mqlite_messages
             WHERE queue = %(queue)s AND state = 'dead_lettered' AND +id >= %(from_id)s
               AND (%(state)s IS NULL OR %(state)s = 'dead_lettered')
             ORDER BY id
             LIMIT %(limit)s) AS page
     CROSS JOIN mqlite_messages AS m NOT INDEXED ON m.id = page.id
     ORDER BY page.id
    """,
)

MESSAGES_BY_ID = Statement(
    """
    SELECT """
    + M_COLUMNS
    + """
      FROM json_each(%(ids)s) AS requested
     CROSS JOIN mqlite_messages AS m NOT INDEXED ON m.id = requested.value
     WHERE m.queue = %(queue)s
    """,
)


def browse(
    connection: Connection,
    queue: str,
    *,
    from_id: int,
    state: str | None,
    limit: int,
    max_bytes: int,
) -> list[MessageRow]:
    """Return messages of the queue with ids from `from_id`, sorted by id.

    The message that brings the bodies over `max_bytes` is the last one.
    """
    sizes = BROWSE_SIZES.all(connection, queue=queue, from_id=from_id, state=state, limit=limit)
    ids: list[int] = []
    total = 0
    for id, size in sizes:
        if total > max_bytes:
            break
        ids.append(id)
        total += size
    rows = MESSAGES_BY_ID.all(connection, queue=queue, ids=json.dumps(ids))
    return sorted(map(MessageRow._make, rows))


# Served by the primary key.
ARRIVALS = Statement(
    """
    SELECT """
    + MESSAGE_COLUMNS
    + """
      FROM mqlite_messages
     WHERE id > %(after)s AND (%(queue)s IS NULL OR queue = %(queue)s)
     ORDER BY id
     LIMIT %(limit)s
    """,
)


def arrivals(
    connection: Connection, queue: str | None, *, after: int, limit: int
) -> list[MessageRow]:
    """Return the first messages with an id above `after`, of one queue or of all."""
    rows = ARRIVALS.all(connection, queue=queue, after=after, limit=limit)
    return [MessageRow._make(row) for row in rows]


# Served by mqlite_messages_message_id (message_id).
NEWEST_TASK = Statement(
    """
    SELECT progress, """
    + MESSAGE_COLUMNS
    + """
      FROM mqlite_messages INDEXED BY mqlite_messages_message_id
     WHERE message_id = %(task_id)s AND content_type = %(content_type)s
     ORDER BY id DESC
     LIMIT 1
    """,
)
