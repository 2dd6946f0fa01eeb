"""Queue rows: declare, configure, pause and count.

The columns of a queue's configuration are the fields of QueueConfig and are listed only there.
"""

import json
from abc import abstractmethod
from collections.abc import Sequence
from dataclasses import asdict, fields
from typing import Any, Protocol

from ...limits import QueueLimits
from ...types import BlockingHead, QueueConfig, QueueStats
from ..base.statement import Connection, Statement, Template
from ..base.subject import Subject
from ..key_usage import KeyUsage
from ..limits import queue_limits

COLUMNS = [field.name for field in fields(QueueConfig)]
CONFIG_COLUMNS = ", ".join(COLUMNS)
CONFIG_VALUES = ", ".join(f"%({column})s" for column in COLUMNS)
EXCLUDED_COLUMNS = ", ".join(f"excluded.{column}" for column in COLUMNS)
OWN_COLUMNS = ", ".join(f"mqlite_queues.{column}" for column in CONFIG_COLUMNS.split(", "))

COUNT_TURN = """last_turn = mqlite_queues.last_turn
               + CASE WHEN mqlite_queues.fair OR mqlite_queues.max_in_flight_per_key > 0
                           OR mqlite_queues.key_rate_count > 0 THEN 1 ELSE 0 END"""
"""The assignment by which a queue remembers that it had an option for keys: `last_turn` > 1."""

RECENT_MS = 3_600_000
"""Dead letters that are newer are counted apart."""


