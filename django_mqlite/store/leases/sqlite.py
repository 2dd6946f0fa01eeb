"""The statements for leases on SQLite."""

from collections.abc import Sequence

from ...types import Lease
from ..base.fence import HAS_LEASE, SQLITE_BATCH_FENCE, SQLITE_HAS_ANY_LEASE
from ..base.rows import Released
from ..base.rules import BATCH_ROWS, CRASHED_AGAIN, LIMITS_LEASES, OF_WORKER
from ..base.sqlite import SQLite
from ..base.statement import Statement
from ..settle.sqlite import APPEND_ERROR
from . import common
from .common import NO_LEASE

RELEASED_COLUMNS = ", ".join(Released._fields)
"""The columns returned by statements that end leases or messages."""

# The entry of `errors` for a delivery that ends without a settle.
APPEND_FAILED_DELIVERY = f"""{APPEND_ERROR} json_object(
                   'class', %(error_class)s,
                   'message', %(reason)s,
                   'delivery', m.delivery_count,
                   'worker', m.locked_by,
                   'started_at', m.locked_at,
                   'failed_at', %(now)s))"""

# Shared by every statement that ends a lease without a settle. The delivery was counted when it was
# claimed, so a message whose worker dies each time still reaches its limit. A statement that uses
# this text defines `at_limit` (true if no delivery is left) for the row `m`.
RECORD_END = f"""finished_at = CASE WHEN at_limit THEN %(now)s ELSE 0 END,
           dead_letter_reason = CASE WHEN at_limit THEN 'MaxDeliveryCountExceeded' END,
           errors = {APPEND_FAILED_DELIVERY},
           {NO_LEASE}"""

END_LEASE = f"SET state = CASE WHEN at_limit THEN 'dead_lettered' ELSE 'active' END, {RECORD_END}"

# The exponent is limited so that a base of 100 years does not overflow.
CRASH_DELAY = f"""(SELECT min(backoff_base_ms << min(m.delivery_count - 1, 20), backoff_max_ms)
                     FROM mqlite_queues
                    WHERE name = m.queue AND {CRASHED_AGAIN} AND NOT at_limit)"""

# CROSS JOIN makes the queues the outer loop: otherwise the planner would read every lease.
# Join on `+target_id`: without the plus, SQLite 3.54 indexes this subquery and scans the messages.
LOCKED = """
                SELECT id AS target_id, length(e.body) AS size,
                       e.delivery_count >= coalesce(nullif(e.max_delivery_count, 0),
                                                    q.max_delivery_count) AS at_limit
                  FROM mqlite_queues AS q
                 CROSS JOIN mqlite_messages AS e INDEXED BY mqlite_messages_locked
                    ON e.queue = q.name
                 WHERE e.state = 'locked'"""

LIMIT = "coalesce(nullif(e.max_delivery_count, 0), q.max_delivery_count)"

INTERRUPTED_COLUMNS = RELEASED_COLUMNS.replace(
    "delivery_count", "delivery_count + (state = 'active' AND interruptions <= %(max_uncounted)s)"
)


