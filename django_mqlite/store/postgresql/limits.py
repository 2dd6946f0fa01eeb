"""Read the limits of queues and their use, and take tokens from the bucket of a rate."""

from dataclasses import replace

from ...limits import UNLIMITED, QueueLimits
from ..base.postgresql import PostgreSQL
from ..base.rules import IS_LIMITED, OF_WORKER
from ..base.statement import Statement
from ..common import limits as common
from ..common.holds import HOLDS_OF_QUEUE
from ..common.limits import LIMIT_COLUMNS, OPTION_COLUMNS, queue_limits

# NO KEY, because storing a message locks the key of its queue. After a wait, the inner query has
# the newest row, and the outer one reads the time. The snapshot is too old to count the leases.
LIMITED_QUEUE = f"""
    SELECT mqlite_now(), *, 0, NULL
      FROM (SELECT {OPTION_COLUMNS}
              FROM mqlite_queues
             WHERE name = %(queue)s AND {IS_LIMITED}
               FOR NO KEY UPDATE"""


class Limits(PostgreSQL, common.Limits):
    LIMITS = Statement(f"""
        SELECT name, {LIMIT_COLUMNS}
          FROM mqlite_queues
         WHERE name = ANY (%(queues)s::text[])
    """)

    LOCK_LIMITS = Statement(f"{LIMITED_QUEUE}) AS locked")

    LOCK_FREE_LIMITS = Statement(f"{LIMITED_QUEUE} SKIP LOCKED) AS locked")

    # An expired lease whose row is in use may be one that is renewed at this moment: the renewal
    # began in time and is not committed. The other rows are locked, so their leases cannot be
    # renewed. One snapshot counts both kinds and the holds, or a renewal or a discard that commits
    # in between would be missed.
    COUNT_HELD = Statement(f"""
        WITH ended AS MATERIALIZED (
            SELECT id FROM mqlite_messages
             WHERE queue = %(queue)s AND state = 'locked' AND locked_until <= %(now)s
               AND NOT {OF_WORKER}
               FOR NO KEY UPDATE SKIP LOCKED)
        SELECT (SELECT count(*) FROM mqlite_messages WHERE queue = %(queue)s AND state = 'locked')
               - (SELECT count(*) FROM ended)
               + (SELECT {HOLDS_OF_QUEUE} FROM mqlite_queues WHERE name = %(queue)s)
    """)

    def limits_for_claim(self, queue: str, *, now: int, wait: bool = True) -> QueueLimits | None:
        """Return the limits of the queue; no other claim changes their use before the commit.

        The row of a queue with limits is locked. The leases are counted after that, at the time
        after the wait. Without `wait`, a row that is in use gives no limits, and so nothing to
        claim within.
        """
        row = (self.LOCK_LIMITS if wait else self.LOCK_FREE_LIMITS).one(
            self.connection, queue=queue
        )
        if row is None:
            return UNLIMITED if self.store.queues.queue_exists(queue) else None
        now = max(now, row[0])
        limits = queue_limits(row[1:], now=now)
        if limits.max_in_flight == 0:
            return limits
        return replace(
            limits, in_flight=self.COUNT_HELD.value(self.connection, queue=queue, now=now)
        )
