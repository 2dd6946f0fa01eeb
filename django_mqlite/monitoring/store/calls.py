"""Find the running messages, and count the unfinished calls of tasks and the backlogs."""

import json
from collections import Counter
from collections.abc import Collection
from contextlib import suppress
from typing import NamedTuple, Protocol

from ...message import CELERY
from ...message.mail import MAIL
from ...message.task_properties import CELERY_OWN, WORKFLOW_ROLE
from ...store import FeatureStore
from ...store.base.postgresql import PostgreSQL
from ...store.base.rows import MessageStatus
from ...store.base.rules import COUNT_AHEAD_TO, IS_HELD, IS_PAUSED, OF_WORKER, TASK_TYPES
from ...store.base.sqlite import SQLite
from ...store.base.statement import Statement, Template
from ...store.base.subject import Subject
from ...types import LIST_MARK
from ...utils.validation import MAX_INTEGER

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


class Backlog(NamedTuple):
    """A queue's active and locked messages. `arrivals` counts them by their due period."""

    queue: str
    paused: bool
    ready: int
    running: int
    next_expires_at: int
    arrivals: Counter[int]


ACTIVE = "FROM mqlite_messages WHERE queue = q.name AND state = 'active'"
LOCKED = "FROM mqlite_messages WHERE queue = q.name AND state = 'locked'"
CLAIM_ORDER = ORDERS["active"]
BY_PERIOD = "SELECT visible_at / %(period_ms)s AS period, count(*) AS messages"


CLAIMABLE = """FROM mqlite_messages
                WHERE queue = %(queue)s AND state = 'active' AND blocked = false"""


IN_LIST = f"LIKE '%%{LIST_MARK}%%'"

FIRST_MEMBERS = f"""SELECT min(member.id)
                  FROM mqlite_queues AS own CROSS JOIN mqlite_messages AS member
                 WHERE member.queue = own.name AND member.state = 'locked'
                   AND member.lock_token {IN_LIST}
                 GROUP BY rtrim(member.lock_token, '0123456789abcdef')"""
"""The first message of each running list."""


class RunningMessage(NamedTuple):
    """A message under a lease. `task` is None for a plain message."""

    id: int
    queue: str
    task: str | None
    locked_at: int
    is_run: int | None
    is_celery: int | None
    is_of_worker: int
    worker: str | None
    limit_key: str | None
    group_id: str | None
    progress: str | None
    group_waits_since: int | None

    @property
    def active_at(self) -> int:
        """The time of its claim, or of its last report of progress."""
        with suppress(LookupError, OverflowError, TypeError, ValueError):
            return max(self.locked_at, int(json.loads(self.progress or "{}")["updated_at"]))
        return self.locked_at


class CallGroup(NamedTuple):
    """The messages of a task, or the plain ones, among the first `limit` of a queue and state.

    `postponed` of them have had an uncounted retry. `first` and `first_postponed` are ids.
    """

    queue: str
    state: str
    task: str | None
    messages: int
    first: int
    postponed: int
    first_postponed: int | None
    content_type: str | None
    limit: int


