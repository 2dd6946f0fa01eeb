"""Look up messages by their message id, their task or their queue. Reads only."""

from collections.abc import Collection, Sequence
from typing import NamedTuple, Protocol

from ..message import TASK
from .base import postgresql, sqlite
from .base.postgresql import PostgreSQL
from .base.rows import MessageRow
from .base.rules import TASK_TYPES
from .base.sqlite import SQLite
from .base.statement import Statement, Template
from .base.subject import Subject

LOWEST_CHARACTER = "\x01"
"""The suffix that turns a string into its successor in sort order."""

SAMPLE = 1_000
"""The number of a subject's messages that decide whether it is the path of a task."""


def _size_of(length: str) -> str:
    """Return the approximate size of the message `m`, given the function that measures a text."""
    texts = ("properties", "errors", "result", "progress", "dead_letter_description")
    return " + ".join(["length(m.body)", *(f"coalesce({length}(m.{text}), 0)" for text in texts)])


class Candidate(NamedTuple):
    """A message whose `message_id` is the `given` one, with or without a suffix."""

    id: int
    given: str
    queue: str
    state: str
    message_id: str
    subject: str | None
    content_type: str | None
    properties: str | None


class Lookup(Subject, Protocol):
    NEWEST_TASK: Statement
    WITH_MESSAGE_IDS: Statement
    WITH_ANY_SUFFIX: Statement
    TASK_PATHS: Statement
    TOTAL_BYTES: Statement
    FIRST_BEYOND: Statement
    NEWEST_ID: Statement

    def newest_task(self, task_id: str) -> tuple[MessageRow, str | None] | None:
        """Return the newest message of the task and its progress, or None if there is none."""
        row = self.NEWEST_TASK.one(self.connection, task_id=task_id, content_type=TASK)
        return (MessageRow._make(row[1:]), row[0]) if row else None

    def with_message_ids(
        self, message_ids: Sequence[str], states: Collection[str], queue: str | None
    ) -> list[tuple[int, str, str]]:
        """Return id, message id and queue of the messages with these message ids, sorted."""
        rows = self.WITH_MESSAGE_IDS.all(
            self.connection,
            message_ids=self.array(message_ids),
            states=self.array(states),
            queue=queue,
        )
        return sorted((id, message_id, name) for id, message_id, name in rows)

    def with_any_suffix(self, message_ids: Sequence[str]) -> list[Candidate]:
        """Return the messages that may have these message ids for some tenant, sorted."""
        rows = self.WITH_ANY_SUFFIX.all(self.connection, message_ids=self.array(message_ids))
        return sorted(map(Candidate._make, rows))

    def task_paths(self, name: str, *, lowest: str, limit: int) -> tuple[set[str], str | None]:
        """Return the paths of tasks that end with the name, among `limit` different subjects.

        An empty name matches every task. The subjects begin at `lowest`. The second value is the
        next `lowest`, or None at the end.
        """
        rows = self.TASK_PATHS.all(
            self.connection, suffix=name and f".{name}", lowest=lowest, limit=limit, sample=SAMPLE
        )
        last = next((subject for subject, is_last, _ in rows if is_last), None)
        paths = {subject for subject, _, is_task in rows if is_task}
        return paths, None if last is None else last + LOWEST_CHARACTER

    def total_bytes(self, ids: Sequence[int]) -> int:
        """Return the number of bytes of the bodies of these messages."""
        return int(self.TOTAL_BYTES.value(self.connection, ids=self.array(ids)))

    def snapshot(self, ids: Sequence[int]) -> dict[int, object] | None:
        """Return the whole rows by id; None if locking them would not block other writers."""
        return None

    def count_within(self, ids: Sequence[int], size: int) -> int:
        """Return how many of the first messages have at most this size in all."""
        beyond = self.FIRST_BEYOND.integer(self.connection, ids=self.array(ids), size=size)
        return len(ids) if beyond is None else beyond

    # Served by mqlite_messages_active: claimable messages in claim order, then blocked ones.
    PEEK: Statement = Template("""
        SELECT $message_columns
          FROM mqlite_messages
         WHERE queue = %(queue)s AND state = 'active'
         ORDER BY blocked, priority DESC, id
         LIMIT %(limit)s
    """)

    def peek(self, queue: str, *, limit: int) -> list[MessageRow]:
        """Return the next messages in claim order, without a lease or a delivery."""
        return [
            MessageRow._make(row)
            for row in self.PEEK.all(self.connection, queue=queue, limit=limit)
        ]

    def newest_id(self) -> int:
        """Return the id of the message that was stored last, even if it is deleted; 0 for none."""
        return self.NEWEST_ID.value(self.connection) or 0


