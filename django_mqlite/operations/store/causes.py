"""Count messages by their task, and dead letters also by the cause of their failure."""

from collections.abc import Sequence
from typing import NamedTuple, Protocol

from ...message import CELERY, TASK
from ...message.mail import MAIL
from ...store import FeatureStore
from ...store.base.postgresql import PostgreSQL
from ...store.base.sqlite import SQLite
from ...store.base.statement import Statement
from ...store.base.subject import Subject

IS_TASK = f"content_type IN ('{TASK}', '{CELERY}', '{MAIL}')"

REPEATING_ERRORS = ("Discarded", "Reject")
"""The error classes that add nothing to a discard, and would split its group into two alike."""

CAUSE = f"""
    CASE WHEN {IS_TASK} THEN content_type END AS kind,
    CASE WHEN {IS_TASK} THEN subject ELSE queue END AS name,
    CASE WHEN state = 'dead_lettered'
          AND (dead_letter_reason = 'Discarded' AND error_class IN {REPEATING_ERRORS}) IS NOT TRUE
         THEN error_class END AS error_class,
    CASE WHEN state = 'dead_lettered' THEN dead_letter_reason END AS reason,
    CASE WHEN state = 'dead_lettered' AND content_type = '{CELERY}'
          AND dead_letter_reason = 'Rejected' THEN dead_letter_description END AS description"""

COUNTS = "SELECT kind, name, error_class, reason, description, count(*), max(finished_at)"


class Cause(NamedTuple):
    """A task, and the cause of its failure if it has failed."""

    kind: str | None
    """The content type of a task or a mail; None for a plain message."""
    name: str | None
    """The task's name. For a plain message it is the queue, which chooses the handler."""
    error_class: str | None
    reason: str | None
    description: str | None
    """Set only for Celery's Reject, whose reason is stored as the description."""


class Group(NamedTuple):
    """The number of dead letters with one cause, and the time of the latest."""

    cause: Cause
    size: int
    latest_ms: int


class CauseCount(NamedTuple):
    """The number of messages with one cause in one queue, and the id of one of them."""

    cause: Cause
    queue: str
    messages: int
    example: int


class Causes(Subject, Protocol):
    OF_IDS: Statement

    # Served by mqlite_messages_died. The condition on `finished_at` is always true; with it,
    # SQLite searches the index.
    OF_DEAD_LETTERS: Statement = Statement(f"""
        {COUNTS}
          FROM (SELECT id, finished_at, {CAUSE} FROM mqlite_messages
                 WHERE finished_at >= 0 AND state = 'dead_lettered'
                 ORDER BY finished_at DESC, id DESC
                 LIMIT %(newest)s) AS newest
         GROUP BY 1, 2, 3, 4, 5
         ORDER BY 6 DESC, 7 DESC, max(id) DESC
    """)

    # Served by mqlite_messages_dead.
    OF_DEAD_LETTERS_IN_QUEUE: Statement = Statement(f"""
        {COUNTS}
          FROM (SELECT id, finished_at, {CAUSE} FROM mqlite_messages
                 WHERE queue = %(queue)s AND state = 'dead_lettered'
                 ORDER BY finished_at DESC, id DESC
                 LIMIT %(newest)s) AS newest
         GROUP BY 1, 2, 3, 4, 5
         ORDER BY 6 DESC, 7 DESC, max(id) DESC
    """)

    def of_dead_letters(self, queue: str | None, *, newest: int) -> list[Group]:
        """Count the `newest` dead letters of one queue or of all, the most frequent cause first."""
        statement = self.OF_DEAD_LETTERS if queue is None else self.OF_DEAD_LETTERS_IN_QUEUE
        rows = statement.all(self.connection, queue=queue, newest=newest)
        return [Group(Cause(*cause), count, at) for *cause, count, at in rows]

    def of_ids(self, ids: Sequence[int]) -> list[CauseCount]:
        """Count these messages, which may be in any state."""
        rows = self.OF_IDS.all(self.connection, ids=self.array(ids))
        return [CauseCount(Cause(*cause), queue, count, id) for *cause, queue, count, id in rows]


class SQLiteCauses(SQLite, Causes):
    OF_IDS = Statement(f"""
        SELECT {CAUSE}, queue, count(*), max(m.id)
          FROM json_each(%(ids)s) AS requested
         CROSS JOIN mqlite_messages AS m NOT INDEXED ON m.id = requested.value
         GROUP BY 1, 2, 3, 4, 5, 6
         ORDER BY 8
    """)


class PostgreSQLCauses(PostgreSQL, Causes):
    # The LIMIT forces one lookup for each id, where a join might read all kept results.
    OF_IDS = Statement(f"""
        SELECT {CAUSE}, queue, count(*), max(m.id)
          FROM unnest(%(ids)s::bigint[]) AS requested (id),
               LATERAL (SELECT id, queue, state, subject, content_type, error_class,
                               dead_letter_reason, dead_letter_description
                          FROM mqlite_messages WHERE id = requested.id LIMIT 1) AS m
         GROUP BY 1, 2, 3, 4, 5, 6
         ORDER BY 8
    """)


causes_store = FeatureStore[Causes](SQLiteCauses, PostgreSQLCauses)
