"""Count, redrive and import dead letters."""

import json
from abc import abstractmethod
from collections.abc import Mapping, Sequence
from typing import NamedTuple, Protocol

from ....store.base.rows import MessageRow
from ....store.base.rules import EDITED, LINK_LIFE_MS, MOVED, MOVED_FROM, TEXT_VALUES, TEXTS
from ....store.base.statement import Statement, Template
from ....store.base.subject import Subject
from ....types import ErrorCount

CLASSES = "SELECT error_class, dead_letter_reason FROM mqlite_messages"

COUNTS = """SELECT error_class, CASE WHEN error_class IS NULL THEN dead_letter_reason END AS reason,
           count(*)"""

KEYS = "{0}.unique_key, {0}.subject || ': ' || {0}.unique_key"
"""A dead letter's unique key, and what key_of_task() makes of one that version 0.8.0 has stored."""

# Like any redriven message, the copy does not expire.
COPY_HISTORY = """
        UPDATE mqlite_messages
           SET errors = (SELECT {errors} FROM mqlite_messages WHERE id = %(letter)s),
               log = (SELECT log FROM mqlite_messages WHERE id = %(letter)s), expires_at = 0
         WHERE id = %(copy)s"""

# A dead letter that gets a new id is deleted, so only these rows can lead from it to its copy.
# Without a WHERE, SQLite would read ON CONFLICT as the condition of a join.
LINK = """
        INSERT INTO mqlite_dedup (queue, key, data_sha256, message, expires_at)
        SELECT %(queue)s, link.key, '', CAST(link.value AS bigint), %(expires_at)s
          FROM {links} AS link WHERE true
        ON CONFLICT (queue, key) DO UPDATE
           SET message = excluded.message, expires_at = excluded.expires_at"""


class Redelivery(NamedTuple):
    """A dead letter to redrive, and the delay in milliseconds until it can be delivered."""

    id: int
    delay_ms: int


class DeadLetters(Subject, Protocol):
    SKIPPED_DUPLICATES: Statement
    DUPLICATES_IN_QUEUE: Statement
    COPY_HISTORY: Statement
    LINK: Statement
    UNGROUPED_DEAD_LETTER: Statement
    COUNT_BY_ERROR: Statement

    @abstractmethod
    def redrive(self, redeliveries: Sequence[Redelivery], *, now: int) -> dict[int, str | None]:
        """Make these dead letters active, with a delivery count of 0; return `reply_to` by id."""

    def skipped_duplicates(self, ids: Sequence[int]) -> list[int]:
        """Return the ids of the dead letters that redrive() skipped because of their unique key."""
        return [id for (id,) in self.SKIPPED_DUPLICATES.all(self.connection, ids=self.array(ids))]

    def duplicates_in_queue(self, ids: Sequence[int], queue: str) -> list[int]:
        """Return the ids of the dead letters that would be duplicates in `queue`."""
        rows = self.DUPLICATES_IN_QUEUE.all(self.connection, ids=self.array(ids), queue=queue)
        return [id for (id,) in rows]

    def link_edited(self, letter: int, copy: int, queue: str, *, now: int) -> None:
        """Give the copy that this transaction has stored the errors of the dead letter."""
        self.COPY_HISTORY.run(self.connection, letter=letter, copy=copy)
        self._link({f"{EDITED}{letter}": copy}, queue, now)

    def link_moved(self, copies: Mapping[int, int], queue: str, *, now: int) -> None:
        """Link dead letters and their copies in `queue`, given the new ids by the old."""
        links = {f"{MOVED}{letter}": copy for letter, copy in copies.items()}
        links |= {f"{MOVED_FROM}{copy}": letter for letter, copy in copies.items()}
        self._link(links, queue, now)

    def _link(self, ids: Mapping[str, int], queue: str, now: int) -> None:
        expires_at = now + LINK_LIFE_MS
        self.LINK.run(self.connection, queue=queue, links=json.dumps(ids), expires_at=expires_at)

    def ungrouped_dead_letter(self, ids: Sequence[int], queue: str) -> int | None:
        """Return a dead letter that has no group although `queue` requires one, or None."""
        return self.UNGROUPED_DEAD_LETTER.integer(self.connection, ids=self.array(ids), queue=queue)

    @abstractmethod
    def redrive_into(
        self, redeliveries: Sequence[Redelivery], queue: str, *, now: int
    ) -> dict[int, int]:
        """Move these dead letters to `queue` under new ids; return those by the old ones.

        The deduplication window does not apply, because a redrive is deliberate. Do not pass dead
        letters that duplicates_in_queue() returns.
        """

    # Stores an exported dead letter under a new id. It gets an ordering group, which only matters
    # after a redrive, so it needs no lock of a group or of a unique key.
    IMPORT: Statement = Statement(f"""
        INSERT INTO mqlite_messages (
            queue, state, priority, line, visible_at, enqueued_at, expires_at, finished_at,
            delivery_count, max_delivery_count, interruptions, uncounted_retries, {TEXTS},
            content_type, properties, body, errors, progress, dead_letter_reason,
            dead_letter_description, cost, log)
        VALUES (
            %(queue)s, 'dead_lettered', %(priority)s,
            (SELECT CASE ordering_mode WHEN 'strict_fifo' THEN '' ELSE %(group_id)s END
               FROM mqlite_queues WHERE name = %(queue)s),
            %(visible_at)s, %(enqueued_at)s, %(expires_at)s, %(finished_at)s,
            %(delivery_count)s, %(max_delivery_count)s, %(interruptions)s, %(uncounted_retries)s,
            {TEXT_VALUES}, %(content_type)s, %(properties)s, %(body)s, %(errors)s, %(progress)s,
            %(dead_letter_reason)s, %(dead_letter_description)s, %(cost)s, %(log)s)
    """)

    def store_imported(self, columns: Mapping[str, object]) -> None:
        """Store a dead letter that was exported, under a new id."""
        self.IMPORT.submit(self.connection, **columns)

    # Served by mqlite_messages_dead.
    COUNT_BY_ERROR_IN_QUEUE: Statement = Statement(f"""
        {COUNTS}
          FROM ({CLASSES}
                 WHERE queue = %(queue)s AND state = 'dead_lettered'
                 ORDER BY finished_at DESC, id DESC
                 LIMIT %(newest)s) AS newest
         GROUP BY 1, 2
         ORDER BY 3 DESC, 1 NULLS FIRST, 2 NULLS FIRST
         LIMIT %(limit)s
    """)

    def count_by_error(self, queue: str | None, *, newest: int, limit: int) -> list[ErrorCount]:
        """Count the `newest` dead letters of one queue or of all by error, most frequent first."""
        statement = self.COUNT_BY_ERROR if queue is None else self.COUNT_BY_ERROR_IN_QUEUE
        rows = statement.all(self.connection, queue=queue, newest=newest, limit=limit)
        return [ErrorCount(*row) for row in rows]

    PEEK_DEAD_LETTERS: Statement = Template("""
        SELECT $message_columns
          FROM mqlite_messages
         WHERE queue = %(queue)s AND state = 'dead_lettered'
         ORDER BY finished_at, id
         LIMIT %(limit)s
    """)

    def peek_dead_letters(self, queue: str, *, limit: int) -> list[MessageRow]:
        """Return the oldest dead letters of the queue."""
        rows = self.PEEK_DEAD_LETTERS.all(self.connection, queue=queue, limit=limit)
        return [MessageRow._make(row) for row in rows]