class SQLiteLookup(SQLite, Lookup):
    # Served by mqlite_messages_message_id (message_id).
    NEWEST_TASK = Statement(f"""
        SELECT progress, {sqlite.MESSAGE_COLUMNS}
          FROM mqlite_messages INDEXED BY mqlite_messages_message_id
         WHERE message_id = %(task_id)s AND content_type = %(content_type)s
         ORDER BY id DESC
         LIMIT 1
    """)

    WITH_MESSAGE_IDS = Statement("""
        SELECT m.id, m.message_id, m.queue
          FROM json_each(%(message_ids)s) AS listed
         CROSS JOIN mqlite_messages AS m INDEXED BY mqlite_messages_message_id
            ON m.message_id = listed.value
         WHERE m.state IN (SELECT value FROM json_each(%(states)s))
           AND (%(queue)s IS NULL OR m.queue = %(queue)s)
    """)

    # "A" follows "@", with which a suffix begins.
    WITH_ANY_SUFFIX = Statement("""
        SELECT m.id, value, queue, state, message_id, subject, content_type, properties
          FROM json_each(%(message_ids)s)
         CROSS JOIN mqlite_messages AS m INDEXED BY mqlite_messages_message_id
            ON message_id = value OR message_id > value || '@' AND message_id < value || 'A'
    """)

    # Served by mqlite_messages_subject, with one search for each different subject.
    TASK_PATHS = Statement(f"""
        WITH RECURSIVE subjects(name, number) AS (
            SELECT (SELECT min(subject) FROM mqlite_messages WHERE subject >= %(lowest)s), 1
             UNION ALL
            SELECT (SELECT min(subject) FROM mqlite_messages WHERE subject > name), number + 1
              FROM subjects
             WHERE name IS NOT NULL AND number < %(limit)s)
        SELECT name, number = %(limit)s,
               has_name AND EXISTS (SELECT 1
                                      FROM (SELECT content_type FROM mqlite_messages
                                             WHERE subject = name
                                             ORDER BY id DESC LIMIT %(sample)s)
                                     WHERE content_type IN {TASK_TYPES})
          FROM (SELECT name, number,
                       substr('.' || name, -length(%(suffix)s), length(%(suffix)s))
                           = %(suffix)s AS has_name
                  FROM subjects)
         WHERE has_name OR number = %(limit)s
    """)

    # length() of a BLOB does not read it.
    TOTAL_BYTES = Statement("""
        SELECT coalesce(sum(length(m.body)), 0)
          FROM json_each(%(ids)s) AS listed
         CROSS JOIN mqlite_messages AS m NOT INDEXED ON m.id = listed.value
    """)

    # length() of a text reads it. Without an ORDER BY, the scan ends at the first row beyond.
    FIRST_BEYOND = Statement(f"""
        SELECT position
          FROM (SELECT listed.key AS position,
                       sum({_size_of("length")}) OVER (ROWS UNBOUNDED PRECEDING) AS size
                  FROM json_each(%(ids)s) AS listed
                 CROSS JOIN mqlite_messages AS m NOT INDEXED ON m.id = listed.value)
         WHERE size > %(size)s
         LIMIT 1
    """)

    ROWS = Statement(f"""
        SELECT {sqlite.M_COLUMNS}, m.progress, m.interruptions, m.uncounted_retries, m.kept_until,
               m.turn, m.debounce_until
          FROM json_each(%(ids)s) AS listed
         CROSS JOIN mqlite_messages AS m NOT INDEXED ON m.id = listed.value
    """)

    def snapshot(self, ids: Sequence[int]) -> dict[int, object] | None:
        return {row[0]: row for row in self.ROWS.all(self.connection, ids=self.array(ids))}

    # sqlite_sequence has one row per table with AUTOINCREMENT, so a scan of it is cheap.
    NEWEST_ID = Statement("SELECT seq FROM sqlite_sequence WHERE name = 'mqlite_messages'")


