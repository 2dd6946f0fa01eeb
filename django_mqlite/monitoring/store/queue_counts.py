"""Count the messages of queues by state, and find those that have waited longest."""

import json
from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Any, Protocol

from ...limits import QueueLimits
from ...message.task_properties import WORKFLOW_ROLE
from ...store import FeatureStore
from ...store.base.postgresql import PostgreSQL
from ...store.base.rules import UNFINISHED
from ...store.base.sqlite import SQLite
from ...store.base.statement import Connection, Statement, Template
from ...store.base.subject import Subject
from ...store.limits import LIMIT_COLUMNS, queue_limits
from ...types import BlockingHead, QueueStats
from .held_work import LAST_RESUME, DueWork, held_work_store, may_hold

RECENT_MS = 3_600_000
"""Dead letters that are newer are counted apart, unless they were stopped on purpose."""

type ReadySince = Callable[[str, DueWork], int | None]
"""A function that returns since when the due work of a queue could have started."""


class QueueCounts(Subject, Protocol):
    QUEUE_STATS: Statement
    STATS_OF_QUEUE: Statement
    BLOCKING_HEADS: Statement
    OLDEST_ENQUEUED_AT: Statement

    def queue_stats(
        self,
        name: str | None = None,
        *,
        now: int,
        finished: int = 0,
        ready_since: ReadySince = lambda queue, work: work.since,
    ) -> list[QueueStats]:
        """Return the number of messages per state of every queue, sorted by name, or of one.

        The counts of completed messages and of dead letters stop at `finished`, unless it is 0.
        """
        values = {"now": now, "recent": now - RECENT_MS, "finished": finished}
        if name is None:
            rows = self.QUEUE_STATS.all(self.connection, **values)
        else:
            rows = self.STATS_OF_QUEUE.all(self.connection, name=name, **values)
        return [_queue_stats(self.connection, row, ready_since, now=now) for row in rows]

    def blocking_heads(self, ids: Sequence[int]) -> dict[int, BlockingHead]:
        """Return the head that each blocked message waits for, by the id of the blocked one."""
        rows = self.BLOCKING_HEADS.all(self.connection, ids=self.array(ids))
        return {row[0]: blocking_head(row) for row in rows}

    def oldest_enqueued_at(self, queue: str) -> int | None:
        """Return the time at which the oldest active or locked message was enqueued, or None."""
        return self.OLDEST_ENQUEUED_AT.integer(self.connection, queue=queue)


def _queue_stats(
    connection: Connection, row: tuple[Any, ...], ready_since: ReadySince, *, now: int
) -> QueueStats:
    """Return a row of QUEUE_STATS as statistics."""
    name, claimable_json, blocked_json, scheduled_json, *counts_and_times = row
    locked, deferred, dead_letters, recent_dead_letters, completed, *others = counts_and_times
    scheduled_since, leased_since, last_resume, *limit_columns = others
    claimable, active_since = json.loads(claimable_json)
    blocked, oldest_blocked = json.loads(blocked_json)
    scheduled, retrying = json.loads(scheduled_json)
    limits = queue_limits(limit_columns, now=now)
    ready = claimable, active_since
    work, scheduled_since = due_work(connection, name, limits, ready, scheduled_since, last_resume)
    due_since = (ready_since(name, work), scheduled_since, leased_since)
    return QueueStats(
        queue=name,
        paused=limits.is_paused,
        counts={
            "active": claimable + blocked,
            "locked": locked,
            "scheduled": scheduled,
            "deferred": deferred,
            "dead_lettered": dead_letters,
            "completed": completed,
        },
        blocked=blocked,
        oldest_blocked=oldest_blocked,
        retrying=retrying or 0,
        recent_dead_letters=recent_dead_letters,
        due_since_ms=min((at for at in due_since if at is not None), default=None),
        limits=with_next_cost(limits, work),
        held_by_keys=work.held,
    )


def due_work(
    connection: Connection,
    queue: str,
    limits: QueueLimits,
    ready: tuple[int, int | None],
    scheduled_since: int | None,
    last_resume: int,
) -> tuple[DueWork, int | None]:
    """Judge the READY messages, and return since when a scheduled one is due and not held back."""
    (active, since), store = ready, held_work_store(connection)
    work = DueWork(0, since)
    if since is not None and may_hold(limits, since, last_resume):
        work = store.active_work(queue, limits, active=active)
    if scheduled_since is None:
        return work, None
    if not (limits.quota.cost_rates or may_hold(limits, scheduled_since, last_resume)):
        return work, scheduled_since
    scheduled = store.scheduled_work(queue, limits)
    return work._replace(cost=scheduled.cost) if work.since is None else work, scheduled.since


