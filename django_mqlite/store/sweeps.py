"""Activate due messages, end messages whose TTL has expired, and find the next sweep's time."""

from abc import abstractmethod
from collections.abc import Sequence
from typing import Protocol

from ..utils.validation import MAX_INTEGER
from .base.meta import MetaRows
from .base.postgresql import IN_ANY_QUEUE, PostgreSQL
from .base.postgresql_locks import GROUP_IS_FREE
from .base.rows import NextEvents, Released
from .base.rules import BATCH_ROWS, FREE_DEBOUNCED_KEY, moved_expiry
from .base.sqlite import SQLite
from .base.statement import Connection, Statement, Template
from .cancellation_leases import CANCELLATION
from .leases import postgresql, sqlite
from .leases.common import released_rows
from .retention import Retention

FIRST_DUE_KEY = """(SELECT key FROM mqlite_meta
                     WHERE key > 'runtime-due:' AND key < 'runtime-due;' ORDER BY key LIMIT 1)"""
"""The key of the run-time schedule that is due first. It shares the query for the next sweep."""

FAILED = """SET state = 'dead_lettered', finished_at = %(now)s, dead_letter_reason = %(reason)s,
               dead_letter_description = %(description)s"""

type Probes = tuple[str, ...]
"""The `sweep_probe` of each optional app."""


def due_key(at: int, name: str) -> str:
    return f"runtime-due:{at:015d}:{name}"


def time_of(key: str, *, now: int) -> int | None:
    """Return the time of a due key. A damaged key is due once it sorts before the present."""
    return now if key < due_key(now + 1, "") else written_time(key)


def written_time(key: str) -> int | None:
    digits = key.split(":")[1]
    return int(digits) if len(digits) == 15 and digits.isdecimal() else None


class Sweeps(MetaRows, Protocol):
    retention: Retention

    ACTIVATE_DUE: Statement
    TTL_EXPIRED: Statement
    DEAD_LETTER_TTL_EXPIRED: Statement
    DELETE_TTL_EXPIRED: Statement
    FAIL_WAITING: Statement
    NEXT_EVENT: Statement

    def __init__(self, connection: Connection, retention: Retention) -> None:
        self.connection, self.retention = connection, retention

    def find_ttl_expired(
        self, *, now: int, limit: int, since: int = 0
    ) -> tuple[list[int], list[int]]:
        """Return the messages whose TTL has expired: the ids to dead-letter, and to delete."""
        rows = self.TTL_EXPIRED.all(self.connection, now=now, limit=limit, since=since)
        dead_letters = [id for id, dead_letter_on_expire in rows if dead_letter_on_expire]
        deletions = [id for id, dead_letter_on_expire in rows if not dead_letter_on_expire]
        return dead_letters, deletions

    def dead_letter_ttl_expired(self, ids: Sequence[int], *, now: int) -> list[Released]:
        """Dead-letter the messages, except those that were changed since they were selected."""
        now = self.lock_messages(ids, now=now)
        rows = self.DEAD_LETTER_TTL_EXPIRED.all(self.connection, ids=self.array(ids), now=now)
        return released_rows(rows)

    def delete_ttl_expired(self, ids: Sequence[int], *, now: int) -> int:
        """Delete the messages, except those that were changed since they were selected."""
        now = self.lock_messages(ids, now=now, to_delete=True)
        return self.DELETE_TTL_EXPIRED.run(self.connection, ids=self.array(ids), now=now)

    def fail_waiting(self, id: int, reason: str, description: str, *, now: int) -> Released | None:
        """Dead-letter a candidate of a claim; return None if its ordering group is in use."""
        values = {"id": id, "reason": reason, "description": description, "now": now}
        row = self.FAIL_WAITING.one(self.connection, **values)
        return None if row is None else Released._make(row)

    @abstractmethod
    def has_leftovers(self, *, due_at: int) -> bool:
        """Return whether a size-limited sweep has work left that was due at `due_at`."""

    def activate_due(self, *, now: int, limit: int, since: int = 0) -> int:
        """Make at most `limit` due scheduled messages active; return their number."""
        return self.ACTIVATE_DUE.run(self.connection, now=now, limit=limit, since=since)

    def next_events(
        self, *, now: int, since: int = 0, until: int = MAX_INTEGER, probes: Probes | None = None
    ) -> NextEvents:
        """Return when a sweep has work next, and when a schedule created at run time is due.

        PostgreSQL, whose indexes may be full of dead rows, reads only the times from `since` to
        `until`. With `probes`, it fills all fields of the result. SQLite ignores these arguments.
        """
        search = self.NEXT_EVENT if probes is None else self.search_with(probes)
        ((sweep_at, key, *others),) = search.all(self.connection, now=now, since=since, until=until)
        return NextEvents(sweep_at, None if key is None else time_of(key, now=now), *others)

    def search_with(self, probes: Probes) -> Statement:
        return self.NEXT_EVENT

    RUN_NOW: Statement = Template(f"""
        UPDATE mqlite_messages
           SET state = 'active', visible_at = %(now)s, expires_at = {moved_expiry("%(now)s")},
               {FREE_DEBOUNCED_KEY}
         WHERE id = %(id)s AND state = 'scheduled'
    """)

    def run_now(self, id: int, *, now: int) -> bool:
        """Make a scheduled message due; return False if the message is not scheduled."""
        return self.RUN_NOW.run(self.connection, id=id, now=now) > 0

    def dropped_ticks(self) -> str | None:
        """Return the schedules whose ticks have expired recently, as JSON."""
        return self._read("dropped-ticks")

    def write_dropped_ticks(self, schedules: str, *, now: int) -> None:
        self._write("dropped-ticks", schedules, now=now)


