"""Queue rows: declare, configure and delete.

The columns of a queue's configuration are the fields of QueueConfig and are listed only there.
"""

from abc import abstractmethod
from dataclasses import asdict, fields
from typing import Protocol

from ..types import QueueConfig
from .base.postgresql import PostgreSQL
from .base.postgresql_locks import lock_groups_of
from .base.rules import union_of_states
from .base.sqlite import SQLite
from .base.statement import Statement, Template
from .base.subject import Subject

COLUMNS = [field.name for field in fields(QueueConfig)]
CONFIG_COLUMNS = ", ".join(COLUMNS)
CONFIG_VALUES = ", ".join(f"%({column})s" for column in COLUMNS)
EXCLUDED_COLUMNS = ", ".join(f"excluded.{column}" for column in COLUMNS)
OWN_COLUMNS = ", ".join(f"mqlite_queues.{column}" for column in CONFIG_COLUMNS.split(", "))

IDS_IN_ANY_STATE = union_of_states(
    "SELECT id FROM mqlite_messages WHERE queue = %(queue)s AND state = '{state}'"
)


class Queues(Subject, Protocol):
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
           SET ({CONFIG_COLUMNS}) = ({EXCLUDED_COLUMNS}), updated_at = excluded.updated_at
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

    # Each message stores its ordering group, which depends on whether the queue is strict_fifo. The
    # ordering mode therefore cannot change while the queue has such messages.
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

    IDS_OF_QUEUE: Statement = Statement(f"{IDS_IN_ANY_STATE} LIMIT %(limit)s")

    def first_ids(self, queue: str, *, limit: int) -> list[int]:
        """Return the messages that empty_queue() would delete."""
        return [id for (id,) in self.IDS_OF_QUEUE.all(self.connection, queue=queue, limit=limit)]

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

    HAS_OTHERS: Statement = Statement("""
        SELECT EXISTS (SELECT 1 FROM mqlite_messages WHERE queue = %(queue)s AND state = 'active')
            OR EXISTS (SELECT 1 FROM mqlite_messages WHERE queue = %(queue)s AND state = 'locked'
                                                       AND id <> %(id)s)
            OR EXISTS (SELECT 1 FROM mqlite_messages WHERE queue = %(queue)s
                                                       AND state = 'scheduled')
    """)

    def has_others(self, queue: str, id: int) -> bool:
        """Return whether messages other than this locked one are waiting or running."""
        return bool(self.HAS_OTHERS.value(self.connection, queue=queue, id=id))

    # The foreign key makes the database search all messages for this queue. There is no index for
    # that, because every enqueue would pay for it. On SQLite, delete_unused() avoids the search.
    DELETE_QUEUE: Statement = Statement(
        "DELETE FROM mqlite_queues WHERE name = %(name)s AND kind = %(kind)s"
    )

    def delete_queue(self, name: str, *, kind: str) -> bool:
        """Delete the queue and its messages; return False if there is none of this kind."""
        return self.DELETE_QUEUE.run(self.connection, name=name, kind=kind) > 0

    def can_delete_unused(self) -> bool:
        """Return whether foreign keys are on, and delete_unused() can do their work."""
        return False

    def delete_unused(self, queue: str, *, kind: str) -> bool:
        """Delete a queue that has no messages and no topic, without relying on foreign keys."""
        return False

    QUEUE_EXISTS: Statement = Statement("SELECT 1 FROM mqlite_queues WHERE name = %(queue)s")

    def queue_exists(self, queue: str) -> bool:
        """Return whether the queue exists."""
        return self.QUEUE_EXISTS.one(self.connection, queue=queue) is not None

    # Queues, subscriptions and topics share one namespace.
    NAME_OWNER: Statement = Statement("""
        SELECT CASE kind WHEN 'queue' THEN 'a queue' ELSE 'a subscription' END
          FROM mqlite_queues WHERE name = %(name)s
         UNION ALL
        SELECT 'a topic' FROM mqlite_subscriptions WHERE topic = %(name)s
         LIMIT 1
    """)

    def name_owner(self, name: str) -> str | None:
        """Return "a queue", "a subscription" or "a topic", or None if the name is free."""
        return self.NAME_OWNER.text(self.connection, name=name)

    SUBSCRIPTION_TOPIC: Statement = Statement(
        "SELECT topic FROM mqlite_subscriptions WHERE subscription = %(subscription)s"
    )

    def topic_of(self, subscription: str) -> str | None:
        """Return the topic of the subscription, or None if there is no such subscription."""
        return self.SUBSCRIPTION_TOPIC.text(self.connection, subscription=subscription)


