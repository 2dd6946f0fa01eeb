"""Read the facts that explain why a message has not run: its status, its group, its neighbours.

Each statement finds its rows by id or through one index, so its cost does not grow with the queue.
"""

import json
from collections.abc import Iterable
from typing import NamedTuple, Protocol

from ...limits.choice import Candidate
from ...message.task_properties import WORKFLOW_ROLE
from ...store import FeatureStore
from ...store.base.postgresql import PostgreSQL
from ...store.base.rows import MessageStatus
from ...store.base.rules import COUNT_AHEAD_TO, IS_PAUSED
from ...store.base.sqlite import ERRORS, SQLite
from ...store.base.statement import Statement, Template
from ...store.base.subject import Subject
from ...store.turns.common import IS_ADMITTED


class LastSettlement(NamedTuple):
    """The receipt of a settled delivery."""

    queue: str
    verb: str
    expires_at: int


CANDIDATE = "m.id, m.priority, m.limit_key, 0, m.group_id, m.cost"


class Explain(Subject, Protocol):
    MESSAGE_STATUS: Statement
    HEAD_OF_GROUP: Statement
    CANDIDATES: Statement
    IDS_HAVE_GAPS: bool

    def message_status(self, id: int, *, now: int) -> MessageStatus | None:
        """Return the status of the message, or None if it does not exist."""
        row = self.MESSAGE_STATUS.one(self.connection, id=id, now=now)
        return MessageStatus._make(row) if row else None

    # Served by mqlite_messages_active (queue, blocked, priority DESC, id): one bounded range for
    # the higher priorities and one for the lower ids of the same priority.
    AHEAD: Statement = Template("""
        SELECT (SELECT count(*)
                  FROM (SELECT 1 FROM mqlite_messages
                         WHERE queue = %(queue)s AND state = 'active' AND $unblocked
                           AND priority > %(priority)s
                         LIMIT %(limit)s) AS higher)
             + (SELECT count(*)
                  FROM (SELECT 1 FROM mqlite_messages
                         WHERE queue = %(queue)s AND state = 'active' AND $unblocked
                           AND priority = %(priority)s AND id < %(id)s
                         LIMIT %(limit)s) AS earlier)
    """)

    def count_ahead(self, message: MessageStatus) -> int:
        """Return the number of messages claimed before this one, at most COUNT_AHEAD_TO + 1."""
        row = self.AHEAD.one(
            self.connection,
            queue=message.queue,
            priority=message.priority,
            id=message.id,
            limit=COUNT_AHEAD_TO + 1,
        )
        return min(row[0], COUNT_AHEAD_TO + 1) if row else 0

    def candidates(self, ids: Iterable[int]) -> dict[int, Candidate]:
        """Return the key, the group and the cost of these messages."""
        rows = self.CANDIDATES.all(self.connection, ids=self.array(ids))
        return {row[0]: Candidate(*row) for row in rows}

    # Served by mqlite_messages_admitted (queue, priority DESC, turn, id).
    FIRST_ADMITTED: Statement = Statement(f"""
        SELECT {CANDIDATE} FROM mqlite_messages AS m
         WHERE m.queue = %(queue)s AND {IS_ADMITTED}
           AND (m.expires_at = 0 OR m.expires_at > %(now)s)
         ORDER BY m.priority DESC, m.turn, m.id LIMIT 100
    """)

    # Served by mqlite_messages_active (queue, blocked, priority DESC, id).
    FIRST_ACTIVE: Statement = Template(f"""
        SELECT {CANDIDATE} FROM mqlite_messages AS m
         WHERE m.queue = %(queue)s AND m.state = 'active' AND $unblocked
           AND (m.expires_at = 0 OR m.expires_at > %(now)s)
         ORDER BY m.priority DESC, m.id LIMIT 100
    """)

    def front(self, queue: str, *, takes_turns: bool, now: int) -> list[Candidate]:
        """Return the messages that a claim considers first; by age, if none has a turn yet."""
        values = {"queue": queue, "now": now}
        rows = self.FIRST_ADMITTED.all(self.connection, **values) if takes_turns else []
        return [Candidate(*row) for row in rows or self.FIRST_ACTIVE.all(self.connection, **values)]

    # Served by the primary key (message, lock_token): one entry per delivery of the last 30
    # minutes.
    LAST_SETTLEMENT: Statement = Statement("""
        SELECT queue, verb, expires_at FROM mqlite_settlement_receipts
         WHERE message = %(id)s
         ORDER BY expires_at DESC
         LIMIT 1
    """)

    def last_settlement(self, id: int) -> LastSettlement | None:
        """Return the receipt of the message's last delivery, or None if it has been pruned."""
        row = self.LAST_SETTLEMENT.one(self.connection, id=id)
        return LastSettlement._make(row) if row else None

    # Served by the primary key (queue, key), once for each queue.
    LINKED_ID: Statement = Statement("""
        SELECT max((SELECT message FROM mqlite_dedup WHERE queue = q.name AND key = %(key)s))
          FROM mqlite_queues AS q
    """)

    def linked_id(self, prefix: str, id: int) -> int | None:
        """Return the id that a link with the prefix EDITED, MOVED or MOVED_FROM has, or None."""
        return self.LINKED_ID.integer(self.connection, key=f"{prefix}{id}")

    NEIGHBOURS: Statement = Statement("""
        SELECT (SELECT enqueued_at FROM mqlite_messages
                 WHERE id < %(id)s ORDER BY id DESC LIMIT 1),
               (SELECT enqueued_at FROM mqlite_messages
                 WHERE id > %(id)s ORDER BY id LIMIT 1)
    """)

    def neighbours(self, id: int) -> tuple[int | None, int | None]:
        """Return the enqueue times of the nearest messages before and after this id, or None."""
        row = self.NEIGHBOURS.one(self.connection, id=id)
        return (row[0], row[1]) if row else (None, None)

    def head_of_group(self, queue: str, group: str) -> int | None:
        """Return the id of the ordering group's head, or None if it has none."""
        return self.HEAD_OF_GROUP.integer(self.connection, queue=queue, line=group)