class SQLiteSweeps(SQLite, Sweeps):
    # Served by mqlite_messages_scheduled (queue, visible_at) WHERE state = 'scheduled', one seek
    # per queue. SQLite copies the body of each row that it updates.
    ACTIVATE_DUE = Statement(f"""
        UPDATE mqlite_messages NOT INDEXED
           SET state = 'active', {FREE_DEBOUNCED_KEY}
         WHERE id IN (WITH due AS NOT MATERIALIZED (
                          SELECT m.id, length(m.body) AS size
                            FROM mqlite_queues AS q
                           CROSS JOIN mqlite_messages AS m ON m.queue = q.name
                           WHERE m.state = 'scheduled' AND m.visible_at <= %(now)s)
                      SELECT id FROM due LIMIT {BATCH_ROWS})
           AND state = 'scheduled' AND visible_at <= %(now)s
    """)

    # Served by mqlite_messages_expiring (expires_at). Locked messages are skipped until their
    # lease ends.
    TTL_EXPIRED = Statement(f"""
        WITH due AS NOT MATERIALIZED (
            SELECT m.id, length(m.body) AS size, q.dead_letter_on_expire
              FROM mqlite_messages AS m
              JOIN mqlite_queues AS q ON q.name = m.queue
             WHERE m.expires_at > 0 AND m.expires_at <= %(now)s
               AND m.state IN ('active', 'deferred', 'scheduled'))
        SELECT id, dead_letter_on_expire FROM due LIMIT {BATCH_ROWS}
    """)

    DEAD_LETTER_TTL_EXPIRED = Statement(f"""
        UPDATE mqlite_messages NOT INDEXED
           SET state = 'dead_lettered', blocked = 0, finished_at = %(now)s,
               dead_letter_reason = 'TTLExpired',
               dead_letter_description = 'its time to live ended before it was handled'
         WHERE id IN (SELECT value FROM json_each(%(ids)s))
           AND expires_at > 0 AND expires_at <= %(now)s
           AND state IN ('active', 'deferred', 'scheduled')
        RETURNING {sqlite.RELEASED_COLUMNS}
    """)

    FAIL_WAITING = Statement(f"""
        UPDATE mqlite_messages {FAILED} WHERE id = %(id)s AND state IN ('active', 'deferred')
        RETURNING {sqlite.RELEASED_COLUMNS}
    """)

    DELETE_TTL_EXPIRED = Statement("""
        DELETE FROM mqlite_messages NOT INDEXED
         WHERE id IN (SELECT value FROM json_each(%(ids)s))
           AND expires_at > 0 AND expires_at <= %(now)s
           AND state IN ('active', 'deferred', 'scheduled')
    """)

    # Returns the time of the next end of a lease, a delay, a pause or a TTL; NULL for none. Two
    # seeks per queue and one for the TTLs. A read, so an idle reaper takes no write lock. Messages
    # whose queue is missing are ignored, because no sweep can change them.
    # The second column spares an idle reaper a statement for the schedules created at run time.
    NEXT_EVENT = Statement(f"""
        SELECT min(at), {FIRST_DUE_KEY} FROM (
            SELECT (SELECT min(locked_until) FROM mqlite_messages
                     WHERE queue = name AND state = 'locked') AS at FROM mqlite_queues
            UNION ALL
            SELECT (SELECT min(visible_at) FROM mqlite_messages
                     WHERE queue = name AND state = 'scheduled') FROM mqlite_queues
            UNION ALL
            SELECT (SELECT min(updated_at) FROM mqlite_meta WHERE {CANCELLATION})
            UNION ALL
            SELECT next_resume_at FROM mqlite_queues WHERE next_resume_at > 0
            UNION ALL
            SELECT (SELECT min(expires_at) FROM mqlite_messages AS m
                     WHERE expires_at > 0 AND state IN ('active', 'deferred', 'scheduled')
                       AND EXISTS (SELECT 1 FROM mqlite_queues WHERE name = m.queue)))
    """)

    def has_leftovers(self, *, due_at: int) -> bool:
        at = self.NEXT_EVENT.value(self.connection)
        is_due = at is not None and at <= due_at
        return is_due or bool(self.retention.completed_to_prune(now=due_at, limit=1))


