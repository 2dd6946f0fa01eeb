"""Ordering groups, whose messages run one at a time: their locks, and groups without a head."""

from abc import abstractmethod
from collections.abc import Collection, Sequence
from typing import Protocol

from .base.postgresql import PostgreSQL
from .base.postgresql_locks import GROUPS, lock_names
from .base.rows import OrderingGroup
from .base.rules import RECEIPT_LIFE_MS, UNFINISHED
from .base.sqlite import SQLite
from .base.statement import Statement
from .base.subject import Subject


class Groups(Subject, Protocol):
    UNFINISHED_GROUPS: Statement

    def unfinished(self, queue: str, names: Collection[str]) -> set[str]:
        """Return those of the queue's groups that have an unfinished message."""
        rows = self.UNFINISHED_GROUPS.all(self.connection, queue=queue, names=self.array([*names]))
        return {name for (name,) in rows}

    @abstractmethod
    def groups_in_use(self, ids: Sequence[int]) -> set[int]:
        """Return the messages whose group a long transaction holds; lock the other groups."""

    @abstractmethod
    def find_groups_without_head(
        self, after: OrderingGroup, *, limit: int
    ) -> tuple[list[OrderingGroup], OrderingGroup]:
        """Look at the next `limit` groups after `after`; return those without a head, and the last.

        The last is the beginning again when all groups have been looked at.
        """

    @abstractmethod
    def promote_first(self, group: OrderingGroup, *, wait: bool = False) -> bool:
        """Make the first message of the group its head; return False if it has one.

        Without `wait`, also return False if the group is in use.
        """

    @abstractmethod
    def lock_or_pass_group(self, group: OrderingGroup, head: int, *, now: int) -> bool:
        """Lock the group if it is free. Otherwise return False and let `head` end without the lock.

        The group then has no head until promote_first() or its next new message gives it one.
        """

    @abstractmethod
    def was_passed(self, group: OrderingGroup) -> bool:
        """Return whether a head of the group has recently ended without its lock."""


class SQLiteGroups(SQLite, Groups):
    # Served by mqlite_messages_head.
    UNFINISHED_GROUPS = Statement(f"""
        SELECT value FROM json_each(%(names)s)
         WHERE EXISTS (SELECT 1 FROM mqlite_messages
                        WHERE queue = %(queue)s AND line = value AND blocked = 0 AND {UNFINISHED})
    """)

    def groups_in_use(self, ids: Sequence[int]) -> set[int]:
        """Return an empty set: with the write lock held, no other transaction holds a group."""
        return set()

    def find_groups_without_head(
        self, after: OrderingGroup, *, limit: int
    ) -> tuple[list[OrderingGroup], OrderingGroup]:
        """Return no groups: there is one writer, so the triggers see every message of a group."""
        return [], OrderingGroup()

    PROMOTE_FIRST = Statement(f"""
        UPDATE mqlite_messages SET blocked = 0
         WHERE id = (SELECT min(id) FROM mqlite_messages
                      WHERE queue = %(queue)s AND line = %(line)s AND blocked = 1)
           AND NOT EXISTS (SELECT 1 FROM mqlite_messages
                            WHERE queue = %(queue)s AND line = %(line)s AND blocked = 0
                              AND {UNFINISHED})
    """)

    def promote_first(self, group: OrderingGroup, *, wait: bool = False) -> bool:
        """Make the first message of the group its head; return False if it has one."""
        return self.PROMOTE_FIRST.run(self.connection, **group._asdict()) > 0

    def lock_or_pass_group(self, group: OrderingGroup, head: int, *, now: int) -> bool:
        """Return True: with the write lock held, no other transaction holds a group."""
        return True

    def was_passed(self, group: OrderingGroup) -> bool:
        """Return False, because every head ends under the write lock."""
        return False


PASSED = "'passed ' || mqlite_lock_key(%(kind)s, %(queue)s, %(line)s)"


