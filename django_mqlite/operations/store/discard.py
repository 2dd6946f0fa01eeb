"""End unfinished messages without running them: cancel and discard."""

from collections.abc import Collection, Sequence
from functools import partial
from typing import Protocol

from ...store import FeatureStore, for_connection
from ...store.base.postgresql import PostgreSQL
from ...store.base.rows import Released
from ...store.base.rules import OF_WORKER, TASK_TYPES, UNFINISHED, union_of_states
from ...store.base.sqlite import SQLite
from ...store.base.statement import Statement
from ...store.base.subject import Subject
from ...store.leases import postgresql, sqlite
from ...store.leases.common import NO_LEASE

# A state that is not selected is not read. The addition keeps the planner from walking the ids.
IDS_IN_STATE = union_of_states(
    """SELECT id FROM mqlite_messages
        WHERE queue = %(queue)s AND state = '{state}' AND id + 0 <= %(newest)s
          AND (CAST(%(state)s AS text) IS NULL OR CAST(%(state)s AS text) = '{state}')""",
    ("locked", "active", "scheduled", "deferred"),
)

# The error and the task are read from each row: the index of the subjects also has all results.
SELECTED_IDS = union_of_states(
    f"""SELECT id FROM mqlite_messages
         WHERE queue = %(queue)s AND state = '{{state}}'
           AND (CAST(%(error_class)s AS text) IS NULL OR error_class = %(error_class)s)
           AND (CAST(%(task)s AS text) IS NULL
                OR subject || '' = %(task)s AND content_type IN {TASK_TYPES})
           AND coalesce(%(state)s, '{{state}}') = '{{state}}'""",
    ("locked", "active", "scheduled", "deferred"),
)


class Discard(Subject, Protocol):
    DISCARD: Statement
    UNFINISHED_IDS_OF_CLASS: Statement = Statement(SELECTED_IDS)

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
        self,
        ids: Sequence[int],
        states: Collection[str],
        *,
        now: int,
        last_error: str | None = None,
        queue: str | None = None,
    ) -> list[tuple[Released, str]]:
        """Dead-letter those of the messages that are unfinished and in one of `states`.

        `last_error` restricts them to those whose last error is of this class, and `queue` to those
        of this queue. Returns each with its description. Workers get cancellation leases.
        """
        now = self.lock_messages(ids, now=now)
        discard = partial(
            self.DISCARD.all,
            self.connection,
            ids=self.array(ids),
            states=self.array(states),
            queue=queue,
            last_error=last_error,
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

    UNFINISHED_IDS: Statement = Statement(f"{IDS_IN_STATE} LIMIT %(limit)s")

    def unfinished_ids(
        self, queue: str, state: str | None, *, newest: int, limit: int
    ) -> list[int]:
        """Return at most `limit` ids, up to `newest`, of the queue's unfinished messages.

        `state` None means any unfinished state.
        """
        rows = self.UNFINISHED_IDS.all(
            self.connection, queue=queue, state=state, newest=newest, limit=limit
        )
        return [id for (id,) in rows]

    def unfinished_ids_of_class(
        self, queue: str, state: str | None, *, error_class: str | None, task: str | None
    ) -> list[int]:
        """Return the ids of the queue's unfinished messages with this last error and this task.

        They are sorted, so that a limit leaves out the messages that arrived after a confirmation.
        """
        rows = self.UNFINISHED_IDS_OF_CLASS.all(
            self.connection, queue=queue, state=state, error_class=error_class, task=task
        )
        return sorted(id for (id,) in rows)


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
           AND (%(queue)s IS NULL OR queue = %(queue)s)
           AND (%(last_error)s IS NULL OR m.error_class = %(last_error)s)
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
           AND (%(queue)s::text IS NULL OR queue = %(queue)s::text)
           AND (%(last_error)s::text IS NULL OR m.error_class = %(last_error)s::text)
           AND (%(of_workers)s OR lock_token IS NULL OR NOT {OF_WORKER})
        RETURNING {postgresql.RELEASED_COLUMNS}, dead_letter_description
    """)


discard_store = FeatureStore[Discard](SQLiteDiscard, PostgreSQLDiscard)