class PostgreSQLSweeps(PostgreSQL, Sweeps):
    # Served by mqlite_messages_scheduled (queue, visible_at) WHERE state = 'scheduled'. Rows that
    # another transaction uses are left out, so several reapers share the work and none waits. The
    # message keeps its place in its ordering group. Batches that activate messages or release
    # leases need no size limit, because an update does not copy a large body.
    ACTIVATE_DUE = Statement(f"""
        UPDATE mqlite_messages AS m
           SET state = 'active', {FREE_DEBOUNCED_KEY}
         WHERE m.id = ANY (ARRAY(
                   SELECT id FROM mqlite_messages
                    WHERE {IN_ANY_QUEUE} AND state = 'scheduled'
                      AND visible_at BETWEEN %(since)s AND %(now)s
                    ORDER BY queue, visible_at
                    LIMIT %(limit)s
                      FOR NO KEY UPDATE SKIP LOCKED))
           AND m.state || '' = 'scheduled' AND m.visible_at <= %(now)s
    """)

    # Served by mqlite_messages_expiring (expires_at). Locked messages are skipped until their lease
    # ends. Messages that another transaction uses are left out, so that the sweep does not wait for
    # it: the locks last only as long as this statement.
    TTL_EXPIRED = Statement(f"""
        WITH due AS (
            SELECT pg_column_size(body) AS size FROM mqlite_messages
             WHERE expires_at > 0 AND expires_at BETWEEN %(since)s AND %(now)s
               AND state IN ('active', 'deferred', 'scheduled')
             ORDER BY expires_at)
        SELECT e.id, (SELECT dead_letter_on_expire FROM mqlite_queues WHERE name = e.queue)
          FROM mqlite_messages AS e
         WHERE e.expires_at > 0 AND e.expires_at BETWEEN %(since)s AND %(now)s
           AND e.state IN ('active', 'deferred', 'scheduled') AND {GROUP_IS_FREE}
         ORDER BY e.expires_at
         LIMIT {BATCH_ROWS}
           FOR UPDATE SKIP LOCKED
    """)

    DEAD_LETTER_TTL_EXPIRED = Statement(f"""
        UPDATE mqlite_messages AS m
           SET state = 'dead_lettered', blocked = false, finished_at = %(now)s,
               dead_letter_reason = 'TTLExpired',
               dead_letter_description = 'its time to live ended before it was handled'
         WHERE m.id = ANY(%(ids)s::bigint[])
           AND m.expires_at > 0 AND m.expires_at <= %(now)s
           AND m.state || '' IN ('active', 'deferred', 'scheduled')
        RETURNING {postgresql.RELEASED_COLUMNS}
    """)

    FAIL_WAITING = Statement(f"""
        UPDATE mqlite_messages AS m {FAILED}
         WHERE m.id = (SELECT id FROM mqlite_messages AS e WHERE id = %(id)s AND {GROUP_IS_FREE})
           AND m.state || '' IN ('active', 'deferred')
        RETURNING {postgresql.RELEASED_COLUMNS}
    """)

    DELETE_TTL_EXPIRED = Statement("""
        DELETE FROM mqlite_messages
         WHERE id = ANY(%(ids)s::bigint[])
           AND expires_at > 0 AND expires_at <= %(now)s
           AND state || '' IN ('active', 'deferred', 'scheduled')
    """)

    # Returns the time of the next end of a lease, a delay, a pause or a TTL; NULL for none. Two
    # seeks per queue and one for the TTLs. With min(), the planner may read a whole range.
    # The second column spares an idle reaper a statement for the schedules created at run time.
    NEXT_EVENT = Statement(f"""
        SELECT min(at), {FIRST_DUE_KEY},
               (extract(epoch FROM clock_timestamp() - statement_timestamp()) * 1000)::bigint
          FROM (
            SELECT (SELECT locked_until FROM mqlite_messages
                     WHERE queue = name AND state = 'locked'
                       AND locked_until BETWEEN %(since)s AND %(until)s
                     ORDER BY locked_until LIMIT 1) AS at FROM mqlite_queues
            UNION ALL
            SELECT (SELECT visible_at FROM mqlite_messages
                     WHERE queue = name AND state = 'scheduled'
                       AND visible_at BETWEEN %(since)s AND %(until)s
                     ORDER BY visible_at LIMIT 1) FROM mqlite_queues
            UNION ALL
            SELECT min(updated_at) FROM mqlite_meta WHERE {CANCELLATION} AND updated_at <= %(until)s
            UNION ALL
            SELECT next_resume_at FROM mqlite_queues WHERE next_resume_at BETWEEN 1 AND %(until)s
            UNION ALL
            SELECT (SELECT expires_at FROM mqlite_messages
                     WHERE expires_at > 0 AND state IN ('active', 'deferred', 'scheduled')
                       AND expires_at BETWEEN %(since)s AND %(until)s
                     ORDER BY expires_at LIMIT 1)
        ) AS events
    """)

    # The one statement of an idle worker. Blocked messages count, because their group may need a
    # repair. Served by mqlite_messages_active; with EXISTS(), the planner may read the whole table.
    NEXT_EVENT_AND_WORK = f"""
        SELECT *,
               coalesce((SELECT true FROM mqlite_queues
                          WHERE NOT paused
                            AND (SELECT true FROM mqlite_messages
                                  WHERE queue = name AND state = 'active'
                                  ORDER BY blocked, priority DESC, id LIMIT 1)
                          LIMIT 1), false) $probes,
               (SELECT md5(string_agg(key, '' ORDER BY key)) FROM mqlite_meta
                 WHERE key > 'worker:' AND key < 'worker;')
          FROM ({NEXT_EVENT.sql}) AS next_event
    """

    def search_with(self, probes: Probes) -> Statement:
        """Add the constants of the installed apps: a statement cannot name a missing table."""
        conditions = "".join(f" OR ({probe}) IS NOT NULL" for probe in probes)
        return Statement(self.NEXT_EVENT_AND_WORK.replace("$probes", conditions))

    def has_leftovers(self, *, due_at: int) -> bool:
        has_expired = any(self.find_ttl_expired(now=due_at, limit=1))
        return has_expired or bool(self.retention.completed_to_prune(now=due_at, limit=1))
