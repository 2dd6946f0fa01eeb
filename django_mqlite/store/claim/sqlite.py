"""The statements for claims on SQLite."""

from ..base.rules import IS_LARGE, IS_LIMITED, MAY_WAIT
from ..base.sqlite import M_COLUMNS, MESSAGE_COLUMNS, SQLite
from ..base.statement import Statement
from . import common

# A sum above 63 bits is a REAL, which the column rejects: a single row from another program would
# make every claim fail.
NEXT_DELIVERY_COUNT = "min(delivery_count, 9223372036854775806) + 1"

# A claim from a queue with a limit finds nothing, unless the caller has counted the queue's room in
# this transaction and passes it as `limit` together with `within_limits`. A queue without limits
# therefore needs no other statement, and reads them in a row that it reads anyway.
IS_OPEN = f"""(SELECT paused = 0 AND
                                 (%(within_limits)s OR NOT {IS_LIMITED})
                            FROM mqlite_queues WHERE name = %(queue)s)"""
"""The condition that messages of the queue can be claimed."""

# In a WHERE clause, SQLite would test the condition for each message of the backlog.
LIMIT_IF_OPEN = f"iif({IS_OPEN}, %(limit)s, 0)"

FROM_HEADS = """FROM mqlite_messages
                 WHERE queue = %(queue)s AND state = 'active' AND blocked = 0
                   AND (expires_at = 0 OR expires_at > %(now)s)"""

BATCH = f"SELECT {IS_LARGE} AS is_large {FROM_HEADS} ORDER BY priority DESC, id LIMIT %(limit)s"

# Numbering the rows needs a temporary table, so EXISTS first tests whether it is necessary.
UP_TO_LARGE = f"""
        CASE WHEN NOT EXISTS (SELECT 1 FROM ({BATCH}) WHERE is_large) THEN %(limit)s
             ELSE (SELECT place
                     FROM (SELECT row_number() OVER () AS place, is_large FROM ({BATCH}))
                    WHERE is_large) END"""
"""The size of a batch that ends with the first large message, at most `limit`."""

LOCK = f"""SET state = 'locked',
               locked_at = %(now)s,
               locked_until = %(now)s + coalesce(
                   %(lock_duration)s,
                   (SELECT lock_duration_ms FROM mqlite_queues WHERE name = queue)),
               lock_token = %(secret)s || printf('%%016x', id),
               locked_by = %(worker)s,
               delivery_count = {NEXT_DELIVERY_COUNT}"""
"""The columns that a claim sets."""

# The delivery is counted, and the times are those of the lease that a claim would have got,
# although the row that would store them is deleted.
DELETED_COLUMNS = (
    MESSAGE_COLUMNS.replace(" delivery_count,", f" {NEXT_DELIVERY_COUNT},")
    .replace(" locked_at,", " %(now)s,")
    .replace(
        " locked_until,",
        " %(now)s + (SELECT lock_duration_ms FROM mqlite_queues WHERE name = %(queue)s),",
    )
)


class SQLiteClaim(SQLite, common.Claim):
    # Served by mqlite_messages_active (queue, blocked, priority DESC, id) WHERE state = 'active'.
    # Only heads of ordering groups are unblocked, so a batch never has two messages of a group, and
    # a blocked backlog costs nothing.
    #
    # The whole batch is one statement with one time. The secret is 128 random bits; the id after it
    # makes each token valid for one message of the batch only. It returns every column, so that
    # a handler needs no second query.
    CLAIM = Statement(f"""
        UPDATE mqlite_messages NOT INDEXED
           {LOCK}
         WHERE id IN (SELECT id {FROM_HEADS} AND (%(with_large)s OR NOT {IS_LARGE})
                       ORDER BY priority DESC, id
                       LIMIT CASE WHEN {IS_OPEN} IS NOT true THEN 0
                                  WHEN %(with_large)s THEN {UP_TO_LARGE}
                                  ELSE %(limit)s END)
           AND state = 'active' AND blocked = 0
        RETURNING {MESSAGE_COLUMNS}
    """)

    # Served by mqlite_messages_active, like CLAIM. No message overtakes one that may not wait.
    PREFETCH = Statement(f"""
        UPDATE mqlite_messages NOT INDEXED
           {LOCK}
         WHERE id IN (SELECT id
                        FROM (SELECT id, min({MAY_WAIT}) OVER so_far AS all_may_wait
                                FROM mqlite_messages INDEXED BY mqlite_messages_active
                               WHERE queue = %(queue)s AND state = 'active' AND blocked = 0
                                 AND priority = %(priority)s AND id > %(after)s
                                 AND (expires_at = 0 OR expires_at > %(now)s)
                              WINDOW so_far AS (ORDER BY id ROWS UNBOUNDED PRECEDING)
                               LIMIT {LIMIT_IF_OPEN})
                       WHERE all_may_wait)
           AND state = 'active' AND blocked = 0
        RETURNING {MESSAGE_COLUMNS}
    """)

    # The queue's order does not apply, because the caller names the ids, but the group's does: a
    # deferred message that is not the head of its ordering group waits until the group is free.
    CLAIM_DEFERRED = Statement(f"""
        UPDATE mqlite_messages NOT INDEXED
           {LOCK}
         WHERE id IN (SELECT m.id
                        FROM json_each(%(ids)s) AS requested
                       CROSS JOIN mqlite_messages AS m ON m.id = requested.value
                       WHERE m.queue = %(queue)s AND {IS_OPEN}
                         AND m.state = 'deferred' AND m.blocked = 0
                         AND (m.expires_at = 0 OR m.expires_at > %(now)s)
                       LIMIT %(limit)s)
           AND state = 'deferred' AND blocked = 0
        RETURNING {MESSAGE_COLUMNS}
    """)

    # Served by mqlite_messages_active, like CLAIM.
    CLAIM_AND_DELETE = Statement(f"""
        DELETE FROM mqlite_messages NOT INDEXED
         WHERE id IN (SELECT id {FROM_HEADS}
                       ORDER BY priority DESC, id
                       LIMIT CASE WHEN {IS_OPEN} THEN {UP_TO_LARGE} ELSE 0 END)
           AND state = 'active' AND blocked = 0
        RETURNING {DELETED_COLUMNS}
    """)

    # A read, so that an idle worker never takes the write lock.
    CLAIMABLE = Statement(f"""
        SELECT q.name, {IS_LIMITED}
          FROM mqlite_queues AS q
         WHERE q.paused = 0
           AND EXISTS (SELECT 1 FROM mqlite_messages AS m
                        WHERE m.queue = q.name AND m.state = 'active' AND m.blocked = 0
                          AND (m.expires_at = 0 OR m.expires_at > %(now)s))
    """)

    # Returns only messages that still have the lease of that attempt; the others are settled or
    # lost.
    REPLAY_ATTEMPT = Statement(f"""
        SELECT {M_COLUMNS}
          FROM mqlite_receive_attempts AS a
         CROSS JOIN json_each(a.leases) AS lease
         CROSS JOIN mqlite_messages AS m ON m.id = json_extract(lease.value, '$[0]')
         WHERE a.queue = %(queue)s AND a.attempt_id = %(attempt_id)s AND a.expires_at > %(now)s
           AND m.lock_token = json_extract(lease.value, '$[1]')
           AND m.state = 'locked' AND m.locked_until > %(now)s
    """)
