"""Make messages claimable ahead of their time: scheduled ones, and deferred ones."""

from ..common import activate as common
from ..statement import Statement
from .base import PostgreSQL


class Activate(PostgreSQL, common.Activate):
    # The trigger mqlite_line_return puts the message behind earlier ones that were redriven
    # meanwhile.
    ACTIVATE = Statement("""
        UPDATE mqlite_messages
           SET state = 'active', visible_at = %(now)s
         WHERE id = ANY(%(ids)s::bigint[]) AND state || '' = 'deferred'
           AND (%(queue)s::text IS NULL OR queue = %(queue)s::text)
    """)
