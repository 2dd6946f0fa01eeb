"""The rows of mqlite_dedup with which a retry recognizes the mails of earlier attempts.

Each mail that a call has stored has one *record*, whose key names the attempt that sent it last. A
later attempt replaces that record with its own instead of storing the mail. No attempt replaces its
own records, so two identical mails need two of them, and a rollback restores the count.

A call is named by the id of its first message. If a dead letter with records is retried under a new
id, two *links* lead from the copy to the call and back.

No mail of a list can be attributed to one call. Its records belong to that one attempt of the list,
and each member gets a *share*: a row that lets the member's later attempts replace those records.
"""

from collections.abc import Collection, Mapping, Sequence
from typing import NamedTuple, Protocol

from ..message import CELERY_RETRY
from ..message.mail import MAIL_QUEUE
from .base.postgresql import PostgreSQL
from .base.postgresql_locks import QUEUE_LOCK
from .base.sqlite import SQLite
from .base.statement import Statement
from .base.subject import Subject

FIRST_CHECK_MS, LATER_CHECK_MS = 3_600_000, 7 * 24 * 3_600_000
"""The time until the sweep checks whether a row is still needed, and until it checks again."""

# Celery's retry() sends a new message, which is found by the task id in `data_sha256`.
IS_NEEDED = f"""(substr(d.key, 1, 4) = 'mail' AND (
        (SELECT state FROM mqlite_messages
          WHERE id = coalesce((SELECT message FROM mqlite_dedup
                                WHERE queue = d.queue AND key = 'mail-call:' || d.message),
                              d.message)) <> 'completed'
        OR d.data_sha256 <> '' AND (
            SELECT count(*) FROM mqlite_messages
             WHERE correlation_id = d.data_sha256 AND +id > d.message
               AND reply_to = '{CELERY_RETRY}' AND state || '' <> 'completed') > 0)) IS TRUE"""
"""The condition that the row `d` of mqlite_dedup belongs to a call that can still be retried."""

# The range ends at ';', which follows ':'. A key ends with 12 digits of its position, a colon and
# 12 random digits.
EARLIER_RECORD = """SELECT key FROM mqlite_dedup
         WHERE queue = %(queue)s AND key > value || %(after)s AND key < value || ';'
           AND substr(key, length(key) - 24, 12) >= %(resumed_at)s
         ORDER BY key
         LIMIT 1"""

RECORD_OF_CALL = """SELECT data_sha256 FROM mqlite_dedup
         WHERE queue = %(queue)s AND key > 'mail:' || call || ':' AND key < 'mail:' || call || ';'
         ORDER BY key
         LIMIT 1"""

CALL_OF_LETTER = """coalesce((SELECT message FROM mqlite_dedup
                   WHERE queue = %(queue)s AND key = 'mail-copy:' || value), value)"""


class ListName(NamedTuple):
    """One attempt of a list. Its records are stored under `call`, the id of its first member."""

    claimed_at: int
    call: int
    attempt: int


def _rank(attempt: int) -> str:
    """Return a text that sorts later attempts first: their records have the lowest positions."""
    return f"{16**20 - 1 - attempt:020x}"


class MailRecords(Subject, Protocol):
    """All rows belong to the default mail queue. Without that queue, nothing is recorded."""

    ADD: Statement
    FIND_EARLIER: Statement
    CALLS_WITH_RECORDS: Statement
    ADD_SHARES: Statement
    SHARES: Statement

    CALL_OF_COPY: Statement = Statement("""
        SELECT message FROM mqlite_dedup WHERE queue = %(queue)s AND key = %(key)s
    """)

    def call_of(self, id: int) -> int:
        """Return the call of which the message is a copy, or else its own id."""
        key = f"mail-copy:{id}"
        return self.CALL_OF_COPY.integer(self.connection, queue=MAIL_QUEUE, key=key) or id

    def add(
        self,
        call: int,
        mails: Collection[tuple[str, str]],
        *,
        attempt: int,
        position: int,
        task_id: str,
        now: int,
    ) -> None:
        """Store a record for each mail, which is given as its digest and 12 random digits."""
        keys = (
            f"mail:{call}:{digest}:{_rank(attempt)}:{position:012x}:{token}"
            for digest, token in mails
        )
        self.ADD.submit(
            self.connection,
            queue=MAIL_QUEUE,
            keys=self.array(keys),
            task_id=task_id,
            call=call,
            expires_at=now + FIRST_CHECK_MS,
        )

    # With a list of keys, outdated statistics would make it read all rows of the queue.
    DELETE: Statement = Statement(
        "DELETE FROM mqlite_dedup WHERE queue = %(queue)s AND key = %(key)s"
    )

    def take(
        self, call: int, digests: Collection[str], *, attempt: int, resumed_at: int
    ) -> list[str]:
        """Delete one record of an earlier attempt for each digest; return those that had one.

        Records with a position below `resumed_at` are ignored.
        """
        rows = self.FIND_EARLIER.all(
            self.connection,
            queue=MAIL_QUEUE,
            prefixes=self.array(f"mail:{call}:{digest}" for digest in sorted(digests)),
            after=f":{_rank(attempt)};",
            resumed_at=f"{resumed_at:012x}",
        )
        keys = [key for (key,) in rows if key is not None]
        for key in keys:
            self.DELETE.submit(self.connection, queue=MAIL_QUEUE, key=key)
        return [key.split(":")[2] for key in keys]

    def share(self, ids: Sequence[int], name: ListName, *, now: int) -> None:
        """Give each member a share in the records of its list, unless this has been done."""
        suffix = f":{name.claimed_at}:{name.call}:{name.attempt}"
        key = f"mail-list:{ids[0]}{suffix}"
        if self.CALL_OF_COPY.one(self.connection, queue=MAIL_QUEUE, key=key) is None:
            self.ADD_SHARES.run(
                self.connection,
                queue=MAIL_QUEUE,
                ids=self.array(ids),
                suffix=suffix,
                expires_at=now + FIRST_CHECK_MS,
            )

    def shared_lists(self, ids: Sequence[int]) -> set[ListName]:
        """Return the lists in whose records one of the messages has a share."""
        rows = self.SHARES.all(self.connection, queue=MAIL_QUEUE, ids=self.array(ids))
        return {ListName(*map(int, key.split(":")[2:])) for (key,) in rows}

    END_SHARE: Statement = Statement("""
        DELETE FROM mqlite_dedup
         WHERE queue = %(queue)s AND key > %(prefix)s || ':' AND key < %(prefix)s || ';'
    """)

    def end_share(self, id: int, claimed_at: int) -> None:
        """Delete a share, because the mails of its list count as those of the other members."""
        prefix = f"mail-list:{id}:{claimed_at}"
        self.END_SHARE.submit(self.connection, queue=MAIL_QUEUE, prefix=prefix)

    LINK: Statement = Statement("""
        INSERT INTO mqlite_dedup (queue, key, data_sha256, message, expires_at)
        VALUES (%(queue)s, %(copy_key)s, %(task_id)s, %(call)s, %(expires_at)s),
               (%(queue)s, %(call_key)s, %(task_id)s, %(copy)s, %(expires_at)s)
        ON CONFLICT (queue, key) DO UPDATE
           SET message = excluded.message, expires_at = excluded.expires_at
    """)

    def link_copies(self, copies: Mapping[int, int], *, now: int) -> None:
        """Pass the records of dead letters on to their copies, given the new ids by the old."""
        rows = self.CALLS_WITH_RECORDS.all(
            self.connection, queue=MAIL_QUEUE, ids=self.array(copies)
        )
        for letter, call, task_id in rows:
            if task_id is not None:
                self.LINK.submit(
                    self.connection,
                    queue=MAIL_QUEUE,
                    copy_key=f"mail-copy:{copies[letter]}",
                    call_key=f"mail-call:{call}",
                    task_id=task_id,
                    call=call,
                    copy=copies[letter],
                    expires_at=now + FIRST_CHECK_MS,
                )


