"""The statements for leases on PostgreSQL."""

from collections.abc import Sequence

from ...types import Lease
from ..base.fence import HAS_LEASE, POSTGRESQL_BATCH_FENCE, POSTGRESQL_HAS_ANY_LEASE
from ..base.postgresql import IN_ANY_QUEUE, PostgreSQL
from ..base.postgresql_locks import GROUP_IS_FREE
from ..base.rows import Released
from ..base.rules import CRASHED_AGAIN, LIMITS_LEASES, OF_WORKER
from ..base.statement import Statement
from ..settle.postgresql import APPEND_ERROR
from . import common
from .common import NO_LEASE

# The rows that are not in use stay locked, so the statements that follow do not wait for them.
LEASES_IN_USE = """
    SELECT lease.queue, lease.id, lease.token,
           CASE WHEN m.lock_token = lease.token THEN m.locked_until ELSE 0 END
      FROM unnest(%(ids)s::bigint[], %(tokens)s::text[], %(queues)s::text[])
           AS lease (id, token, queue)
     CROSS JOIN LATERAL (SELECT id, lock_token, locked_until FROM mqlite_messages
                          WHERE id = lease.id OFFSET 0) AS m
     WHERE m.id NOT IN (SELECT id FROM mqlite_messages WHERE id = ANY (%(ids)s::bigint[])
                        """

RELEASED_COLUMNS = ", ".join(f"m.{column}" for column in Released._fields)
"""The columns returned by statements that end leases or messages."""

# The entry of `errors` for a delivery that ends without a settle.
APPEND_FAILED_DELIVERY = f"""{APPEND_ERROR}jsonb_build_object(
                   'class', %(error_class)s::text,
                   'message', %(reason)s::text,
                   'delivery', m.delivery_count,
                   'worker', m.locked_by,
                   'started_at', m.locked_at,
                   'failed_at', %(now)s::bigint))"""

LIMIT = """coalesce(nullif(m.max_delivery_count, 0),
                   (SELECT max_delivery_count FROM mqlite_queues WHERE name = m.queue))"""

AT_LIMIT = f"m.delivery_count >= {LIMIT}"
"""The condition that the message `m` has had its last delivery."""

# Shared by every statement that ends a lease without a settle. The delivery was counted when it was
# claimed, so a message whose worker dies each time still reaches its limit.
RECORD_END = f"""finished_at = CASE WHEN {AT_LIMIT} THEN %(now)s ELSE 0 END,
           dead_letter_reason = CASE WHEN {AT_LIMIT} THEN 'MaxDeliveryCountExceeded' END,
           errors = {APPEND_FAILED_DELIVERY},
           {NO_LEASE}"""

END_LEASE = f"SET state = CASE WHEN {AT_LIMIT} THEN 'dead_lettered' ELSE 'active' END, {RECORD_END}"

# The exponent is limited so that a base of 100 years does not overflow.
CRASH_DELAY = f"""(
        SELECT least(backoff_base_ms << least(m.delivery_count - 1, 20)::int, backoff_max_ms)
          FROM mqlite_queues WHERE name = m.queue AND {CRASHED_AGAIN} AND NOT {AT_LIMIT})"""

IS_COUNTED = f"(m.interruptions >= %(max_uncounted)s OR {LIMIT} = 1)"

INTERRUPTED_AT_LIMIT = f"{IS_COUNTED} AND {AT_LIMIT}"

END_INTERRUPTED_LEASE = END_LEASE.replace(AT_LIMIT, INTERRUPTED_AT_LIMIT)

INTERRUPTED_COLUMNS = RELEASED_COLUMNS.replace(
    "m.delivery_count",
    "m.delivery_count + (m.state = 'active' AND m.interruptions <= %(max_uncounted)s)::int",
)


