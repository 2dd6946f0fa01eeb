"""Find duplicates by deduplication key, and unfinished messages by unique key."""

from ...types import NewMessage
from ..base.rules import UNFINISHED
from ..base.sqlite import M_COLUMNS, SQLite
from ..base.statement import Statement
from ..common import duplicates as common
from ..common.duplicates import checked_original, possible_keys


class Duplicates(SQLite, common.Duplicates):
    def original_of(self, message: NewMessage, *, now: int) -> int | None:
        row = self.KNOWN_KEY.one(
            self.connection, queue=message.queue, now=now, **possible_keys(message)
        )
        return checked_original(message, row)

    # Served by the unique index mqlite_messages_unique_key (queue, unique_key).
    HOLDERS = Statement(f"""
        SELECT {M_COLUMNS}
          FROM json_each(%(keys)s) AS requested
         CROSS JOIN mqlite_messages AS m ON m.queue = %(queue)s AND m.unique_key = requested.value
         WHERE {UNFINISHED}
    """)
