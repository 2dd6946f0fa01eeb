"""Read what the keys of a queue hold and what waits for them; see turns/common.py.

Nothing here relies on which messages are admitted, because that is out of date for a dirty key.
"""

from typing import NamedTuple, Protocol

from ...limits import KeyLimits
from ...store import FeatureStore, for_connection
from ...store.base.postgresql import PostgreSQL
from ...store.base.rows import MessageStatus
from ...store.base.rules import COUNT_KEY_AHEAD_TO, IS_HELD
from ...store.base.sqlite import SQLite
from ...store.base.statement import Statement, Template
from ...store.base.subject import Subject
from ...store.turns.common import IN_KEY_INDEX, IS_RESERVED, KEY
from ...types import KeyStats

OLDEST_KEYS = 100
"""The number of keys whose tokens backlog() reads."""

M_KEY = KEY.format("m.")
IN_QUEUE = f"mqlite_messages AS m WHERE m.queue = %(queue)s AND {IN_KEY_INDEX}"
OF_KEY = f"{IN_QUEUE} AND {M_KEY} = 'key:' || %(key)s"
ACTIVE, LOCKED = "m.state || '' = 'active'", "m.state || '' = 'locked'"
DUE_AT = "$greatest(visible_at, enqueued_at)"
FIRST = "ORDER BY m.turn, m.priority DESC, m.id LIMIT %(limit)s"


class KeyStatus(NamedTuple):
    """The other messages of a message's limit key that decide when it runs.

    `leases` has the end of each lease by id, and `scheduled` the time of each message that waits
    for a token. `ahead` has the ids of the active messages that come first, in their order.
    """

    leases: dict[int, int]
    scheduled: dict[int, int]
    ahead: list[int]


