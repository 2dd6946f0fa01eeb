"""End unfinished messages without running them: cancel and discard."""

from ..base.postgresql import PostgreSQL
from ..base.rules import OF_WORKER, TASK_TYPES, UNFINISHED
from ..base.statement import Statement
from ..common import discard as common
from ..leases.common import NO_LEASE
from ..leases.postgresql import APPEND_FAILED_DELIVERY, RELEASED_COLUMNS


class Discard(PostgreSQL, common.Discard):
    # A message that waits for a retry or after a redrive is scheduled too, but has been delivered
    # before: it has a delivery count or `errors`, and cannot be cancelled.
    CANCEL = Statement("""
        DELETE FROM mqlite_messages
         WHERE id = %(id)s AND state || '' = 'scheduled' AND delivery_count = 0 AND errors IS NULL
           AND (%(queue)s::text IS NULL OR queue = %(queue)s::text)
    """)

    # The lease of a locked message ends with the same statement, so its holder is fenced. The
    # trigger mqlite_line_finish makes the next message of the line its head.
    DISCARD = Statement(f"""
        UPDATE mqlite_messages AS m
           SET state = 'dead_lettered', blocked = false, finished_at = %(now)s,
               dead_letter_reason = 'Discarded',
               dead_letter_description =
                   CASE state WHEN 'locked' THEN 'during delivery ' || delivery_count
                              ELSE 'while it was ' || state END,
               errors = CASE state WHEN 'locked' THEN {APPEND_FAILED_DELIVERY} ELSE errors END,
               {NO_LEASE}
         WHERE id = ANY(%(ids)s::bigint[]) AND {UNFINISHED}
           AND state = ANY(%(states)s::text[])
           AND (%(queue)s::text IS NULL OR queue = %(queue)s::text)
           AND (%(last_error)s::text IS NULL OR m.error_class = %(last_error)s::text)
           AND (%(of_workers)s OR lock_token IS NULL OR NOT {OF_WORKER})
        RETURNING {RELEASED_COLUMNS}, dead_letter_description
    """)

    # Served by the partial index of each state. A state that is not asked for is not read. The
    # addition keeps the planner from walking the ids.
    UNFINISHED_IDS = Statement("""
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
    """)

    # Served by the same indexes. The class of the last error and the task are read from each row.
    UNFINISHED_IDS_OF_CLASS = Statement(f"""
        SELECT id FROM mqlite_messages
         WHERE queue = %(queue)s AND {UNFINISHED}
           AND (%(error_class)s::text IS NULL OR error_class = %(error_class)s::text)
           AND (%(task)s::text IS NULL
                OR subject = %(task)s::text AND content_type IN {TASK_TYPES})
           AND (%(state)s::text IS NULL OR state = %(state)s::text)
    """)
