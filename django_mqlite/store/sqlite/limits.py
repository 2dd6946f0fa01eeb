"""Read the limits of queues and their use, and take tokens from the bucket of a rate."""

from ...limits import QueueLimits
from ..base.sqlite import SQLite
from ..base.statement import Statement
from ..common import limits as common
from ..common.limits import LIMIT_COLUMNS


class Limits(SQLite, common.Limits):
    LIMITS = Statement(f"""
        SELECT name, {LIMIT_COLUMNS}
          FROM mqlite_queues
         WHERE name IN (SELECT value FROM json_each(%(queues)s))
    """)

    def limits_for_claim(self, queue: str, *, now: int, wait: bool = True) -> QueueLimits | None:
        """Return the limits of the queue; no other claim changes their use before the commit.

        With the write lock held, there is nothing to `wait` for.
        """
        return self.limits_of([queue], now=now).get(queue)
