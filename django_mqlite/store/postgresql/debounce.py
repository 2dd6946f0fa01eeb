"""Debounced messages, which are replaced by each repeat until they are due."""

from ...types import NewMessage
from ..common import debounce as common
from ..statement import Statement
from .base import MESSAGE_COLUMNS, PostgreSQL
from .locks import GATE, LINES

REPLACE = common.REPLACE.format(
    properties="%(properties)s::json", least="least", columns=MESSAGE_COLUMNS
)


class Debounce(PostgreSQL, common.Debounce):
    REPLACE = Statement(REPLACE)

    LOCK_LINE = Statement(f"""
        SELECT CASE WHEN line IS NOT NULL THEN mqlite_lock({LINES}, name, line) END
          FROM (SELECT name,
                       CASE ordering_mode WHEN 'strict_fifo' THEN '' ELSE %(group_id)s END AS line
                  FROM mqlite_queues
                 WHERE name = %(queue)s AND {GATE}
                   FOR KEY SHARE) AS q
    """)

    def lock_line(self, message: NewMessage) -> None:
        """Take the locks that storing the message needs, which come before any message's row."""
        self.LOCK_LINE.all(self.connection, queue=message.queue, group_id=message.group_id)
