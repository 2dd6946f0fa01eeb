"""The statements for claims on PostgreSQL.

They call mqlite_now(), mqlite_try_lock() and mqlite_lock_all(), which can be read in
schema/postgresql/core.sql. A worker usually claims with store/round_trip.py instead.
"""

from ..base.postgresql import M_COLUMNS, PostgreSQL
from ..base.postgresql_locks import ATTEMPTS, GROUPS, lock_names
from ..base.rows import MessageRow
from ..base.rules import IS_LARGE, IS_LIMITED, MAY_WAIT
from ..base.statement import Statement
from . import common

# A sum above 63 bits is an error: a single row from another program would make every claim fail.
NEXT_DELIVERY_COUNT = "least(m.delivery_count, 9223372036854775806) + 1"

# As in the SQLite store: a queue without limits needs no other statement.
IS_OPEN = f"""(SELECT NOT paused AND
                                   (%(within_limits)s OR NOT {IS_LIMITED})
                              FROM mqlite_queues WHERE name = %(queue)s)"""
"""The condition that messages of the queue can be claimed."""

# The lease begins when the message is taken: the transaction may have waited for the messages that
# it settles. The time of limits, which is that of their tokens, is read after the wait for them.
TAKEN_AT = """CASE WHEN %(within_limits)s THEN %(now)s::bigint
                    ELSE greatest(%(now)s::bigint, mqlite_now()) END AS at"""

LOCK = f"""SET state = 'locked',
           locked_at = taken.at,
           locked_until = taken.at + coalesce(
               %(lock_duration)s::bigint,
               (SELECT lock_duration_ms FROM mqlite_queues WHERE name = m.queue)),
           lock_token = %(secret)s || lpad(to_hex(m.id), 16, '0'),
           locked_by = %(worker)s,
           delivery_count = {NEXT_DELIVERY_COUNT}"""
"""The columns that a claim sets. The id makes each token valid for one message of the batch."""

TAKEN = "(SELECT array_agg(id) AS ids, max(at) AS at FROM taken) AS taken"

FOLLOWS_LARGE = """EXISTS (
            SELECT FROM heads AS large
             WHERE large.is_large AND (large.priority, heads.id) > (heads.priority, large.id))"""
"""The condition that a row of `heads` comes after a large one in claim order."""

# The delivery is counted, although the row that stores the count is deleted.
DELETED_COLUMNS = (
    M_COLUMNS.replace(" m.delivery_count,", f" {NEXT_DELIVERY_COUNT},")
    .replace(" m.locked_at,", " %(now)s::bigint,")
    .replace(
        " m.locked_until,",
        " %(now)s + (SELECT lock_duration_ms FROM mqlite_queues WHERE name = %(queue)s),",
    )
)


