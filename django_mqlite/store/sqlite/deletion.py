"""Find and delete messages that an operator no longer wants."""

from ..base.sqlite import SQLite
from ..base.statement import Statement
from ..common import deletion as common


class Deletion(SQLite, common.Deletion):
    # Messages that are being handled are not among them, and neither are the results of completed
    # ones. Served by the partial index of each state. The plus sign keeps the planner from walking
    # the ids.
    WAITING_IDS = Statement("""
        SELECT id
          FROM (SELECT id FROM mqlite_messages
                 WHERE queue = %(queue)s AND state = 'active' AND +id <= %(newest)s
                 UNION ALL
                SELECT id FROM mqlite_messages
                 WHERE queue = %(queue)s AND state = 'scheduled' AND +id <= %(newest)s
                 UNION ALL
                SELECT id FROM mqlite_messages
                 WHERE queue = %(queue)s AND state = 'deferred' AND +id <= %(newest)s
                 UNION ALL
                SELECT id FROM mqlite_messages
                 WHERE queue = %(queue)s AND state = 'dead_lettered' AND +id <= %(newest)s)
         WHERE id NOT IN (SELECT value FROM json_each(%(kept)s))
         LIMIT %(limit)s
    """)

    # The trigger mqlite_line_leave makes the next message of a line its head.
    DELETE_WAITING = Statement("""
        DELETE FROM mqlite_messages NOT INDEXED
         WHERE id IN (SELECT value FROM json_each(%(ids)s))
           AND state IN ('active', 'scheduled', 'deferred', 'dead_lettered')
    """)
