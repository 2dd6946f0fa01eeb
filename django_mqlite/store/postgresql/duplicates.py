"""Find duplicates by deduplication key, and unfinished messages by unique key."""

from collections.abc import Sequence

from ...types import NewMessage
from ..base.postgresql import M_COLUMNS, PostgreSQL
from ..base.postgresql_locks import GATE, UNIQUE_KEYS, lock_names
from ..base.rows import MessageRow
from ..base.rules import UNFINISHED
from ..base.statement import Statement
from ..common import duplicates as common
from ..common.duplicates import checked_original, data_sha256, possible_keys


class Duplicates(PostgreSQL, common.Duplicates):
    # Reserves the key before the message is stored: another sender of the same key waits here until
    # this transaction ends. The reservation has expired from the start, so that nothing remains of
    # it if no message is stored; remember_key() starts the window. Returns no row if the key is in
    # use. Keys of format 1 get here when an upgraded file is moved to PostgreSQL.
    RESERVE_KEY = Statement(f"""
        INSERT INTO mqlite_dedup AS known (queue, key, data_sha256, message, expires_at)
        SELECT name, %(key)s, %(data_sha256)s, 0, %(now)s
          FROM mqlite_queues
         WHERE name = %(queue)s AND dedup_window_ms > 0 AND {GATE}
           AND NOT EXISTS (SELECT 1 FROM mqlite_dedup
                            WHERE queue = %(queue)s AND key = %(format_1_key)s
                              AND expires_at + 0 > %(now)s)
        ON CONFLICT (queue, key) DO UPDATE
           SET data_sha256 = excluded.data_sha256, message = 0, expires_at = excluded.expires_at
         WHERE known.expires_at <= %(now)s
        RETURNING 1
    """)

    def original_of(self, message: NewMessage, *, now: int) -> int | None:
        """Return the id of the message that this one repeats, or None if it is new.

        A new message's key is reserved until the end of the transaction. The original may have been
        deleted, because the window outlives the message. Raises DuplicateConflict if the key was
        used with different data.
        """
        keys = possible_keys(message)
        is_new = self.RESERVE_KEY.one(
            self.connection, queue=message.queue, data_sha256=data_sha256(message), now=now, **keys
        )
        if is_new:
            return None
        return checked_original(
            message, self.KNOWN_KEY.one(self.connection, queue=message.queue, now=now, **keys)
        )

    # Served by the unique index mqlite_messages_unique_key (queue, unique_key).
    HOLDERS = Statement(f"""
        SELECT {M_COLUMNS}
          FROM mqlite_messages AS m
         WHERE m.queue = %(queue)s AND m.unique_key = ANY (%(keys)s::text[])
           AND {UNFINISHED}
    """)

    def holders(self, queue: str, keys: Sequence[str]) -> list[MessageRow]:
        """Lock the keys until the end of the transaction, so that no other one uses them."""
        lock_names(self.connection, UNIQUE_KEYS, [(queue, key) for key in keys])
        return super().holders(queue, keys)