class PostgreSQLLeases(PostgreSQL, common.Leases):
    HELD = Statement(f"""
        SELECT m.id, m.queue, m.lock_token, m.line, m.message_id, m.subject, m.content_type,
               m.delivery_count, m.locked_by, m.locked_at, m.limit_key, m.cost,
               (SELECT {LIMITS_LEASES} FROM mqlite_queues WHERE name = m.queue)
          FROM mqlite_messages AS m
         WHERE {POSTGRESQL_HAS_ANY_LEASE}
    """)

    IN_USE_TO_UPDATE = Statement(f"{LEASES_IN_USE}FOR NO KEY UPDATE SKIP LOCKED)")

    IN_USE_TO_DELETE = Statement(f"{LEASES_IN_USE}FOR UPDATE SKIP LOCKED)")

    def leases_in_use(
        self, leases: Sequence[Lease], *, to_delete: bool = False
    ) -> dict[Lease, int]:
        statement = self.IN_USE_TO_DELETE if to_delete else self.IN_USE_TO_UPDATE
        rows = statement.all(self.connection, **self.lease_values(leases))
        return {
            Lease(queue=queue, id=id, lock_token=token): until for queue, id, token, until in rows
        }

    # Returns the time after the last wait. A lost lease must not lock the row of the next delivery.
    LOCK_LEASES = Statement(f"""
        SELECT greatest(%(now)s, mqlite_now())
          FROM (SELECT count(*)
                  FROM (SELECT id FROM mqlite_messages AS m
                         WHERE {POSTGRESQL_BATCH_FENCE}
                         ORDER BY id
                           FOR NO KEY UPDATE) AS locked) AS finished
    """)

    def _lock_leases(self, leases: Sequence[Lease], *, now: int) -> int:
        return int(self.LOCK_LEASES.value(self.connection, now=now, **self.lease_values(leases)))

    # Greatest: a renewal never shortens a lease that was granted for longer.
    RENEW = Statement(f"""
        UPDATE mqlite_messages AS m
           SET locked_until = greatest(
                   m.locked_until,
                   %(now)s + greatest(%(at_least)s::bigint, coalesce(
                       %(lock_duration)s::bigint,
                       (SELECT lock_duration_ms FROM mqlite_queues WHERE name = m.queue))))
         WHERE {POSTGRESQL_BATCH_FENCE}
        RETURNING m.queue, m.id, m.lock_token, m.locked_until
    """)

    def renew(
        self, leases: Sequence[Lease], *, now: int, lock_duration: int | None, at_least: int = 0
    ) -> dict[Lease, int]:
        now = self._lock_leases(leases, now=now)
        return super().renew(leases, now=now, lock_duration=lock_duration, at_least=at_least)

    def set_progress(self, lease: Lease, progress: str, *, now: int) -> bool:
        return super().set_progress(lease, progress, now=self._lock_leases([lease], now=now))

    # Follows the fenced settle of the message in the same transaction.
    KEEP_PROGRESS = Statement(
        "UPDATE mqlite_messages SET progress = %(progress)s::json WHERE id = %(id)s"
    )

    LATE_LEASES = Statement(f"""
        SELECT queue, id, lock_token, locked_until,
               (SELECT lock_duration_ms FROM mqlite_queues WHERE name = queue)
          FROM mqlite_messages
         WHERE {IN_ANY_QUEUE} AND state = 'locked'
           AND locked_until BETWEEN %(since)s AND %(now)s AND {OF_WORKER}
         ORDER BY queue, locked_until
    """)

    # Served by mqlite_messages_locked (queue, locked_until) WHERE state = 'locked'. A sweep never
    # waits: it leaves out rows and ordering groups that another transaction uses, so several
    # reapers share the work, and an open transaction delays only its own messages.
    RELEASE_EXPIRED_LEASES = Statement(f"""
        UPDATE mqlite_messages AS m
           {END_LEASE},
               dead_letter_description =
                   CASE WHEN {AT_LIMIT}
                        THEN 'the lease of delivery ' || m.delivery_count || ' expired' END
         WHERE m.id = ANY (ARRAY(
                   SELECT id FROM mqlite_messages AS e
                    WHERE {IN_ANY_QUEUE} AND state = 'locked'
                      AND locked_until BETWEEN %(since)s AND %(now)s
                      AND id <> ALL (%(kept)s::bigint[]) AND {GROUP_IS_FREE}
                    ORDER BY queue, locked_until
                    LIMIT %(limit)s
                      FOR NO KEY UPDATE SKIP LOCKED))
           AND m.state || '' = 'locked' AND m.locked_until <= %(now)s
        RETURNING {RELEASED_COLUMNS}
    """)

    # A worker that is known to be dead cannot settle, so its leases end before they expire. Few
    # messages are locked at the same time, so the worker's name needs no index.
    RELEASE_WORKER = Statement(f"""
        UPDATE mqlite_messages AS m
           SET state = CASE WHEN {AT_LIMIT} THEN 'dead_lettered'
                            WHEN {CRASH_DELAY} > 0 THEN 'scheduled' ELSE 'active' END,
               visible_at = coalesce(%(now)s + {CRASH_DELAY}, m.visible_at),
               {RECORD_END},
               dead_letter_description =
                   CASE WHEN {AT_LIMIT}
                        THEN 'the worker of delivery ' || m.delivery_count || ' died' END
         WHERE m.id = ANY (ARRAY(
                   SELECT id FROM mqlite_messages AS e
                    WHERE state = 'locked' AND locked_by = %(worker)s AND {GROUP_IS_FREE}
                    LIMIT %(limit)s
                      FOR NO KEY UPDATE SKIP LOCKED))
           AND m.state || '' = 'locked' AND m.locked_by = %(worker)s
        RETURNING {RELEASED_COLUMNS}
    """)

    # A read of a worker's own leases. A settle that is not committed yet has ended no lease.
    ENDED_LEASES = Statement("""
        SELECT lease.token, m.dead_letter_reason
          FROM unnest(%(ids)s::bigint[], %(tokens)s::text[], %(queues)s::text[])
               AS lease (id, token, queue)
          LEFT JOIN LATERAL (SELECT queue, lock_token, dead_letter_reason FROM mqlite_messages
                              WHERE id = lease.id OFFSET 0) AS m ON true
         WHERE m.lock_token IS DISTINCT FROM lease.token OR m.queue <> lease.queue
    """)

    RELEASE_LEASE = Statement(f"""
        UPDATE mqlite_messages AS m
           {END_LEASE},
               dead_letter_description =
                   CASE WHEN {AT_LIMIT}
                        THEN 'the lease of delivery ' || m.delivery_count
                             || ' was released manually' END
         WHERE {HAS_LEASE}
        RETURNING {RELEASED_COLUMNS}
    """)

    # The claim counted the delivery, and this statement undoes that: the message is not to blame
    # for a worker that has to stop. The limit is for a message that makes its worker stop each
    # time. The statement returns the count as it was during the delivery.
    INTERRUPT = Statement(f"""
        UPDATE mqlite_messages AS m
           {END_INTERRUPTED_LEASE},
               dead_letter_description =
                   CASE WHEN {LIMIT} = 1 THEN %(only_delivery)s::text
                        WHEN {INTERRUPTED_AT_LIMIT}
                        THEN 'delivery ' || m.delivery_count || ' was interrupted, as were '
                             || m.interruptions || ' before' END,
               delivery_count = m.delivery_count - (NOT {IS_COUNTED})::int,
               interruptions = m.interruptions + 1
         WHERE {POSTGRESQL_BATCH_FENCE}
        RETURNING {INTERRUPTED_COLUMNS}
    """)