class KeyUsage(Subject, Protocol):
    # Four ranges of mqlite_messages_key: locked, reserved and still scheduled, admitted, and the
    # first active messages that are reserved or unadmitted.
    FIRST_OF_KEY: Statement = Statement(f"""
        SELECT id, state, turn, priority, locked_until FROM {OF_KEY} AND {LOCKED}
         UNION ALL
        SELECT id, state, turn, priority, visible_at FROM {OF_KEY}
           AND m.state || '' = 'scheduled' AND {IS_RESERVED}
         UNION ALL
        SELECT id, 'active', turn, priority, 0 FROM {OF_KEY} AND {ACTIVE} AND m.turn > 0
         UNION ALL
        SELECT id, 'active', turn, priority, 0
          FROM (SELECT id, turn, priority FROM {OF_KEY} AND {ACTIVE} AND m.turn <= 0
                 {FIRST}) AS waiting
    """)

    def key_status(self, message: MessageStatus) -> KeyStatus:
        """Return the leases of the message's limit key, and the key's messages that come first."""
        rows = self.FIRST_OF_KEY.all(
            self.connection, queue=message.queue, key=message.limit_key, limit=COUNT_KEY_AHEAD_TO
        )
        own = (-message.priority, not message.turn, message.turn or 0, message.id)
        ranks = sorted(
            (-priority, not turn, turn, id)
            for id, state, turn, priority, _ in rows
            if state == "active" and id != message.id
        )
        rows.sort()
        return KeyStatus(
            leases={id: until for id, state, _, _, until in rows if state == "locked"},
            scheduled={id: at for id, state, _, _, at in rows if state == "scheduled"},
            ahead=[rank[-1] for rank in ranks if rank < own][:COUNT_KEY_AHEAD_TO],
        )

    NEXT_OF_KEY: Statement = Template(f"SELECT {DUE_AT} FROM {OF_KEY} AND {ACTIVE} {FIRST}")

    def next_due_at(self, queue: str, key: str) -> int | None:
        """Return the time at which the key's next active message became due, if it has one."""
        return self.NEXT_OF_KEY.integer(self.connection, queue=queue, key=key, limit=1)

    # One part reads mqlite_messages_key, and the other mqlite_messages_waiting.
    BUSIEST: Statement = Template(f"""
        SELECT key, sum(waiting), sum(in_flight)
          FROM (SELECT {M_KEY} AS key, count(*) FILTER (WHERE NOT {LOCKED}) AS waiting,
                       count(*) FILTER (WHERE {LOCKED}) AS in_flight
                  FROM {IN_QUEUE} AND {M_KEY} >= %(lowest)s
                   AND ({ACTIVE} OR {LOCKED} OR m.turn < 0)
                 GROUP BY {M_KEY}
                 UNION ALL
                SELECT 'group:' || line, count(*), 0 FROM mqlite_messages
                 WHERE queue = %(queue)s AND $blocked AND line > '' AND %(groups)s
                 GROUP BY line) AS counted
         GROUP BY key
         ORDER BY sum(waiting + in_flight) DESC, key
         LIMIT %(limit)s
    """)

    def busiest(self, queue: str, *, groups: bool, limit: int) -> list[KeyStats]:
        """Return the limit keys, and optionally the groups, with the most messages."""
        lowest = "group:" if groups else "key:"
        rows = self.BUSIEST.all(
            self.connection, queue=queue, groups=groups, lowest=lowest, limit=limit
        )
        return [
            KeyStats(
                key=key.partition(":")[2],
                is_group=key.startswith("group:"),
                waiting=int(waiting),
                in_flight=int(in_flight),
            )
            for key, waiting, in_flight in rows
        ]

    # For each key: its active messages, and since when the oldest could be claimed. A reserved
    # message (`turn < 0`) is due with its token, and the others of its key wait for it. The
    # last two columns are totals: of the messages that cannot be claimed, and of all.
    DUE_BY_KEY: Statement = Template(f"""
        SELECT key, active, (SELECT {DUE_AT} FROM mqlite_messages WHERE id = next) AS due_since,
               sum(active) FILTER (WHERE next IS NULL) OVER (), sum(active) OVER ()
          FROM (SELECT {M_KEY} AS key, count(*) FILTER (WHERE {ACTIVE}) AS active,
                       CASE WHEN {M_KEY} >= 'key:' AND %(max_in_flight)s BETWEEN 1
                                 AND count(*) FILTER (WHERE {LOCKED} AND {IS_HELD})
                            THEN NULL
                            WHEN min(m.turn) < 0
                            THEN min(m.id) FILTER (WHERE {ACTIVE} AND m.turn < 0)
                            ELSE min(m.id) FILTER (WHERE {ACTIVE}) END AS next
                  FROM {IN_QUEUE}
                   AND ({ACTIVE} OR {LOCKED} OR ({IS_RESERVED}))
                 GROUP BY {M_KEY}) AS keys
         ORDER BY due_since NULLS LAST
         LIMIT {OLDEST_KEYS}
    """)

    UNTRACKED_DUE_SINCE: Statement = Template(f"""
        SELECT min({DUE_AT}) FROM mqlite_messages
         WHERE queue = %(queue)s AND state = 'active' AND blocked = false AND turn IS NULL
    """)

    def backlog(
        self, queue: str, limits: KeyLimits, *, active: int, now: int
    ) -> tuple[int, int | None]:
        """Return how many messages their keys throttle, and since when another one is due.

        `active` is the number of active messages that no group blocks.
        """
        rows = self.DUE_BY_KEY.all(
            self.connection, queue=queue, max_in_flight=limits.max_in_flight, now=now
        )
        throttled, tracked = (int(total or 0) for total in rows[0][3:]) if rows else (0, 0)
        keys = [key.removeprefix("key:") for key, *_ in rows if key.startswith("key:")]
        states = for_connection(self.connection).key_rules.key_states(queue, keys, limits, now=now)
        empty = {f"key:{key}" for key, state in states.items() if not state.quota.tokens}
        throttled += sum(n for key, n, since, *_ in rows if since is not None and key in empty)
        times = [since for key, _, since, *_ in rows if key not in empty]
        if len(rows) == OLDEST_KEYS:  # the keys that were not read are due since then at most
            times.append(rows[-1][2])
        if tracked < active:
            times.append(self.UNTRACKED_DUE_SINCE.integer(self.connection, queue=queue))
        return throttled, min((at for at in times if at is not None), default=None)


class SQLiteKeyUsage(SQLite, KeyUsage):
    """The shared statements, with their templates filled in for SQLite."""


class PostgreSQLKeyUsage(PostgreSQL, KeyUsage):
    """The shared statements, with their templates filled in for PostgreSQL."""


key_usage_store = FeatureStore[KeyUsage](SQLiteKeyUsage, PostgreSQLKeyUsage)
