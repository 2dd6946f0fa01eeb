"""The statements for dead letters on SQLite."""

import json
from collections.abc import Sequence

from ....store.base.rules import IS_SUPERSEDED, M_TEXTS, NEW_TURN, TEXTS, UNFINISHED
from ....store.base.sqlite import ERRORS, SQLite
from ....store.base.statement import Statement
from ....store.retention import SQLiteRetention
from . import common
from .common import CLASSES, COPY_HISTORY, COUNTS, KEYS, LINK, Redelivery


class SQLiteDeadLetters(SQLite, common.DeadLetters):
    # The message is changed in place: it keeps its id, its age and its place in its ordering group,
    # which the trigger mqlite_line_return restores. `errors` is kept as the history, or set to '[]'
    # if there is none, because a redriven message cannot be cancelled. The TTL is removed, because
    # a redriven message is meant to be handled.
    #
    # A dead letter is skipped if an unfinished message has its unique key. Of several dead letters
    # with the same key, only the first is redriven.
    REDRIVE = Statement(f"""
        UPDATE mqlite_messages NOT INDEXED
           SET state = CASE WHEN redelivery.delay > 0 THEN 'scheduled' ELSE 'active' END,
               blocked = line IS NOT NULL,
               turn = (SELECT {NEW_TURN} FROM mqlite_queues WHERE name = queue),
               delivery_count = 0, interruptions = 0, uncounted_retries = 0, progress = NULL,
               visible_at = %(now)s + redelivery.delay,
               expires_at = 0, finished_at = 0,
               errors = {ERRORS},
               dead_letter_reason = NULL, dead_letter_description = NULL
          FROM (SELECT m.id AS dead, json_extract(requested.value, '$[1]') AS delay,
                       row_number() OVER (PARTITION BY m.queue, coalesce(m.unique_key, m.id)
                                          ORDER BY m.id) AS key_rank
                  FROM json_each(%(redeliveries)s) AS requested
                 CROSS JOIN mqlite_messages AS m NOT INDEXED
                    ON m.id = json_extract(requested.value, '$[0]')
                 WHERE m.state = 'dead_lettered' AND NOT {IS_SUPERSEDED}) AS redelivery
         WHERE id = redelivery.dead AND state = 'dead_lettered' AND redelivery.key_rank = 1
           AND NOT EXISTS (SELECT 1 FROM mqlite_messages AS holder
                            WHERE holder.queue = mqlite_messages.queue
                              AND holder.unique_key IN ({KEYS.format("mqlite_messages")})
                              AND holder.{UNFINISHED})
        RETURNING id, reply_to
    """)

    def redrive(self, redeliveries: Sequence[Redelivery], *, now: int) -> dict[int, str | None]:
        rows = self.REDRIVE.all(self.connection, redeliveries=json.dumps(redeliveries), now=now)
        return dict(rows)

    # Returns the dead letters that REDRIVE skipped because of their unique key.
    SKIPPED_DUPLICATES = Statement(f"""
        SELECT m.id
          FROM json_each(%(ids)s) AS requested
         CROSS JOIN mqlite_messages AS m NOT INDEXED ON m.id = requested.value
         WHERE m.state = 'dead_lettered' AND (m.unique_key IS NOT NULL OR {IS_SUPERSEDED})
         ORDER BY m.id
    """)

    # Returns the dead letters that cannot be redriven into a queue, because an unfinished message
    # there or an earlier one of these dead letters has the same unique key.
    DUPLICATES_IN_QUEUE = Statement(f"""
        SELECT id
          FROM (SELECT m.id, m.unique_key, {IS_SUPERSEDED} AS is_superseded,
                       row_number() OVER (PARTITION BY m.unique_key, {IS_SUPERSEDED}
                                          ORDER BY m.id) AS key_rank
                  FROM json_each(%(ids)s) AS requested
                 CROSS JOIN mqlite_messages AS m NOT INDEXED ON m.id = requested.value
                 WHERE m.state = 'dead_lettered') AS dead
         WHERE is_superseded OR (unique_key IS NOT NULL AND key_rank > 1)
            OR EXISTS (SELECT 1 FROM mqlite_messages AS holder
                        WHERE holder.queue = %(queue)s AND holder.unique_key = dead.unique_key
                          AND holder.{UNFINISHED})
         ORDER BY id
    """)

    # The copies are new messages: the queue's rules apply, and they go to the end of its groups.
    COPY_DEAD_LETTERS = Statement(f"""
        INSERT INTO mqlite_messages (
            queue, state, priority, line, blocked, visible_at, enqueued_at, max_delivery_count,
            {TEXTS}, content_type, properties, body, errors, cost, turn, log)
        SELECT q.name,
               CASE WHEN json_extract(requested.value, '$[1]') > 0 THEN 'scheduled'
                    ELSE 'active' END,
               CASE q.ordering_mode WHEN 'strict_fifo' THEN 0 ELSE m.priority END,
               CASE q.ordering_mode WHEN 'strict_fifo' THEN '' ELSE m.group_id END,
               q.ordering_mode = 'strict_fifo' OR m.group_id IS NOT NULL,
               %(now)s + json_extract(requested.value, '$[1]'), %(now)s,
               max(m.max_delivery_count, 0), {M_TEXTS}, m.content_type,
               CASE WHEN m.properties IS NULL OR json_valid(m.properties) THEN m.properties
                    ELSE json_quote(m.properties) END, m.body, {ERRORS}, m.cost, {NEW_TURN},
               m.log
          FROM json_each(%(redeliveries)s) AS requested
         CROSS JOIN mqlite_messages AS m NOT INDEXED ON m.id = json_extract(requested.value, '$[0]')
          JOIN mqlite_queues AS q ON q.name = %(queue)s
         WHERE m.state = 'dead_lettered'
         ORDER BY m.id
        RETURNING id
    """)

    DELETE_COPIED = Statement(f"{SQLiteRetention.PURGE.sql} RETURNING id")

    COPY_HISTORY = Statement(COPY_HISTORY.format(errors=ERRORS))

    LINK = Statement(LINK.format(links="json_each(%(links)s)"))

    # A group_fifo queue does not accept messages without a group.
    UNGROUPED_DEAD_LETTER = Statement("""
        SELECT m.id
          FROM json_each(%(ids)s) AS requested
         CROSS JOIN mqlite_messages AS m NOT INDEXED ON m.id = requested.value
          JOIN mqlite_queues AS q ON q.name = %(queue)s
         WHERE m.state = 'dead_lettered' AND m.group_id IS NULL AND q.ordering_mode = 'group_fifo'
         LIMIT 1
    """)

    def redrive_into(
        self, redeliveries: Sequence[Redelivery], queue: str, *, now: int
    ) -> dict[int, int]:
        copies = self.COPY_DEAD_LETTERS.all(
            self.connection, redeliveries=json.dumps(redeliveries), queue=queue, now=now
        )
        if not copies:
            return {}
        ids = self.array(redelivery.id for redelivery in redeliveries)
        letters = self.DELETE_COPIED.all(self.connection, ids=ids)
        return {old: new for (old,), (new,) in zip(sorted(letters), sorted(copies), strict=True)}

    # Served by mqlite_messages_died, which covers all columns that are read. The condition on
    # `finished_at` is always true; with it, SQLite searches the index.
    COUNT_BY_ERROR = Statement(f"""
        {COUNTS}
          FROM ({CLASSES}
                 WHERE finished_at >= 0 AND state = 'dead_lettered'
                 ORDER BY finished_at DESC, id DESC
                 LIMIT %(newest)s)
         GROUP BY 1, 2
         ORDER BY 3 DESC, 1, 2
         LIMIT %(limit)s
    """)