class SQLiteExplain(SQLite, Explain):
    MESSAGE_STATUS = Statement(f"""
        SELECT m.id, m.queue, m.state, m.priority, m.line, m.blocked, m.group_id, m.visible_at,
               m.enqueued_at, m.expires_at, m.locked_until, m.locked_by, m.delivery_count,
               coalesce(nullif(m.max_delivery_count, 0), q.max_delivery_count),
               m.finished_at, m.dead_letter_reason, m.dead_letter_description,
               m.errors IS NOT NULL, m.error_class,
               CAST(json_extract({ERRORS}, '$[#-1].message') AS TEXT),
               {IS_PAUSED},
               q.dead_letter_on_expire, m.kept_until, m.uncounted_retries,
               instr(m.properties, '"{WORKFLOW_ROLE}"') > 0, m.limit_key, m.turn,
               CASE WHEN m.unique_key IS NULL THEN 0 ELSE m.debounce_until END,
               m.content_type, m.reply_to, m.subject, m.unique_key
          FROM mqlite_messages AS m
         CROSS JOIN mqlite_queues AS q ON q.name = m.queue
         WHERE m.id = %(id)s
    """)

    # The message that the others of its ordering group wait for. Served by mqlite_messages_head
    # (queue, line), which has one entry per group.
    HEAD_OF_GROUP = Statement("""
        SELECT id FROM mqlite_messages
         WHERE queue = %(queue)s AND line = %(line)s AND blocked = 0
           AND line IS NOT NULL AND state IN ('active', 'locked', 'deferred', 'scheduled')
    """)

    CANDIDATES = Statement(f"""
        SELECT {CANDIDATE} FROM mqlite_messages AS m NOT INDEXED
         WHERE m.id IN (SELECT value FROM json_each(%(ids)s))
    """)

    IDS_HAVE_GAPS = False
    """A transaction that is rolled back gives its ids back."""


class PostgreSQLExplain(PostgreSQL, Explain):
    # The message of the error is selected as JSON, because PostgreSQL has no text for U+0000.
    MESSAGE_STATUS = Statement(f"""
        SELECT m.id, m.queue, m.state, m.priority, m.line, m.blocked, m.group_id, m.visible_at,
               m.enqueued_at, m.expires_at, m.locked_until, m.locked_by, m.delivery_count,
               coalesce(nullif(m.max_delivery_count, 0), q.max_delivery_count),
               m.finished_at, m.dead_letter_reason, m.dead_letter_description,
               m.errors IS NOT NULL, m.error_class,
               (CASE jsonb_typeof(m.errors) WHEN 'array' THEN m.errors -> -1 ELSE m.errors END
                    -> 'message')::text,
               {IS_PAUSED},
               q.dead_letter_on_expire, m.kept_until, m.uncounted_retries,
               strpos(m.properties::text, '"{WORKFLOW_ROLE}"') > 0, m.limit_key, m.turn,
               CASE WHEN m.unique_key IS NULL THEN 0 ELSE m.debounce_until END,
               m.content_type, m.reply_to, m.subject, m.unique_key
          FROM mqlite_messages AS m
          JOIN mqlite_queues AS q ON q.name = m.queue
         WHERE m.id = %(id)s
    """)

    CANDIDATES = Statement(
        f"SELECT {CANDIDATE} FROM mqlite_messages AS m WHERE m.id = ANY (%(ids)s::bigint[])"
    )

    def message_status(self, id: int, *, now: int) -> MessageStatus | None:
        status = super().message_status(id, now=now)
        return status and status._replace(error_message=_as_text(status.error_message))

    # The message that the others of its ordering group wait for. Served by mqlite_messages_head
    # (queue, line), which has one entry per group.
    HEAD_OF_GROUP = Statement("""
        SELECT id FROM mqlite_messages
         WHERE queue = %(queue)s AND line = %(line)s AND NOT blocked
           AND state IN ('active', 'locked', 'deferred', 'scheduled')
    """)

    IDS_HAVE_GAPS = True
    """An id is taken when a message is stored, also by a transaction that is rolled back later."""


def _as_text(document: str | None) -> str | None:
    """Return the JSON string as text, and any other document as its JSON."""
    if document is None or document == "null":
        return None
    return str(json.loads(document)) if document.startswith('"') else document


explain_store = FeatureStore[Explain](SQLiteExplain, PostgreSQLExplain)