class Calls(Subject, Protocol):
    GROUPS: Statement

    # The index of the active messages has visible_at, so only the rows of the locked ones are read.
    BACKLOGS: Statement = Template(f"""
        WITH counted AS MATERIALIZED (
            SELECT name, {IS_PAUSED} AS paused,
                   (SELECT count(*)
                      FROM (SELECT 1 {ACTIVE} ORDER BY {CLAIM_ORDER}
                             LIMIT %(limit)s) AS bounded) AS ready
              FROM mqlite_queues AS q
             WHERE name BETWEEN %(first)s AND %(last)s)
        SELECT name, paused, ready, (SELECT count(*) {LOCKED}),
               coalesce((SELECT expires_at {ACTIVE} ORDER BY {CLAIM_ORDER} LIMIT 1), 0),
               (SELECT CAST($json_agg($json_array(period, messages)) AS text)
                  FROM ({BY_PERIOD} {ACTIVE} AND visible_at >= %(since)s GROUP BY 1
                         UNION ALL
                        {BY_PERIOD} {LOCKED} AND visible_at >= %(since)s GROUP BY 1) AS periods)
          FROM counted AS q
         WHERE ready < %(limit)s
    """)

    def backlogs(
        self, queues: Collection[str], *, now: int, since: int, period_ms: int, limit: int
    ) -> list[Backlog]:
        """Return the backlogs of those queues that have fewer than `limit` active messages."""
        names = {"first": min(queues), "last": max(queues)}
        rows = self.BACKLOGS.all(
            self.connection, now=now, since=since, period_ms=period_ms, limit=limit, **names
        )
        backlogs = []
        for *facts, pairs in rows:
            arrivals: Counter[int] = Counter()
            for period, messages in json.loads(pairs or "[]"):
                arrivals[period] += messages
            backlogs.append(Backlog._make([*facts, arrivals]))
        return [backlog for backlog in backlogs if backlog.queue in queues]

    # Reads the ids from the index, and the rows of 500 of them. The multiplication shuffles the
    # ids: every n-th message could be of the same task, if a request enqueues several.
    SAMPLE: Statement = Statement(f"""
        WITH ahead AS MATERIALIZED (
            SELECT id, priority FROM (SELECT id, priority {CLAIMABLE} AND priority > %(priority)s
                                       ORDER BY priority DESC, id LIMIT %(limit)s) AS higher
             UNION ALL
            SELECT id, priority FROM (SELECT id, priority {CLAIMABLE} AND priority = %(priority)s
                                         AND id < %(id)s
                                       ORDER BY id LIMIT %(limit)s) AS earlier),
             chosen AS MATERIALIZED (
            SELECT id FROM (SELECT id FROM ahead ORDER BY priority DESC, id LIMIT %(limit)s) AS next
             ORDER BY id %% 10007 * 6185 %% 10007 LIMIT 500)
        SELECT (SELECT {TASK} FROM mqlite_messages AS m WHERE m.id = chosen.id),
               (SELECT limit_key FROM mqlite_messages AS m WHERE m.id = chosen.id)
          FROM chosen
    """)

    def sample(
        self, queue: str, *, before: MessageStatus | None
    ) -> list[tuple[str | None, str | None]]:
        """Return the task and limit key of some of the next COUNT_AHEAD_TO claimable messages."""
        priority, id = (before.priority, before.id) if before else (-MAX_INTEGER, MAX_INTEGER)
        return self.SAMPLE.all(
            self.connection, queue=queue, priority=priority, id=id, limit=COUNT_AHEAD_TO
        )

    def groups(self, states: Collection[str], *, limit: int) -> list[CallGroup]:
        """Group about `limit` messages of each of these states by queue and task."""
        chosen = {state: state in states for state in ORDERS}
        return list(map(CallGroup._make, self.GROUPS.all(self.connection, limit=limit, **chosen)))

    # Few messages are locked at the same time.
    LONGEST_RUNNING: Statement = Template(f"""
        SELECT m.id, m.queue, {TASK}, m.locked_at,
               CAST(m.properties AS TEXT) LIKE '%%"{WORKFLOW_ROLE}":%%"run"%%',
               m.content_type = '{CELERY}', {OF_WORKER}, m.locked_by, m.limit_key,
               m.group_id,
               CAST(m.progress AS TEXT),
               (SELECT $greatest(visible_at, enqueued_at) FROM mqlite_messages
                 WHERE queue = m.queue AND line = m.line AND $blocked ORDER BY id LIMIT 1)
          FROM mqlite_queues AS q
         CROSS JOIN mqlite_messages AS m
         WHERE m.queue = q.name AND m.state = 'locked' AND {IS_HELD}
           AND (m.lock_token NOT {IN_LIST} OR m.id = %(id)s OR m.id IN ({FIRST_MEMBERS}))
         ORDER BY m.locked_at, m.id
         LIMIT %(limit)s
    """)

    def longest_running(self, *, now: int, limit: int = 1_000, id: int = 0) -> list[RunningMessage]:
        """Return the messages that were claimed first; of a list, only its first one and `id`."""
        rows = self.LONGEST_RUNNING.all(self.connection, now=now, limit=limit, id=id)
        return list(map(RunningMessage._make, rows))


SQLITE_GROUPS = groups_text(
    f"""CROSS JOIN mqlite_messages AS m NOT INDEXED
             ON m.id IN (SELECT id {IN_ORDER} LIMIT {SHARE})"""
)


class SQLiteCalls(SQLite, Calls):
    GROUPS = Statement(SQLITE_GROUPS)


# The inner LIMIT changes no result. Without it, the planner expects to read a tenth of a large
# backlog, and that estimate triggers JIT compilation.
POSTGRESQL_GROUPS = groups_text(
    f"""CROSS JOIN LATERAL (
            SELECT id, subject, content_type, reply_to, uncounted_retries
              FROM (SELECT id, subject, content_type, reply_to, uncounted_retries
                      {IN_ORDER} LIMIT 1 + %(limit)s) AS bounded
             LIMIT {SHARE}) AS m"""
)


class PostgreSQLCalls(PostgreSQL, Calls):
    GROUPS = Statement(POSTGRESQL_GROUPS)


calls_store = FeatureStore[Calls](SQLiteCalls, PostgreSQLCalls)
