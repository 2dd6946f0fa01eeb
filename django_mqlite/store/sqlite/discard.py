"""End unfinished messages without running them: cancel and discard."""

from ..base.rules import OF_WORKER, TASK_TYPES, UNFINISHED
from ..base.sqlite import SQLite
from ..base.statement import Statement
from ..common import discard as common
from ..leases.common import NO_LEASE
from ..leases.sqlite import APPEND_FAILED_DELIVERY, RELEASED_COLUMNS

SELECTED = f"""(%(error_class)s IS NULL OR error_class = %(error_class)s)
           AND (%(task)s IS NULL OR +subject = %(task)s AND content_type IN {TASK_TYPES})"""


class Discard(SQLite, common.Discard):
    # A message that waits for a retry or after a redrive is scheduled too, but has been delivered
    # before: it has a delivery count or `errors`, and cannot be cancelled.
    CANCEL = Statement("""
        DELETE FROM mqlite_messages
         WHERE id = %(id)s AND state = 'scheduled' AND delivery_count = 0 AND errors IS NULL
           AND (%(queue)s IS NULL OR queue = %(queue)s)
    """)

    # The lease of a locked message ends with the same statement, so its holder is fenced. The
    # trigger mqlite_line_finish makes the next message of the line its head.
    DISCARD = Statement(f"""
        UPDATE mqlite_messages AS m NOT INDEXED
           SET state = 'dead_lettered', blocked = 0, finished_at = %(now)s,
               dead_letter_reason = 'Discarded',
               dead_letter_description =
                   CASE state WHEN 'locked' THEN 'during delivery ' || delivery_count
                              ELSE 'while it was ' || state END,
               errors = CASE state WHEN 'locked' THEN {APPEND_FAILED_DELIVERY} ELSE errors END,
               {NO_LEASE}
         WHERE id IN (SELECT value FROM json_each(%(ids)s)) AND {UNFINISHED}
           AND state IN (SELECT value FROM json_each(%(states)s))
           AND (%(queue)s IS NULL OR queue = %(queue)s)
           AND (%(last_error)s IS NULL OR m.error_class = %(last_error)s)
           AND (%(of_workers)s OR lock_token IS NULL OR NOT {OF_WORKER})
        RETURNING {RELEASED_COLUMNS}, dead_letter_description
    """)

    # Served by the partial index of each state. A state that is not asked for is not read. The plus
    # sign keeps the planner from walking the ids.
    UNFINISHED_IDS = Statement("""
        SELECT id FROM mqlite_messages
         WHERE queue = %(queue)s AND state = 'locked' AND +id <= %(newest)s
           AND (%(state)s IS NULL OR %(state)s = 'locked')
         UNION ALL
        SELECT id FROM mqlite_messages
         WHERE queue = %(queue)s AND state = 'active' AND +id <= %(newest)s
           AND (%(state)s IS NULL OR %(state)s = 'active')
         UNION ALL
        SELECT id FROM mqlite_messages
         WHERE queue = %(queue)s AND state = 'scheduled' AND +id <= %(newest)s
           AND (%(state)s IS NULL OR %(state)s = 'scheduled')
         UNION ALL
        SELECT id FROM mqlite_messages
         WHERE queue = %(queue)s AND state = 'deferred' AND +id <= %(newest)s
           AND (%(state)s IS NULL OR %(state)s = 'deferred')
         LIMIT %(limit)s
    """)

    # Served by the same indexes. The class of the last error and the task are read from each row.
    UNFINISHED_IDS_OF_CLASS = Statement(f"""
        SELECT id FROM mqlite_messages
         WHERE queue = %(queue)s AND state = 'locked' AND {SELECTED}
           AND (%(state)s IS NULL OR %(state)s = 'locked')
         UNION ALL
        SELECT id FROM mqlite_messages
         WHERE queue = %(queue)s AND state = 'active' AND {SELECTED}
           AND (%(state)s IS NULL OR %(state)s = 'active')
         UNION ALL
        SELECT id FROM mqlite_messages
         WHERE queue = %(queue)s AND state = 'scheduled' AND {SELECTED}
           AND (%(state)s IS NULL OR %(state)s = 'scheduled')
         UNION ALL
        SELECT id FROM mqlite_messages
         WHERE queue = %(queue)s AND state = 'deferred' AND {SELECTED}
           AND (%(state)s IS NULL OR %(state)s = 'deferred')
    """)