class PostgreSQLClaim(PostgreSQL, common.Claim):
    # Served by mqlite_messages_active (queue, blocked, priority DESC, id) WHERE state = 'active'.
    #
    # SKIP LOCKED passes over the messages that another claim is taking at this moment. Without it
    # this claim would wait for the other one, and then take the same messages again. MATERIALIZED
    # runs the subquery once; its locks keep the rows as they are until they are updated.
    CLAIM = Statement(f"""
        WITH heads AS MATERIALIZED (
            SELECT id, priority, {IS_LARGE} AS is_large, {TAKEN_AT}
              FROM mqlite_messages
             WHERE queue = %(queue)s AND state = 'active' AND NOT blocked
               AND (expires_at = 0 OR expires_at > %(now)s)
               AND (%(with_large)s OR NOT {IS_LARGE})
               AND {IS_OPEN}
             ORDER BY priority DESC, id
             LIMIT %(limit)s
               FOR NO KEY UPDATE SKIP LOCKED),
        taken AS (SELECT id, at FROM heads WHERE NOT {FOLLOWS_LARGE})
        UPDATE mqlite_messages AS m
           {LOCK}
          FROM {TAKEN}
         WHERE m.id = ANY (taken.ids) AND m.state || '' = 'active' AND NOT m.blocked
        RETURNING {M_COLUMNS}
    """)

    # Served by mqlite_messages_active, like CLAIM; with "priority =", the primary key would also
    # have the order. It stops at the first message that may not wait, and locks no later row.
    PREFETCH = Statement(f"""
        WITH following AS MATERIALIZED (
            SELECT id, bool_and({MAY_WAIT}) OVER so_far AS all_may_wait
              FROM mqlite_messages
             WHERE queue = %(queue)s AND state = 'active' AND NOT blocked
               AND priority BETWEEN %(priority)s AND %(priority)s AND id > %(after)s
               AND (expires_at = 0 OR expires_at > %(now)s)
               AND {IS_OPEN}
            WINDOW so_far AS (ORDER BY priority DESC, id ROWS UNBOUNDED PRECEDING)
             ORDER BY priority DESC, id
             LIMIT %(limit)s),
        taken AS MATERIALIZED (
            SELECT id, {TAKEN_AT}
              FROM mqlite_messages
             WHERE id = ANY (ARRAY(SELECT id FROM following WHERE all_may_wait))
               AND queue || '' = %(queue)s AND state || '' = 'active' AND NOT blocked
               AND {MAY_WAIT}
               FOR NO KEY UPDATE SKIP LOCKED)
        UPDATE mqlite_messages AS m
           {LOCK}
          FROM {TAKEN}
         WHERE m.id = ANY (taken.ids) AND m.state || '' = 'active' AND NOT m.blocked
        RETURNING {M_COLUMNS}
    """)

    # The queue's order does not apply, because the caller names the ids, but the group's does: a
    # deferred message that is not the head of its ordering group waits until the group is free.
    CLAIM_DEFERRED = Statement(f"""
        WITH taken AS MATERIALIZED (
            SELECT m.id, {TAKEN_AT}
              FROM unnest(%(ids)s::bigint[]) WITH ORDINALITY AS requested (id, place)
             CROSS JOIN LATERAL (
                   SELECT id FROM mqlite_messages
                    WHERE id = requested.id AND queue = %(queue)s
                      AND state || '' = 'deferred' AND NOT blocked
                      AND (expires_at = 0 OR expires_at > %(now)s)
                      FOR NO KEY UPDATE SKIP LOCKED) AS m
             WHERE {IS_OPEN}
             ORDER BY place
             LIMIT %(limit)s)
        UPDATE mqlite_messages AS m
           {LOCK}
          FROM {TAKEN}
         WHERE m.id = ANY (taken.ids) AND m.state || '' = 'deferred' AND NOT m.blocked
        RETURNING {M_COLUMNS}
    """)

    # Served by mqlite_messages_active, like CLAIM. Deleting the head of an ordering group needs the
    # lock of the group. A group whose lock is taken is passed over: waiting for it with the row
    # locked could be a deadlock.
    CLAIM_AND_DELETE = Statement(f"""
        WITH heads AS MATERIALIZED (
            SELECT id, priority, {IS_LARGE} AS is_large FROM mqlite_messages
             WHERE queue = %(queue)s AND state = 'active' AND NOT blocked
               AND (expires_at = 0 OR expires_at > %(now)s)
               AND {IS_OPEN}
               AND (line IS NULL OR mqlite_try_lock({GROUPS}, queue, line))
             ORDER BY priority DESC, id
             LIMIT %(limit)s
               FOR UPDATE SKIP LOCKED),
        taken AS (SELECT id FROM heads WHERE NOT {FOLLOWS_LARGE})
        DELETE FROM mqlite_messages AS m
         WHERE m.id = ANY (ARRAY(SELECT id FROM taken))
           AND m.state || '' = 'active' AND NOT m.blocked
        RETURNING {DELETED_COLUMNS}
    """)

    # Not EXISTS(), which the planner may turn into a join that reads the whole backlog.
    CLAIMABLE = Statement(f"""
        SELECT q.name, {IS_LIMITED}
          FROM mqlite_queues AS q
         WHERE NOT q.paused
           AND (SELECT true FROM mqlite_messages AS m
                 WHERE m.queue = q.name AND m.state = 'active' AND NOT m.blocked
                   AND (m.expires_at = 0 OR m.expires_at > %(now)s)
                 ORDER BY priority DESC, id
                 LIMIT 1)
    """)

    # Returns only messages that still have the lease of that attempt; the others are settled or
    # lost.
    REPLAY_ATTEMPT = Statement(f"""
        SELECT {M_COLUMNS}
          FROM mqlite_receive_attempts AS a
         CROSS JOIN json_array_elements(a.leases::json) AS lease
         CROSS JOIN LATERAL (SELECT {M_COLUMNS} FROM mqlite_messages AS m
                              WHERE id = (lease ->> 0)::bigint OFFSET 0) AS m
         WHERE a.queue = %(queue)s AND a.attempt_id = %(attempt_id)s AND a.expires_at + 0 > %(now)s
           AND m.lock_token = lease ->> 1
           AND m.state = 'locked' AND m.locked_until > %(now)s
    """)

    def replay_attempt(self, queue: str, attempt_id: str, *, now: int) -> list[MessageRow] | None:
        """Lock the attempt, so that a second claim with its id waits for the first to commit."""
        lock_names(self.connection, ATTEMPTS, [(queue, attempt_id)])
        return super().replay_attempt(queue, attempt_id, now=now)