class SQLiteQueues(SQLite, Queues):
    def lock_configuration(self) -> None:
        """Do nothing: the transaction has the write lock."""

    def lock_queue(self, name: str) -> None:
        """Do nothing: the transaction has the write lock."""

    EMPTY_QUEUE = Statement(f"""
        DELETE FROM mqlite_messages
         WHERE id IN ({IDS_IN_ANY_STATE} LIMIT %(limit)s) AND queue = %(queue)s
    """)

    def empty_queue(self, queue: str, *, limit: int) -> int:
        return self.EMPTY_QUEUE.run(self.connection, queue=queue, limit=limit)

    HAS_ONLY_OWN_KEYS = Statement("""
        SELECT foreign_keys AND NOT EXISTS (
                   SELECT 1 FROM sqlite_master AS t, pragma_foreign_key_list(t.name) AS f
                    WHERE t.type = 'table'
                      AND lower(f."table") IN ('mqlite_queues', 'mqlite_dedup',
                                               'mqlite_receive_attempts')
                      AND t.name NOT IN ('mqlite_messages', 'mqlite_subscriptions', 'mqlite_dedup',
                                         'mqlite_receive_attempts'))
          FROM pragma_foreign_keys
    """)

    def can_delete_unused(self) -> bool:
        return bool(self.HAS_ONLY_OWN_KEYS.value(self.connection))

    DELETE_UNUSED = Statement(f"""
        DELETE FROM mqlite_queues
         WHERE name = %(queue)s AND kind = %(kind)s AND NOT EXISTS ({IDS_IN_ANY_STATE})
           AND NOT EXISTS (SELECT 1 FROM mqlite_subscriptions WHERE subscription = %(queue)s)
    """)
    DELETE_DEDUP = Statement("DELETE FROM mqlite_dedup WHERE queue = %(queue)s")
    DELETE_ATTEMPTS = Statement("DELETE FROM mqlite_receive_attempts WHERE queue = %(queue)s")

    def delete_unused(self, queue: str, *, kind: str) -> bool:
        if not self.DELETE_UNUSED.run(self.connection, queue=queue, kind=kind):
            return False
        self.DELETE_DEDUP.run(self.connection, queue=queue)
        self.DELETE_ATTEMPTS.run(self.connection, queue=queue)
        return True


class PostgreSQLQueues(PostgreSQL, Queues):
    # One configuration changes at a time, because the names of queues and topics are one namespace.
    LOCK_CONFIGURATION = Statement(
        "SELECT pg_advisory_xact_lock(hashtextextended('mqlite:configuration', 0))"
    )

    def lock_configuration(self) -> None:
        self.LOCK_CONFIGURATION.all(self.connection)

    # Waits for transactions that have stored messages in the queue: their foreign keys hold the row
    # FOR KEY SHARE. New ones wait behind it for the queue lock.
    LOCK_QUEUE = Statement("SELECT mqlite_lock_queue(%(name)s)")

    def lock_queue(self, name: str) -> None:
        """Wait for transactions that have stored messages in it or changed a configuration."""
        self.lock_configuration()
        self.LOCK_QUEUE.all(self.connection, name=name)

    # The rows are locked in the order of their ids, as by every statement that changes several
    # rows.
    EMPTY_QUEUE = Statement("""
        WITH chosen AS (
            SELECT id FROM mqlite_messages WHERE id = ANY(%(ids)s::bigint[]) ORDER BY id FOR UPDATE)
        DELETE FROM mqlite_messages
         WHERE id IN (SELECT id FROM chosen) AND queue = %(queue)s
    """)

    def empty_queue(self, queue: str, *, limit: int) -> int:
        ids = self.first_ids(queue, limit=limit)
        lock_groups_of(self.connection, ids)
        self.EMPTY_QUEUE.run(self.connection, queue=queue, ids=ids)
        return len(ids)
