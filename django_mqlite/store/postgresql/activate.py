"""Make messages claimable ahead of their time: scheduled ones, and deferred ones."""

from ..base.postgresql import PostgreSQL
from ..base.statement import Statement
from ..common import activate as common


class Activate(PostgreSQL, common.Activate):
    # The trigger mqlite_line_return puts the message behind earlier ones that were redriven
    # meanwhile.
    ACTIVATE = Statement("""
        UPDATE mqlite_messages
           SET state = 'active', visible_at = %(now)s
         WHERE id = ANY(%(ids)s::bigint[]) AND state || '' = 'deferred'
           AND (%(queue)s::text IS NULL OR queue = %(queue)s::text)
    """)