class SQLiteMailRecords(SQLite, MailRecords):
    ADD = Statement("""
        INSERT INTO mqlite_dedup (queue, key, data_sha256, message, expires_at)
        SELECT name, value, %(task_id)s, %(call)s, %(expires_at)s
          FROM mqlite_queues CROSS JOIN json_each(%(keys)s)
         WHERE name = %(queue)s
    """)

    FIND_EARLIER = Statement(f"SELECT ({EARLIER_RECORD}) FROM json_each(%(prefixes)s)")

    ADD_SHARES = Statement("""
        INSERT INTO mqlite_dedup (queue, key, data_sha256, message, expires_at)
        SELECT name, 'mail-list:' || value || %(suffix)s, '', value, %(expires_at)s
          FROM mqlite_queues CROSS JOIN json_each(%(ids)s)
         WHERE name = %(queue)s
        ON CONFLICT DO NOTHING
    """)

    SHARES = Statement("""
        SELECT d.key FROM json_each(%(ids)s) AS member CROSS JOIN mqlite_dedup AS d
         WHERE d.queue = %(queue)s AND d.key > 'mail-list:' || member.value || ':'
           AND d.key < 'mail-list:' || member.value || ';'
    """)

    CALLS_WITH_RECORDS = Statement(f"""
        SELECT value, call, ({RECORD_OF_CALL})
          FROM (SELECT value, {CALL_OF_LETTER} AS call FROM json_each(%(ids)s))
    """)


class PostgreSQLMailRecords(PostgreSQL, MailRecords):
    # This locks the queue, so it has to precede take().
    ADD = Statement(f"""
        INSERT INTO mqlite_dedup (queue, key, data_sha256, message, expires_at)
        SELECT name, unnest(%(keys)s::text[]), %(task_id)s, %(call)s, %(expires_at)s
          FROM (SELECT name FROM mqlite_queues
                 WHERE name = %(queue)s AND {QUEUE_LOCK}
                   FOR KEY SHARE) AS locked
    """)

    ADD_SHARES = Statement(f"""
        INSERT INTO mqlite_dedup (queue, key, data_sha256, message, expires_at)
        SELECT name, 'mail-list:' || id || %(suffix)s::text, '', id, %(expires_at)s
          FROM (SELECT name FROM mqlite_queues
                 WHERE name = %(queue)s AND {QUEUE_LOCK}
                   FOR KEY SHARE) AS locked, unnest(%(ids)s::bigint[]) AS id
        ON CONFLICT DO NOTHING
    """)

    SHARES = Statement("""
        SELECT d.key FROM unnest(%(ids)s::bigint[]) AS id
         CROSS JOIN LATERAL (SELECT key FROM mqlite_dedup
                              WHERE queue = %(queue)s AND key > 'mail-list:' || id || ':'
                                AND key < 'mail-list:' || id || ';'
                              ORDER BY key LIMIT 20) AS d
    """)

    # It waits for a record that another transaction has taken, and then tries the next one. With
    # SKIP LOCKED, a mail would be sent again while the sweep checks its record.
    FIND_EARLIER = Statement(f"""
        SELECT ({EARLIER_RECORD} FOR UPDATE) FROM unnest(%(prefixes)s::text[]) AS value
    """)

    CALLS_WITH_RECORDS = Statement(f"""
        SELECT value, call, ({RECORD_OF_CALL})
          FROM (SELECT value, {CALL_OF_LETTER} AS call
                  FROM unnest(%(ids)s::bigint[]) AS value OFFSET 0) AS letters
    """)