class PostgreSQLGroups(PostgreSQL, Groups):
    # Served by mqlite_messages_head and, for a group without a head, mqlite_messages_waiting.
    UNFINISHED_GROUPS = Statement(f"""
        SELECT name FROM unnest(%(names)s::text[]) AS name
         WHERE (SELECT true FROM mqlite_messages
                 WHERE queue = %(queue)s AND line = name AND NOT blocked AND {UNFINISHED})
            OR (SELECT true FROM mqlite_messages
                 WHERE queue = %(queue)s AND line BETWEEN name AND name AND blocked
                 ORDER BY line, id LIMIT 1)
    """)

    GROUPS_IN_USE = Statement("SELECT mqlite_busy_lines(%(ids)s::bigint[])")

    def groups_in_use(self, ids: Sequence[int]) -> set[int]:
        return {id for (id,) in self.GROUPS_IN_USE.all(self.connection, ids=list(ids))}

    # One seek per group with the index mqlite_messages_waiting (queue, line, id) WHERE blocked, and
    # one with mqlite_messages_head, however many messages wait in the groups.
    GROUPS_WITH_BACKLOG = Statement(f"""
        WITH RECURSIVE lines AS (
            (SELECT queue, line FROM mqlite_messages
              WHERE blocked AND (queue, line) > (%(queue)s, %(line)s)
              ORDER BY queue, line
              LIMIT 1)
            UNION ALL
            SELECT following.queue, following.line
              FROM lines
             CROSS JOIN LATERAL (SELECT queue, line FROM mqlite_messages
                                  WHERE blocked AND (queue, line) > (lines.queue, lines.line)
                                  ORDER BY queue, line
                                  LIMIT 1) AS following)
        SELECT queue, line,
               (SELECT true FROM mqlite_messages AS m
                 WHERE m.queue = lines.queue AND m.line = lines.line AND NOT m.blocked
                   AND m.{UNFINISHED})
          FROM lines
         LIMIT %(limit)s
    """)

    LOCK_FREE_GROUP = Statement("SELECT mqlite_try_lock(%(kind)s, %(queue)s, %(line)s)")

    # With `line = …`, the planner may walk the ids, past the messages of all other groups.
    PROMOTE_FIRST = Statement(f"""
        UPDATE mqlite_messages SET blocked = false
         WHERE id = (SELECT id FROM mqlite_messages
                      WHERE queue = %(queue)s AND line BETWEEN %(line)s AND %(line)s AND blocked
                      ORDER BY line, id
                      LIMIT 1)
           AND (SELECT true FROM mqlite_messages
                 WHERE queue = %(queue)s AND line = %(line)s AND NOT blocked
                   AND {UNFINISHED}) IS NULL
    """)

    def find_groups_without_head(
        self, after: OrderingGroup, *, limit: int
    ) -> tuple[list[OrderingGroup], OrderingGroup]:
        rows = self.GROUPS_WITH_BACKLOG.all(
            self.connection, queue=after.queue, line=after.line, limit=limit
        )
        groups = [(OrderingGroup(queue, group), has_head) for queue, group, has_head in rows]
        last = groups[-1][0] if len(groups) == limit else OrderingGroup()
        return [group for group, has_head in groups if not has_head], last

    def promote_first(self, group: OrderingGroup, *, wait: bool = False) -> bool:
        params = group._asdict()
        if wait:
            lock_names(self.connection, GROUPS, [group])
        return bool(
            self.LOCK_FREE_GROUP.value(self.connection, kind=GROUPS, **params)
            and self.PROMOTE_FIRST.run(self.connection, **params)
        )

    # The setting exempts the message from the lock of its group, also in the trigger. The receipt
    # of no message tells the reaper that the group lacks its head for a good reason.
    PASS_GROUP = Statement(f"""
        INSERT INTO mqlite_settlement_receipts
               (message, lock_token, queue, verb, arguments, expires_at)
        VALUES (0, {PASSED}, %(queue)s, 'complete',
                set_config('mqlite.unlocked', %(id)s::text, true), %(expires_at)s)
        ON CONFLICT (message, lock_token) DO UPDATE SET expires_at = excluded.expires_at
    """)

    WAS_PASSED = Statement(
        f"SELECT 1 FROM mqlite_settlement_receipts WHERE message = 0 AND lock_token = {PASSED}"
    )

    def lock_or_pass_group(self, group: OrderingGroup, head: int, *, now: int) -> bool:
        params = {"kind": GROUPS, **group._asdict()}
        if self.LOCK_FREE_GROUP.value(self.connection, **params):
            return True
        self.PASS_GROUP.run(self.connection, id=head, expires_at=now + RECEIPT_LIFE_MS, **params)
        return False

    def was_passed(self, group: OrderingGroup) -> bool:
        return self.WAS_PASSED.one(self.connection, kind=GROUPS, **group._asdict()) is not None