class SQLiteLeases(SQLite, common.Leases):
    HELD = Statement(f"""
        SELECT m.id, m.queue, m.lock_token, m.line, m.message_id, m.subject, m.content_type,
               m.delivery_count, m.locked_by, m.locked_at, m.limit_key, m.cost,
               (SELECT {LIMITS_LEASES} FROM mqlite_queues WHERE name = m.queue)
          FROM mqlite_messages AS m NOT INDEXED
         WHERE {SQLITE_HAS_ANY_LEASE}
    """)

    def leases_in_use(
        self, leases: Sequence[Lease], *, to_delete: bool = False
    ) -> dict[Lease, int]:
        """Return no leases: with the write lock held, no other transaction holds a row."""
        return {}

    # max(): a renewal never shortens a lease that was granted for longer.
    RENEW = Statement(f"""
        UPDATE mqlite_messages NOT INDEXED
           SET locked_until = max(locked_until, %(now)s + max(%(at_least)s, coalesce(
                   %(lock_duration)s,
                   (SELECT lock_duration_ms FROM mqlite_queues WHERE name = queue))))
         WHERE {SQLITE_BATCH_FENCE}
        RETURNING queue, id, lock_token, locked_until
    """)

    # Follows the fenced settle of the message in the same transaction.
    KEEP_PROGRESS = Statement(
        "UPDATE mqlite_messages NOT INDEXED SET progress = %(progress)s WHERE id = %(id)s"
    )

    LATE_LEASES = Statement(f"""
        SELECT m.queue, m.id, m.lock_token, m.locked_until, q.lock_duration_ms
          FROM mqlite_queues AS q
         CROSS JOIN mqlite_messages AS m INDEXED BY mqlite_messages_locked ON m.queue = q.name
         WHERE m.state = 'locked' AND m.locked_until <= %(now)s AND {OF_WORKER}
    """)

    # Served by mqlite_messages_locked (queue, locked_until) WHERE state = 'locked', one seek per
    # queue.
    RELEASE_EXPIRED_LEASES = Statement(f"""
        UPDATE mqlite_messages AS m NOT INDEXED
           {END_LEASE},
               dead_letter_description =
                   CASE WHEN at_limit
                        THEN 'the lease of delivery ' || m.delivery_count || ' expired' END
          FROM (WITH due AS NOT MATERIALIZED ({LOCKED} AND e.locked_until <= %(now)s
                    AND e.id NOT IN (SELECT value FROM json_each(%(kept)s)))
                SELECT target_id, at_limit FROM due LIMIT {BATCH_ROWS})
         WHERE m.id = +target_id AND m.state = 'locked' AND m.locked_until <= %(now)s
        RETURNING {RELEASED_COLUMNS}
    """)

    # A worker that is known to be dead cannot settle, so its leases end before they expire. Few
    # messages are locked at the same time, so the worker's name needs no index.
    RELEASE_WORKER = Statement(f"""
        UPDATE mqlite_messages AS m NOT INDEXED
           SET state = CASE WHEN at_limit THEN 'dead_lettered'
                            WHEN {CRASH_DELAY} > 0 THEN 'scheduled' ELSE 'active' END,
               visible_at = coalesce(%(now)s + {CRASH_DELAY}, m.visible_at),
               {RECORD_END},
               dead_letter_description =
                   CASE WHEN at_limit
                        THEN 'the worker of delivery ' || m.delivery_count || ' died' END
          FROM (WITH due AS NOT MATERIALIZED ({LOCKED} AND e.locked_by = %(worker)s)
                SELECT target_id, at_limit FROM due LIMIT {BATCH_ROWS})
         WHERE m.id = +target_id AND m.state = 'locked' AND m.locked_by = %(worker)s
        RETURNING {RELEASED_COLUMNS}
    """)

    # A read of a worker's own leases. A settle that is not committed yet has ended no lease.
    ENDED_LEASES = Statement("""
        SELECT json_extract(lease.value, '$[1]'), m.dead_letter_reason
          FROM json_each(%(leases)s) AS lease
          LEFT JOIN mqlite_messages AS m NOT INDEXED ON m.id = json_extract(lease.value, '$[0]')
         WHERE m.lock_token IS NOT json_extract(lease.value, '$[1]')
            OR m.queue <> json_extract(lease.value, '$[2]')
    """)

    RELEASE_LEASE = Statement(f"""
        UPDATE mqlite_messages AS m NOT INDEXED
           {END_LEASE},
               dead_letter_description =
                   CASE WHEN at_limit
                        THEN 'the lease of delivery ' || m.delivery_count
                             || ' was released manually' END
          FROM (SELECT delivery_count >=
                           coalesce(nullif(mqlite_messages.max_delivery_count, 0),
                                    mqlite_queues.max_delivery_count) AS at_limit
                  FROM mqlite_messages JOIN mqlite_queues ON name = queue
                 WHERE id = %(id)s)
         WHERE {HAS_LEASE}
        RETURNING {RELEASED_COLUMNS}
    """)

    # The claim counted the delivery, and this statement undoes that: the message is not to blame
    # for a worker that has to stop. The limit is for a message that makes its worker stop each
    # time. The statement returns the count as it was during the delivery. IS TRUE leaves the join
    # as the only way to find a row.
    INTERRUPT = Statement(f"""
        UPDATE mqlite_messages AS m NOT INDEXED
           {END_LEASE},
               dead_letter_description =
                   CASE WHEN is_only THEN %(only_delivery)s
                        WHEN at_limit
                        THEN 'delivery ' || m.delivery_count || ' was interrupted, as were '
                             || m.interruptions || ' before' END,
               delivery_count = m.delivery_count - uncounted,
               interruptions = m.interruptions + 1
          FROM (SELECT e.id AS interrupted, {LIMIT} = 1 AS is_only,
                       e.interruptions < %(max_uncounted)s AND {LIMIT} > 1 AS uncounted,
                       {LIMIT} = 1 OR (e.interruptions >= %(max_uncounted)s
                                       AND e.delivery_count >= {LIMIT}) AS at_limit
                  FROM json_each(%(leases)s) AS lease
                 CROSS JOIN mqlite_messages AS e NOT INDEXED
                    ON e.id = json_extract(lease.value, '$[0]')
                  JOIN mqlite_queues AS q ON q.name = e.queue)
         WHERE m.id = interrupted AND ({SQLITE_BATCH_FENCE}) IS TRUE
        RETURNING {INTERRUPTED_COLUMNS}
    """)
