"""Make messages claimable ahead of their time: scheduled ones, and deferred ones."""

from ..base.sqlite import SQLite
from ..base.statement import Statement
from ..common import activate as common


class Activate(SQLite, common.Activate):
    # The trigger mqlite_line_return puts the message behind earlier ones that were redriven
    # meanwhile.
    ACTIVATE = Statement("""
        UPDATE mqlite_messages NOT INDEXED
           SET state = 'active', visible_at = %(now)s
         WHERE id IN (SELECT value FROM json_each(%(ids)s)) AND state = 'deferred'
           AND (%(queue)s IS NULL OR queue = %(queue)s)
    """)
