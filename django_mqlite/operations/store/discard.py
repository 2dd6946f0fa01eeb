"""End unfinished messages without running them: cancel and discard."""

from collections.abc import Collection, Sequence
from functools import partial
from typing import Protocol

from ...store import FeatureStore, for_connection
from ...store.base.postgresql import PostgreSQL
from ...store.base.rows import Released
from ...store.base.rules import OF_WORKER, UNFINISHED
from ...store.base.sqlite import SQLite
from ...store.base.statement import Statement
from ...store.base.subject import Subject
from ...store.leases import postgresql, sqlite
from ...store.leases.common import NO_LEASE


class Discard(Subject, Protocol):
    DISCARD: Statement

    # A message that waits for a retry or after a redrive is scheduled too, but has been delivered
    # before: it has a delivery count or `errors`, and cannot be cancelled.
    CANCEL: Statement = Statement("""
        DELETE FROM mqlite_messages
         WHERE id = %(id)s AND delivery_count = 0 AND errors IS NULL
           AND (state || '' = 'scheduled' OR %(if_ready)s AND state || '' = 'active')
           AND (CAST(%(queue)s AS text) IS NULL OR queue = CAST(%(queue)s AS text))
    """)

    def cancel(self, id: int, *, queue: str | None, if_ready: bool = False) -> bool:
        """Delete a scheduled message that was never delivered; return False for any other.

        `queue` restricts it to a message of this queue, and `if_ready` adds the active ones.
        """
        self.lock_messages([id], to_delete=True)
        return self.CANCEL.run(self.connection, id=id, queue=queue, if_ready=if_ready) > 0

    def discard(
        self, ids: Sequence[int], states: Collection[str], *, now: int
    ) -> list[tuple[Released, str]]:
        """Dead-letter those of the messages that are unfinished and in one of `states`.

        Returns each with its description. Workers get cancellation leases.
        """
        now = self.lock_messages(ids, now=now)
        discard = partial(
            self.DISCARD.all,
            self.connection,
            ids=self.array(ids),
            states=self.array(states),
            error_class="django_mqlite.exceptions.Discarded",
            reason="the message was discarded",
            now=now,
        )
        rows = discard(of_workers=False)
        # RETURNING lacks the old lease, so it is read first, but only if a message is left.
        store = for_connection(self.connection)
        if len(rows) < len(ids) and (cancellations := store.cancellations.of_leases(ids, now=now)):
            rows += discard(of_workers=True)
            discarded = {Released._make(row[:-1]).id for row in rows}
            for cancellation in cancellations:
                if cancellation.id in discarded:
                    store.cancellations.write(cancellation)
        return [(Released._make(columns), description) for *columns, description in rows]


class SQLiteDiscard(SQLite, Discard):
    # The lease of a locked message ends with the same statement, so its holder is fenced. The
    # trigger mqlite_line_finish makes the next message of the ordering group its head.
    DISCARD = Statement(f"""
        UPDATE mqlite_messages AS m NOT INDEXED
           SET state = 'dead_lettered', blocked = 0, finished_at = %(now)s,
               dead_letter_reason = 'Discarded',
               dead_letter_description =
                   CASE state WHEN 'locked' THEN 'during delivery ' || delivery_count
                              ELSE 'while it was ' || state END,
               errors = CASE state WHEN 'locked' THEN {sqlite.APPEND_FAILED_DELIVERY}
                                   ELSE errors END,
               {NO_LEASE}
         WHERE id IN (SELECT value FROM json_each(%(ids)s)) AND {UNFINISHED}
           AND state IN (SELECT value FROM json_each(%(states)s))
           AND (%(of_workers)s OR lock_token IS NULL OR NOT {OF_WORKER})
        RETURNING {sqlite.RELEASED_COLUMNS}, dead_letter_description
    """)


class PostgreSQLDiscard(PostgreSQL, Discard):
    # The lease of a locked message ends with the same statement, so its holder is fenced. The
    # trigger mqlite_line_finish makes the next message of the ordering group its head.
    DISCARD = Statement(f"""
        UPDATE mqlite_messages AS m
           SET state = 'dead_lettered', blocked = false, finished_at = %(now)s,
               dead_letter_reason = 'Discarded',
               dead_letter_description =
                   CASE state WHEN 'locked' THEN 'during delivery ' || delivery_count
                              ELSE 'while it was ' || state END,
               errors = CASE state WHEN 'locked' THEN {postgresql.APPEND_FAILED_DELIVERY}
                                   ELSE errors END,
               {NO_LEASE}
         WHERE id = ANY(%(ids)s::bigint[]) AND {UNFINISHED}
           AND state = ANY(%(states)s::text[])
           AND (%(of_workers)s OR lock_token IS NULL OR NOT {OF_WORKER})
        RETURNING {postgresql.RELEASED_COLUMNS}, dead_letter_description
    """)


discard_store = FeatureStore[Discard](SQLiteDiscard, PostgreSQLDiscard)