def with_next_cost(limits: QueueLimits, work: DueWork) -> QueueLimits:
    """Assume that the oldest message is next, if only a claim could tell whose turn it is."""
    is_unknown = limits.quota.cost_rates and not limits.next_cost
    return replace(limits, next_cost=work.cost) if is_unknown else limits


def blocking_head(row: tuple[Any, ...]) -> BlockingHead:
    """Return a row of BLOCKING_HEADS as a value."""
    blocked_id, blocked_since, id, state, visible_at, is_retry, is_waiting_run = row
    return BlockingHead(
        blocked_id=blocked_id,
        blocked_since_ms=blocked_since,
        id=id,
        state=state,
        visible_at_ms=visible_at,
        is_retry=bool(is_retry),
        is_waiting_run=bool(is_waiting_run),
    )


CLAIMABLE = "FROM mqlite_messages WHERE queue = name AND state = 'active' AND $unblocked"

# The number of claimable messages, and the start of the longest wait. A caller may have chosen a
# visible_at in the past. The index lacks enqueued_at, so all rows are read only in that case.
READY = f"""
    (SELECT CAST($json_array(ready, coalesce(
                (SELECT visible_at {CLAIMABLE} AND visible_at = since AND enqueued_at <= since
                  ORDER BY priority DESC, id LIMIT 1),
                (SELECT min($greatest(visible_at, enqueued_at)) {CLAIMABLE}))) AS text)
       FROM (SELECT count(*) AS ready, min(visible_at) AS since {CLAIMABLE}) AS due)"""

# An exact count has its own branch, because the order and the limit would slow it down.
DEAD_LETTERS, COMPLETED = (
    f"""CASE WHEN %(finished)s = 0
        THEN (SELECT count(*) FROM mqlite_messages WHERE queue = name AND state = '{state}')
        ELSE (SELECT count(*)
                FROM (SELECT 1 FROM mqlite_messages WHERE queue = name AND state = '{state}'
                       ORDER BY finished_at LIMIT %(finished)s) AS kept) END"""
    for state in ("dead_lettered", "completed")
)

# An ordinary task can pass any reason to Reject.
WAS_STOPPED = """dead_letter_reason = 'Discarded'
                    OR dead_letter_reason = 'Cancelled' AND error_class = 'Cancelled'"""

SHARED_COLUMNS = f"""
           (SELECT count(*) FROM mqlite_messages WHERE queue = name AND state = 'locked'),
           (SELECT count(*) FROM mqlite_messages WHERE queue = name AND state = 'deferred'),
           {DEAD_LETTERS},
           (SELECT count(*) FROM mqlite_messages
             WHERE queue = name AND state = 'dead_lettered' AND finished_at > %(recent)s
               AND ({WAS_STOPPED}) IS NOT TRUE),
           {COMPLETED},
           (SELECT visible_at FROM mqlite_messages
             WHERE queue = name AND state = 'scheduled' AND visible_at <= %(now)s AND $unblocked
             ORDER BY visible_at LIMIT 1),
           (SELECT locked_until FROM mqlite_messages
             WHERE queue = name AND state = 'locked' AND locked_until <= %(now)s
             ORDER BY locked_until LIMIT 1),
           {LAST_RESUME}, {LIMIT_COLUMNS}"""

# Each subquery reads one partial index. Where an index answers two questions, json_array() returns
# both, because a second subquery would read it again.
#
# The two columns after the counts, and the second value of the first column, are the earliest times
# at which a message became due. For active messages it is the smallest visible_at of any priority,
# so that a starving message of low priority is noticed. Due schedules and expired leases count too:
# they wait for a reaper, and without one nothing else would show it.
SQLITE_COLUMNS = f"""
           name, {READY},
           (SELECT json_array(count(*), min(id)) FROM mqlite_messages
             WHERE queue = name AND state = 'active' AND blocked = 1),
           (SELECT json_array(count(*), sum(delivery_count > 0)) FROM mqlite_messages
             WHERE queue = name AND state = 'scheduled'),
           {SHARED_COLUMNS}"""


