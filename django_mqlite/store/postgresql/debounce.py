"""Debounced messages, which are replaced by each repeat until they are due."""

from ...types import NewMessage
from ..base.postgresql import MESSAGE_COLUMNS, PostgreSQL
from ..base.postgresql_locks import GATE, LINES
from ..base.statement import Statement
from ..common import debounce as common

DIALECT = {"properties": "%(properties)s::json", "least": "least", "columns": MESSAGE_COLUMNS}
REPLACE = common.REPLACE.format(**DIALECT)
REPLACE_BLOCKED = common.REPLACE_BLOCKED.format(**DIALECT)


class Debounce(PostgreSQL, common.Debounce):
    REPLACE = Statement(REPLACE)
    REPLACE_BLOCKED = Statement(REPLACE_BLOCKED)

    LOCK_LINE = Statement(f"""
        SELECT mqlite_lock({LINES}, name, line)
          FROM (SELECT name,
                       CASE ordering_mode WHEN 'strict_fifo' THEN '' ELSE %(line)s END AS line
                  FROM mqlite_queues
                 WHERE name = %(queue)s AND {GATE}
                   FOR KEY SHARE) AS q
    """)

    def lock_line(self, message: NewMessage) -> None:
        """Take the locks that storing the message needs, which come before any message's row."""
        line = message.group_id or common.series_of(message)
        self.LOCK_LINE.all(self.connection, queue=message.queue, line=line)
