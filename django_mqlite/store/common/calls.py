"""Find the running messages, and count the unfinished calls of tasks."""

from collections.abc import Collection
from typing import Protocol

from ...message.mail import MAIL
from ...message.task_properties import CELERY_OWN, WORKFLOW_ROLE
from ..rows import CallGroup, RunningMessage
from ..rules import IS_HELD, TASK_TYPES
from ..statement import Statement
from .subject import Subject

ORDERS = {
    "active": "blocked, priority DESC, id",
    "locked": "locked_until, id",
    "scheduled": "visible_at, id",
    "deferred": "id",
}
"""The order of the index of each unfinished state, after the queue."""

TASK = f"""CASE WHEN (m.content_type IN {TASK_TYPES} OR m.content_type = '{MAIL}')
                    AND coalesce(m.reply_to, '') NOT IN {CELERY_OWN} THEN m.subject END"""

# No index has both state and task, so GROUPS reads rows, but only each queue's share of `limit`.
# If the share were computed in the LIMIT, PostgreSQL would estimate its cost once for each queue,
# and spend a second on JIT compilation even with empty tables.
SHARE_TABLE = """
    {state}_share (share) AS (
        SELECT 1 + %(limit)s / coalesce(nullif(count(*), 0), 1) FROM mqlite_queues AS used
         WHERE (SELECT id FROM mqlite_messages WHERE queue = used.name AND state = '{state}'
                 ORDER BY {order} LIMIT 1) IS NOT NULL)"""
SHARE = "(SELECT share FROM {state}_share)"
IN_ORDER = "FROM mqlite_messages WHERE queue = q.name AND state = '{state}' ORDER BY {order}"


def groups_text(join: str) -> str:
    """Return the text of GROUPS. `join` adds the first SHARE messages of queue `q` as `m`."""
    part = f"""
        SELECT q.name, '{{state}}', {TASK}, count(*), min(m.id),
               count(*) FILTER (WHERE m.uncounted_retries > 0),
               min(m.id) FILTER (WHERE m.uncounted_retries > 0), min(m.content_type), {SHARE}
          FROM mqlite_queues AS q {join}
         WHERE %({{state}})s
         GROUP BY 1, 3
    """
    shares = (SHARE_TABLE.format(state=state, order=order) for state, order in ORDERS.items())
    parts = (part.format(state=state, order=order) for state, order in ORDERS.items())
    return f"WITH {','.join(shares)}{'UNION ALL'.join(parts)}"


class Calls(Subject, Protocol):
    GROUPS: Statement

    def groups(self, states: Collection[str], *, limit: int) -> list[CallGroup]:
        """Group about `limit` messages of each of these states by queue and task."""
        chosen = {state: state in states for state in ORDERS}
        return list(map(CallGroup._make, self.GROUPS.all(self.connection, limit=limit, **chosen)))

    # Few messages are locked at the same time.
    LONGEST_RUNNING: Statement = Statement(f"""
        SELECT m.id, m.queue, {TASK}, m.locked_at,
               CAST(m.properties AS TEXT) LIKE '%%"{WORKFLOW_ROLE}":%%"run"%%'
          FROM mqlite_queues AS q
         CROSS JOIN mqlite_messages AS m
         WHERE m.queue = q.name AND m.state = 'locked' AND {IS_HELD}
         ORDER BY m.locked_at, m.id
         LIMIT %(limit)s
    """)

    def longest_running(self, *, now: int, limit: int) -> list[RunningMessage]:
        """Return the messages under a lease that were claimed first."""
        rows = self.LONGEST_RUNNING.all(self.connection, now=now, limit=limit)
        return list(map(RunningMessage._make, rows))