class PostgreSQLLookup(PostgreSQL, Lookup):
    # Served by mqlite_messages_message_id (message_id).
    NEWEST_TASK = Statement(f"""
        SELECT progress::text, {postgresql.MESSAGE_COLUMNS}
          FROM mqlite_messages
         WHERE message_id = %(task_id)s AND content_type = %(content_type)s
         ORDER BY +id DESC
         LIMIT 1
    """)

    # Served by mqlite_messages_message_id (message_id).
    WITH_MESSAGE_IDS = Statement("""
        SELECT id, message_id, queue FROM mqlite_messages
         WHERE message_id = ANY(%(message_ids)s::text[]) AND state || '' = ANY(%(states)s::text[])
           AND (%(queue)s::text IS NULL OR queue = %(queue)s)
    """)

    # Served by mqlite_messages_message_id (message_id). OFFSET keeps the searches apart.
    WITH_ANY_SUFFIX = Statement("""
        SELECT id, value, queue, state, message_id, subject, content_type, properties::text
          FROM unnest(%(message_ids)s::text[]) AS value,
               LATERAL (SELECT id, queue, state, message_id, subject, content_type, properties
                          FROM mqlite_messages
                         WHERE message_id = value
                            OR message_id > value || '@' AND message_id < value || 'A'
                        OFFSET 0) AS m
    """)

    # Served by mqlite_messages_subject, with one search for each different subject. The open range
    # of the sample keeps the planner from scanning the table, or sorting all rows of the subject.
    TASK_PATHS = Statement(f"""
        WITH RECURSIVE subjects(name, number) AS (
            SELECT (SELECT subject FROM mqlite_messages WHERE subject >= %(lowest)s
                     ORDER BY subject LIMIT 1), 1
             UNION ALL
            SELECT (SELECT subject FROM mqlite_messages WHERE subject > name
                     ORDER BY subject LIMIT 1), number + 1
              FROM subjects
             WHERE name IS NOT NULL AND number < %(limit)s)
        SELECT name, number = %(limit)s,
               has_name AND EXISTS (SELECT 1
                                      FROM (SELECT subject, content_type FROM mqlite_messages
                                             WHERE subject >= name
                                             ORDER BY subject LIMIT %(sample)s) AS sample
                                     WHERE subject = name AND content_type IN {TASK_TYPES})
          FROM (SELECT name, number,
                       right('.' || name, length(%(suffix)s::text)) = %(suffix)s AS has_name
                  FROM subjects) AS compared
         WHERE has_name OR number = %(limit)s
    """)

    # length() of a BYTEA does not read it.
    TOTAL_BYTES = Statement("""
        SELECT coalesce(sum(length(body)), 0)
          FROM mqlite_messages
         WHERE id = ANY(%(ids)s::bigint[])
    """)

    FIRST_BEYOND = Statement(f"""
        SELECT position - 1
          FROM (SELECT position, sum(size) OVER (ORDER BY position) AS size
                  FROM unnest(%(ids)s::bigint[]) WITH ORDINALITY AS listed (id, position)
                 CROSS JOIN LATERAL (SELECT {_size_of("pg_column_size")} AS size
                                       FROM mqlite_messages AS m
                                      WHERE m.id = listed.id OFFSET 0) AS m) AS sizes
         WHERE size > %(size)s
         ORDER BY position
         LIMIT 1
    """)

    NEWEST_ID = Statement(
        "SELECT CASE WHEN is_called THEN last_value ELSE 0 END FROM mqlite_messages_id_seq"
    )
