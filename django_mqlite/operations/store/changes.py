"""Activate, cancel, discard, reschedule and delete the messages that an operator has selected."""

from collections.abc import Collection, Sequence
from functools import partial
from typing import Protocol

from ...store import FeatureStore, for_connection
from ...store.base.postgresql import PostgreSQL
from ...store.base.postgresql_locks import GROUPS, lock_names
from ...store.base.rows import OrderingGroup, Released
from ...store.base.rules import NEW_TURN, OF_WORKER, UNFINISHED, moved_expiry
from ...store.base.sqlite import SQLite
from ...store.base.statement import Statement, Template
from ...store.base.subject import Subject
from ...store.leases import postgresql, sqlite
from ...store.leases.common import NO_LEASE

IS_WAITING = "id $in_ids AND state || '' IN ('active', 'scheduled', 'deferred')"

VISIBLE_AT = "CAST(%(visible_at)s AS bigint)"


class Changes(Subject, Protocol):
    DISCARD: Statement

    # The trigger mqlite_line_return puts the message behind earlier ones that were redriven
    # meanwhile.
    ACTIVATE: Statement = Template("""
        UPDATE mqlite_messages SET state = 'active', visible_at = %(now)s
         WHERE id $in_ids AND state || '' = 'deferred'
    """)

    def activate(self, ids: Sequence[int], *, now: int) -> int:
        """Make those of the messages active that are deferred; return their number."""
        now = self.lock_messages(ids, now=now)
        return self.ACTIVATE.run(self.connection, ids=self.array(ids), now=now)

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

    # The trigger mqlite_line_leave makes the next message of an ordering group its head.
    DELETE: Statement = Template(
        "DELETE FROM mqlite_messages WHERE id $in_ids AND state || '' <> 'locked'"
    )

    def delete(self, ids: Sequence[int]) -> int:
        """Delete those of the locked rows whose message is not running; return their number."""
        return self.DELETE.run(self.connection, ids=self.array(ids))

    # A debounced message that becomes due frees its key. Otherwise its new time is also its
    # `debounce_until`, so that repeats cannot move it.
    # Setting `state` marks the limit key dirty.
    RESCHEDULE: Statement = Template(f"""
        UPDATE mqlite_messages
           SET state = CASE WHEN {VISIBLE_AT} > %(now)s THEN 'scheduled'
                            WHEN {VISIBLE_AT} <= %(now)s THEN 'active' ELSE state END,
               visible_at = coalesce({VISIBLE_AT}, visible_at),
               expires_at = {moved_expiry(VISIBLE_AT)},
               debounce_until = CASE WHEN debounce_until > 0 AND {VISIBLE_AT} > %(now)s
                                     THEN {VISIBLE_AT} ELSE debounce_until END,
               unique_key = CASE WHEN debounce_until > 0 AND {VISIBLE_AT} <= %(now)s THEN NULL
                                 ELSE unique_key END,
               priority = coalesce(CAST(%(priority)s AS bigint), priority),
               turn = (SELECT {NEW_TURN} FROM mqlite_queues WHERE name = queue)
         WHERE {IS_WAITING}
    """)

    def reschedule(
        self, ids: Sequence[int], *, visible_at: int | None, priority: int | None, now: int
    ) -> int:
        """Change those of the locked rows whose message waits; return their number."""
        return self.RESCHEDULE.run(
            self.connection, ids=self.array(ids), visible_at=visible_at, priority=priority, now=now
        )

    SET_PROPERTIES: Statement = Template(
        f"UPDATE mqlite_messages SET properties = %(properties)s$as_json WHERE {IS_WAITING}"
    )

    def set_properties(self, ids: Sequence[int], properties: str) -> None:
        self.SET_PROPERTIES.run(self.connection, ids=self.array(ids), properties=properties)

    # Served by mqlite_messages_head and mqlite_messages_waiting.
    MEMBERS: Statement = Template(f"""
        SELECT id FROM mqlite_messages
         WHERE queue = %(queue)s AND line = %(line)s AND $unblocked AND {UNFINISHED}
         UNION ALL
        SELECT id FROM mqlite_messages WHERE queue = %(queue)s AND line = %(line)s AND $blocked
    """)

    def members(self, group: OrderingGroup) -> set[int]:
        """Return the ids of the unfinished messages of the group."""
        return {id for (id,) in self.MEMBERS.all(self.connection, **group._asdict())}

    def lock_groups(self, groups: Collection[OrderingGroup]) -> None:
        """Do nothing: only PostgreSQL has locks of ordering groups."""
        return

    LEAVE_KEYS: Statement = Template(
        f"UPDATE mqlite_messages SET state = state WHERE {IS_WAITING} AND turn IS NOT NULL"
    )

    # Without its mark, a debounced message could be retried after the one that has followed it.
    MOVE_MARKS: Statement = Template("""
        UPDATE mqlite_dedup SET queue = %(queue)s
         WHERE (queue, key) IN (SELECT queue, 'superseded:' || id FROM mqlite_messages
                                 WHERE id $in_ids AND debounce_until > 0)
    """)

    MOVE: Statement = Template(f"""
        UPDATE mqlite_messages
           SET queue = %(queue)s, line = CAST(%(line)s AS text), turn = NULL,
               blocked = CAST(%(line)s AS text) IS NOT NULL
         WHERE {IS_WAITING}
    """)

    # As in the trigger mqlite_line_return, a head that has not started lets earlier messages pass.
    BLOCK_HEAD: Statement = Template(f"""
        UPDATE mqlite_messages SET blocked = true
         WHERE queue = %(queue)s AND line = %(line)s AND $unblocked AND {UNFINISHED}
           AND state || '' IN ('active', 'scheduled') AND id + 0 > %(first)s
    """)

    def move(self, ids: Sequence[int], queue: str, line: str | None) -> None:
        """Move waiting messages, whose groups move whole, into one ordering group or none.

        Then give the group a head, and call reschedule() to give the messages their turns.
        """
        values = {"ids": self.array(ids), "queue": queue, "line": line, "first": min(ids)}
        self.LEAVE_KEYS.run(self.connection, **values)  # marks their keys dirty in the old queue
        self.MOVE_MARKS.run(self.connection, **values)
        self.MOVE.run(self.connection, **values)
        if line is not None:
            self.BLOCK_HEAD.run(self.connection, **values)


class SQLiteChanges(SQLite, Changes):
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


class PostgreSQLChanges(PostgreSQL, Changes):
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

    def lock_groups(self, groups: Collection[OrderingGroup]) -> None:
        lock_names(self.connection, GROUPS, groups)


changes_store = FeatureStore[Changes](SQLiteChanges, PostgreSQLChanges)