class Queues(Subject, Protocol):
    key_usage: KeyUsage

    QUEUE_STATS: Statement
    STATS_OF_QUEUE: Statement
    BLOCKING_HEADS: Statement
    OLDEST_ENQUEUED_AT: Statement

    def __init__(self, connection: Connection, key_usage: KeyUsage) -> None:
        self.connection, self.key_usage = connection, key_usage

    QUEUE_NAMES: Statement = Statement("SELECT name FROM mqlite_queues ORDER BY name")

    def queue_names(self) -> list[str]:
        """Return the names of all queues, sorted."""
        return [name for (name,) in self.QUEUE_NAMES.all(self.connection)]

    # Returns no row if the queue exists with this configuration: a sync that changes nothing writes
    # nothing.
    DECLARE_QUEUE: Statement = Template(f"""
        INSERT INTO mqlite_queues (name, created_at, updated_at, {CONFIG_COLUMNS})
        VALUES (%(name)s, %(now)s, %(now)s, {CONFIG_VALUES})
        ON CONFLICT (name) DO UPDATE
           SET ({CONFIG_COLUMNS}) = ({EXCLUDED_COLUMNS}), updated_at = excluded.updated_at,
               {COUNT_TURN}
         WHERE ({OWN_COLUMNS}) $is_distinct_from ({EXCLUDED_COLUMNS})
        RETURNING name
    """)

    def declare_queue(self, name: str, config: QueueConfig, *, now: int) -> bool:
        """Create the queue or change its row to `config`; return True if a row was written.

        `paused` is not configuration: a paused queue stays paused.
        """
        return bool(self.DECLARE_QUEUE.all(self.connection, name=name, now=now, **asdict(config)))

    @abstractmethod
    def lock_configuration(self) -> None:
        """Keep the configuration of all queues and topics from changing until the commit."""

    @abstractmethod
    def lock_queue(self, name: str) -> None:
        """Keep the messages and the configuration of the queue from changing until the commit."""

    QUEUE_CONFIG: Statement = Statement(
        f"SELECT {CONFIG_COLUMNS} FROM mqlite_queues WHERE name = %(name)s"
    )

    def queue_config(self, name: str) -> QueueConfig | None:
        """Return the configuration of the queue, or None if there is no such queue."""
        row = self.QUEUE_CONFIG.one(self.connection, name=name)
        return QueueConfig(**dict(zip(COLUMNS, row, strict=True))) if row else None

    # Each message stores its line, which depends on whether the queue is strict_fifo. The ordering
    # mode therefore cannot change while the queue has such messages.
    ORDERED_MESSAGES: Statement = Statement("""
        SELECT ordering_mode,
               EXISTS (SELECT 1 FROM mqlite_messages WHERE queue = name AND state = 'active')
            OR EXISTS (SELECT 1 FROM mqlite_messages WHERE queue = name AND state = 'locked')
            OR EXISTS (SELECT 1 FROM mqlite_messages WHERE queue = name AND state = 'scheduled')
            OR EXISTS (SELECT 1 FROM mqlite_messages WHERE queue = name AND state = 'deferred')
            OR EXISTS (SELECT 1 FROM mqlite_messages WHERE queue = name AND state = 'dead_lettered')
          FROM mqlite_queues
         WHERE name = %(name)s
    """)

    def ordering(self, name: str) -> tuple[str, bool] | None:
        """Return the queue's ordering mode and whether messages rely on it, or None."""
        row = self.ORDERED_MESSAGES.one(self.connection, name=name)
        return (row[0], bool(row[1])) if row else None

    PAUSE_QUEUE: Statement = Statement("""
        UPDATE mqlite_queues SET paused = %(paused)s, updated_at = %(now)s
         WHERE name = %(name)s AND paused <> %(paused)s
    """)

    def set_paused(self, name: str, *, paused: bool, now: int) -> bool:
        """Pause or resume the queue; return False if nothing changed."""
        return self.PAUSE_QUEUE.run(self.connection, name=name, paused=paused, now=now) > 0

    def queue_stats(self, *, now: int) -> list[QueueStats]:
        """Return the number of messages per state for every queue, sorted by queue name."""
        rows = self.QUEUE_STATS.all(self.connection, now=now, recent=now - RECENT_MS)
        return [_queue_stats(self.key_usage, row, now=now) for row in rows]

    def stats_of(self, name: str, *, now: int) -> QueueStats | None:
        """Return the number of messages per state of this queue, or None if it does not exist."""
        row = self.STATS_OF_QUEUE.one(self.connection, name=name, now=now, recent=now - RECENT_MS)
        return _queue_stats(self.key_usage, row, now=now) if row else None

    def blocking_heads(self, ids: Sequence[int]) -> dict[int, BlockingHead]:
        """Return the head that each blocked message waits for, by the id of the blocked one."""
        rows = self.BLOCKING_HEADS.all(self.connection, ids=self.array(ids))
        return {row[0]: blocking_head(row) for row in rows}

    @abstractmethod
    def empty_queue(self, queue: str, *, limit: int) -> int:
        """Delete at most `limit` messages of the queue, in any state; return their number."""

    # Whether deleting the queue would delete work: completed messages are only kept for inspection.
    HAS_WORK: Statement = Statement("""
        SELECT EXISTS (SELECT 1 FROM mqlite_messages WHERE queue = %(queue)s AND state = 'active')
            OR EXISTS (SELECT 1 FROM mqlite_messages WHERE queue = %(queue)s AND state = 'locked')
            OR EXISTS (SELECT 1 FROM mqlite_messages WHERE queue = %(queue)s
                                                       AND state = 'scheduled')
            OR EXISTS (SELECT 1 FROM mqlite_messages WHERE queue = %(queue)s AND state = 'deferred')
            OR EXISTS (SELECT 1 FROM mqlite_messages WHERE queue = %(queue)s
                                                       AND state = 'dead_lettered')
    """)

    def has_work(self, queue: str) -> bool:
        """Return whether the queue has unfinished messages or dead letters."""
        return bool(self.HAS_WORK.value(self.connection, queue=queue))

    # The foreign key makes SQLite search all messages for this queue. There is no index for that,
    # because no other statement would use it.
    DELETE_QUEUE: Statement = Statement(
        "DELETE FROM mqlite_queues WHERE name = %(name)s AND kind = %(kind)s"
    )

    def delete_queue(self, name: str, *, kind: str) -> bool:
        """Delete the queue and its messages; return False if there is none of this kind."""
        return self.DELETE_QUEUE.run(self.connection, name=name, kind=kind) > 0

    QUEUE_EXISTS: Statement = Statement("SELECT 1 FROM mqlite_queues WHERE name = %(queue)s")

    def queue_exists(self, queue: str) -> bool:
        """Return whether the queue exists."""
        return self.QUEUE_EXISTS.one(self.connection, queue=queue) is not None

    def oldest_enqueued_at(self, queue: str) -> int | None:
        """Return the time at which the oldest active or locked message was enqueued, or None."""
        return self.OLDEST_ENQUEUED_AT.integer(self.connection, queue=queue)


def _queue_stats(key_usage: KeyUsage, row: tuple[Any, ...], *, now: int) -> QueueStats:
    """Return the values of STATS_COLUMNS as statistics."""
    name, paused, claimable_json, blocked_json, scheduled_json, *counts_and_times = row
    locked, deferred, dead_letters, recent_dead_letters, completed, *others = counts_and_times
    scheduled_since, leased_since, *limit_columns = others
    claimable, active_since = json.loads(claimable_json)
    blocked, oldest_blocked = json.loads(blocked_json)
    scheduled, retrying = json.loads(scheduled_json)
    limits = queue_limits(limit_columns, now=now)
    held_by_keys, active_since = due_behind_keys(key_usage, name, limits, claimable, active_since)
    due_since = (active_since, scheduled_since, leased_since)
    return QueueStats(
        queue=name,
        paused=bool(paused),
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
        limits=limits,
        held_by_keys=held_by_keys,
    )


def due_behind_keys(
    key_usage: KeyUsage, queue: str, limits: QueueLimits, active: int, since: int | None
) -> tuple[int, int | None]:
    """Return how many of the `active` messages their keys hold back, and `since` without those."""
    if active and limits.keys and (limits.keys.max_in_flight or limits.keys.rate):
        return key_usage.backlog(queue, limits.keys, active=active, now=limits.at)
    return 0, since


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
