"""Find and delete messages that an operator no longer wants."""

from ..base.postgresql import PostgreSQL
from ..base.statement import Statement
from ..common import deletion as common


class Deletion(PostgreSQL, common.Deletion):
    # Messages that are being handled are not among them, and neither are the results of completed
    # ones. Served by the partial index of each state. The addition keeps the planner from walking
    # the ids.
    WAITING_IDS = Statement("""
        SELECT id
          FROM (SELECT id FROM mqlite_messages
                 WHERE queue = %(queue)s AND state = 'active' AND id + 0 <= %(newest)s
                 UNION ALL
                SELECT id FROM mqlite_messages
                 WHERE queue = %(queue)s AND state = 'scheduled' AND id + 0 <= %(newest)s
                 UNION ALL
                SELECT id FROM mqlite_messages
                 WHERE queue = %(queue)s AND state = 'deferred' AND id + 0 <= %(newest)s
                 UNION ALL
                SELECT id FROM mqlite_messages
                 WHERE queue = %(queue)s AND state = 'dead_lettered' AND id + 0 <= %(newest)s)
               AS waiting
         WHERE id <> ALL(%(kept)s::bigint[])
         LIMIT %(limit)s
    """)

    # The trigger mqlite_line_leave makes the next message of a line its head.
    DELETE_WAITING = Statement("""
        DELETE FROM mqlite_messages
         WHERE id = ANY(%(ids)s::bigint[])
           AND state IN ('active', 'scheduled', 'deferred', 'dead_lettered')
    """)
