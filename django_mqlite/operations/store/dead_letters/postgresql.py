"""The statements for dead letters on PostgreSQL."""

import json
from collections.abc import Sequence

from ....store.base.postgresql import ERRORS, PostgreSQL
from ....store.base.postgresql_locks import GROUPS, UNIQUE_KEYS, lock_rows
from ....store.base.rules import IS_SUPERSEDED, M_TEXTS, NEW_TURN, TEXTS, UNFINISHED
from ....store.base.statement import Statement
from . import common
from .common import CLASSES, COPY_HISTORY, COUNTS, KEYS, LINK, Redelivery

COPIED_COLUMNS = f"""
        id, queue, state, priority, line, blocked, visible_at, enqueued_at, max_delivery_count,
        {TEXTS}, content_type, properties, body, errors, cost, turn, log"""

NEXT_ID = "nextval(pg_get_serial_sequence('mqlite_messages', 'id'))"

UNLESS_DUPLICATE = (
    f"ON CONFLICT (queue, unique_key) WHERE unique_key IS NOT NULL AND {UNFINISHED} DO NOTHING"
)

DELAY = "(%(delays)s::jsonb -> m.id::text)::bigint"
"""The delay of the redelivery of the message `m`."""


class PostgreSQLDeadLetters(PostgreSQL, common.DeadLetters):
    # Whoever stores or redrives a message with a unique key holds the lock of the key, so that
    # nobody stores another one between the look and the write. `queue` NULL is each message's own.
    LOCK_UNIQUE_KEYS_OF = Statement("""
        SELECT mqlite_lock_all(%(kind)s, array_agg(coalesce(%(queue)s::text, queue)),
                               array_agg(unique_key))
          FROM mqlite_messages
         WHERE id = ANY (%(ids)s::bigint[]) AND state || '' = 'dead_lettered'
    """)

    # The message is changed in place: it keeps its id, its age and its place in its ordering group,
    # which the trigger mqlite_line_return restores. `errors` is kept as the history, or set to '[]'
    # if there is none, because a redriven message cannot be cancelled. The TTL is removed, because
    # a redriven message is meant to be handled.
    #
    # A dead letter is skipped if an unfinished message has its unique key. Of several dead letters
    # with the same key, only the first is redriven.
    REDRIVE = Statement(f"""
        UPDATE mqlite_messages AS m
           SET state = CASE WHEN {DELAY} > 0 THEN 'scheduled' ELSE 'active' END,
               blocked = line IS NOT NULL,
               turn = (SELECT {NEW_TURN} FROM mqlite_queues WHERE name = queue),
               delivery_count = 0, interruptions = 0, uncounted_retries = 0, progress = NULL,
               visible_at = %(now)s + {DELAY},
               expires_at = 0, finished_at = 0,
               errors = {ERRORS},
               dead_letter_reason = NULL, dead_letter_description = NULL
         WHERE m.id = ANY (ARRAY(
                   SELECT min(id) FROM mqlite_messages AS m
                    WHERE id = ANY (%(ids)s::bigint[]) AND state || '' = 'dead_lettered'
                      AND NOT {IS_SUPERSEDED}
                    GROUP BY queue, unique_key, CASE WHEN unique_key IS NULL THEN id END))
           AND m.state || '' = 'dead_lettered'
           AND (SELECT true FROM mqlite_messages AS holder
                 WHERE holder.queue = m.queue AND holder.unique_key IN ({KEYS.format("m")})
                   AND holder.{UNFINISHED} LIMIT 1) IS NULL
        RETURNING m.id, m.reply_to
    """)

    def redrive(self, redeliveries: Sequence[Redelivery], *, now: int) -> dict[int, str | None]:
        ids, delays = _ids_and_delays(redeliveries)
        self.LOCK_UNIQUE_KEYS_OF.all(self.connection, kind=UNIQUE_KEYS, ids=ids, queue=None)
        now = self.lock_messages(ids, now=now)
        return dict(self.REDRIVE.all(self.connection, now=now, ids=ids, delays=delays))

    # Returns the dead letters that REDRIVE skipped because of their unique key.
    SKIPPED_DUPLICATES = Statement(f"""
        SELECT id FROM mqlite_messages AS m
         WHERE id = ANY(%(ids)s::bigint[]) AND state || '' = 'dead_lettered'
           AND (unique_key IS NOT NULL OR {IS_SUPERSEDED})
         ORDER BY id
    """)

    # Returns the dead letters that cannot be redriven into a queue, because an unfinished message
    # there or an earlier one of these dead letters has the same unique key.
    DUPLICATES_IN_QUEUE = Statement(f"""
        SELECT id
          FROM (SELECT id, unique_key, {IS_SUPERSEDED} AS is_superseded,
                       row_number() OVER (PARTITION BY unique_key, {IS_SUPERSEDED}
                                          ORDER BY id) AS key_rank
                  FROM mqlite_messages AS m
                 WHERE id = ANY(%(ids)s::bigint[])
                   AND state || '' = 'dead_lettered') AS dead
         WHERE is_superseded OR (unique_key IS NOT NULL AND key_rank > 1)
            OR (SELECT true FROM mqlite_messages AS holder
                 WHERE holder.queue = %(queue)s AND holder.unique_key = dead.unique_key
                   AND holder.{UNFINISHED})
         ORDER BY id
    """)

    # Copies of dead letters are new messages. As in enqueue, the locks of their ordering groups are
    # taken before their ids, so that the order of the ids in a group is the order of the commits.
    LOCK_GROUPS_OF_COPIES = Statement("""
        SELECT mqlite_lock_all(%(kind)s, array_agg(q.name), array_agg(
                   CASE q.ordering_mode WHEN 'strict_fifo' THEN '' ELSE m.group_id END))
          FROM mqlite_messages AS m
          JOIN mqlite_queues AS q ON q.name = %(queue)s
         WHERE m.id = ANY (%(ids)s::bigint[]) AND m.state || '' = 'dead_lettered'
    """)

    def _lock_copies(self, ids: Sequence[int], queue: str, now: int) -> int:
        """Lock dead letters to copy to `queue`; return the time after the wait."""
        self.LOCK_UNIQUE_KEYS_OF.all(self.connection, kind=UNIQUE_KEYS, ids=list(ids), queue=queue)
        self.LOCK_GROUPS_OF_COPIES.all(self.connection, kind=GROUPS, ids=list(ids), queue=queue)
        return lock_rows(self.connection, ids, now=now)

    # The copies are new messages: the queue's rules apply, and they go to the end of its ordering
    # groups. A dead letter stays if another transaction has stored a message with its unique key
    # meanwhile.
    MOVE_DEAD_LETTERS = Statement(f"""
        WITH dead AS (
            SELECT m.id, {DELAY} AS delay
              FROM mqlite_messages AS m
             WHERE m.id = ANY (%(ids)s::bigint[]) AND m.state || '' = 'dead_lettered'
             ORDER BY m.id),
        copies AS MATERIALIZED (
            SELECT dead.id, dead.delay, {NEXT_ID} AS new_id FROM dead),
        stored AS (
            INSERT INTO mqlite_messages ({COPIED_COLUMNS}) OVERRIDING SYSTEM VALUE
            SELECT copies.new_id, q.name,
                   CASE WHEN copies.delay > 0 THEN 'scheduled' ELSE 'active' END,
                   CASE q.ordering_mode WHEN 'strict_fifo' THEN 0 ELSE m.priority END,
                   CASE q.ordering_mode WHEN 'strict_fifo' THEN '' ELSE m.group_id END,
                   q.ordering_mode = 'strict_fifo' OR m.group_id IS NOT NULL,
                   %(now)s + copies.delay, %(now)s, m.max_delivery_count,
                   {M_TEXTS}, m.content_type, m.properties, m.body, {ERRORS}, m.cost, {NEW_TURN},
                   m.log
              FROM copies
             CROSS JOIN LATERAL (SELECT {COPIED_COLUMNS} FROM mqlite_messages
                                  WHERE id = copies.id OFFSET 0) AS m
              JOIN mqlite_queues AS q ON q.name = %(queue)s
             ORDER BY copies.new_id
            {UNLESS_DUPLICATE}
            RETURNING id)
        DELETE FROM mqlite_messages AS m
         WHERE m.id = ANY (ARRAY(SELECT id FROM copies
                                  WHERE (new_id IN (SELECT id FROM stored)) IS TRUE))
           AND m.state || '' = 'dead_lettered'
        RETURNING m.id, (SELECT new_id FROM copies WHERE id = m.id)
    """)

    COPY_HISTORY = Statement(COPY_HISTORY.format(errors=ERRORS))

    LINK = Statement(LINK.format(links="json_each_text(%(links)s::json)"))

    # A group_fifo queue does not accept messages without a group.
    UNGROUPED_DEAD_LETTER = Statement("""
        SELECT m.id
          FROM mqlite_messages AS m
          JOIN mqlite_queues AS q ON q.name = %(queue)s
         WHERE m.id = ANY(%(ids)s::bigint[])
           AND m.state || '' = 'dead_lettered' AND m.group_id IS NULL
           AND q.ordering_mode = 'group_fifo'
         LIMIT 1
    """)

    def redrive_into(
        self, redeliveries: Sequence[Redelivery], queue: str, *, now: int
    ) -> dict[int, int]:
        ids, delays = _ids_and_delays(redeliveries)
        now = self._lock_copies(ids, queue, now)
        return dict(
            self.MOVE_DEAD_LETTERS.all(
                self.connection, queue=queue, now=now, ids=ids, delays=delays
            )
        )

    # Served by mqlite_messages_died.
    COUNT_BY_ERROR = Statement(f"""
        {COUNTS}
          FROM ({CLASSES}
                 WHERE state = 'dead_lettered'
                 ORDER BY finished_at DESC, id DESC
                 LIMIT %(newest)s) AS newest
         GROUP BY 1, 2
         ORDER BY 3 DESC, 1 NULLS FIRST, 2 NULLS FIRST
         LIMIT %(limit)s
    """)


def _ids_and_delays(redeliveries: Sequence[Redelivery]) -> tuple[list[int], str]:
    delays = {redelivery.id: redelivery.delay_ms for redelivery in redeliveries}
    return list(delays), json.dumps(delays)