class SQLiteQueueCounts(SQLite, QueueCounts):
    QUEUE_STATS = Template(f"SELECT {SQLITE_COLUMNS} FROM mqlite_queues ORDER BY name")

    STATS_OF_QUEUE = Template(f"SELECT {SQLITE_COLUMNS} FROM mqlite_queues WHERE name = %(name)s")

    # Finds the blocked messages by id, and each head by mqlite_messages_head (queue, line).
    BLOCKING_HEADS = Template(f"""
        SELECT b.id, $greatest(b.visible_at, b.enqueued_at), h.id, h.state, h.visible_at,
               h.delivery_count > 0, h.delivery_count + h.uncounted_retries = 0
               AND (h.state = 'deferred' OR h.state = 'scheduled' AND h.errors IS NOT NULL)
               AND instr(h.properties, '"{WORKFLOW_ROLE}"') > 0
          FROM json_each(%(ids)s) AS chosen
         CROSS JOIN mqlite_messages AS b ON b.id = chosen.value
         CROSS JOIN mqlite_messages AS h ON h.queue = b.queue AND h.line = b.line
         WHERE h.id <> b.id AND h.blocked = 0
           AND h.{UNFINISHED}
    """)

    # The message with the smallest id is the oldest, because `enqueued_at` increases with the id.
    # The plus keeps SQLite from walking all messages by their ids.
    OLDEST_ENQUEUED_AT = Statement("""
        SELECT enqueued_at FROM mqlite_messages NOT INDEXED
         WHERE id = (SELECT min(id)
                       FROM (SELECT min(+id) AS id FROM mqlite_messages
                              WHERE queue = %(queue)s AND state = 'active'
                              UNION ALL
                             SELECT min(+id) FROM mqlite_messages
                              WHERE queue = %(queue)s AND state = 'locked'))
    """)


# The same values as SQLITE_COLUMNS, from the same indexes.
POSTGRESQL_COLUMNS = f"""
           name, {READY},
           (SELECT json_build_array(count(*), min(+id))::text FROM mqlite_messages
             WHERE queue = name AND state = 'active' AND blocked),
           (SELECT json_build_array(count(*), count(*) FILTER (WHERE delivery_count > 0))::text
              FROM mqlite_messages WHERE queue = name AND state = 'scheduled'),
           {SHARED_COLUMNS}"""


class PostgreSQLQueueCounts(PostgreSQL, QueueCounts):
    QUEUE_STATS = Template(f"SELECT {POSTGRESQL_COLUMNS} FROM mqlite_queues ORDER BY name")

    STATS_OF_QUEUE = Template(
        f"SELECT {POSTGRESQL_COLUMNS} FROM mqlite_queues WHERE name = %(name)s"
    )

    # Finds the blocked messages by id, and each head by mqlite_messages_head (queue, line).
    BLOCKING_HEADS = Template(f"""
        SELECT b.id, $greatest(b.visible_at, b.enqueued_at), h.id, h.state, h.visible_at,
               h.delivery_count > 0, h.delivery_count + h.uncounted_retries = 0
               AND (h.state = 'deferred' OR h.state = 'scheduled' AND h.errors IS NOT NULL)
               AND strpos(h.properties::text, '"{WORKFLOW_ROLE}"') > 0
          FROM mqlite_messages AS b
          JOIN mqlite_messages AS h ON h.queue = b.queue AND h.line = b.line
         WHERE b.id = ANY(%(ids)s::bigint[]) AND h.id <> b.id AND NOT h.blocked
           AND h.{UNFINISHED}
    """)

    # The message with the smallest id is the oldest, because `enqueued_at` increases with the id.
    # The plus keeps PostgreSQL from walking all messages by their ids.
    OLDEST_ENQUEUED_AT = Statement("""
        SELECT enqueued_at FROM mqlite_messages
         WHERE id = (SELECT min(id)
                       FROM (SELECT min(+id) AS id FROM mqlite_messages
                              WHERE queue = %(queue)s AND state = 'active'
                              UNION ALL
                             SELECT min(+id) FROM mqlite_messages
                              WHERE queue = %(queue)s AND state = 'locked') AS oldest)
    """)


queue_counts_store = FeatureStore[QueueCounts](SQLiteQueueCounts, PostgreSQLQueueCounts)
