"""Read what the keys of a queue hold and what waits for them; see turns/common.py.

Nothing here relies on which messages are admitted, because that is out of date for a dirty key.
"""

from typing import NamedTuple, Protocol

from ...limits import QueueLimits
from ...store import FeatureStore
from ...store.base.postgresql import PostgreSQL
from ...store.base.rows import MessageStatus
from ...store.base.rules import COUNT_KEY_AHEAD_TO
from ...store.base.sqlite import SQLite
from ...store.base.statement import Statement, Template
from ...store.base.subject import Subject
from ...store.turns.common import IN_KEY_INDEX, IS_RESERVED, KEY, M_STARTS
from ...types import KeyStats, start_of

M_KEY = KEY.format("m.")
IN_QUEUE = f"mqlite_messages AS m WHERE m.queue = %(queue)s AND {IN_KEY_INDEX}"
OF_KEY = f"{IN_QUEUE} AND {M_KEY} = 'key:' || %(key)s"
ACTIVE, LOCKED = "m.state || '' = 'active'", "m.state || '' = 'locked'"
DUE_AT = "$greatest(visible_at, enqueued_at)"
FIRST = "ORDER BY m.turn, m.priority DESC, m.id LIMIT %(limit)s"


class KeyStatus(NamedTuple):
    """The other messages of a message's limit key that decide when it runs.

    `leases` has the end of each lease by id, and `scheduled` the time of each message that waits
    for a token. `ahead` has the ids of the active messages that come first, in their order. Of a
    running list, `leases` has only the first message.
    """

    leases: dict[int, int]
    scheduled: dict[int, int]
    ahead: list[int]


class KeyUsage(Subject, Protocol):
    # Four ranges of mqlite_messages_key: locked, reserved and still scheduled, admitted, and the
    # first active messages that are reserved or unadmitted.
    FIRST_OF_KEY: Statement = Statement(f"""
        SELECT id, state, turn, priority, locked_until, lock_token FROM {OF_KEY} AND {LOCKED}
         UNION ALL
        SELECT id, state, turn, priority, visible_at, NULL FROM {OF_KEY}
           AND m.state || '' = 'scheduled' AND {IS_RESERVED}
         UNION ALL
        SELECT id, 'active', turn, priority, 0, NULL FROM {OF_KEY} AND {ACTIVE} AND m.turn > 0
         UNION ALL
        SELECT id, 'active', turn, priority, 0, NULL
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
            for id, state, turn, priority, *_ in rows
            if state == "active" and id != message.id
        )
        rows.sort()
        starts = {start_of(row[5]): row for row in reversed(rows) if row[1] == "locked"}
        return KeyStatus(
            leases={row[0]: row[4] for row in sorted(starts.values())},
            scheduled={id: at for id, state, _, _, at, _ in rows if state == "scheduled"},
            ahead=[rank[-1] for rank in ranks if rank < own][:COUNT_KEY_AHEAD_TO],
        )

    NEXT_OF_KEY: Statement = Template(f"SELECT {DUE_AT} FROM {OF_KEY} AND {ACTIVE} {FIRST}")

    def next_due_at(self, queue: str, key: str) -> int | None:
        """Return the time at which the key's next active message became due, if it has one."""
        return self.NEXT_OF_KEY.integer(self.connection, queue=queue, key=key, limit=1)

    # The parts read mqlite_messages_key, mqlite_messages_waiting and mqlite_messages_active.
    BUSIEST: Statement = Template(f"""
        SELECT key, sum(waiting), sum(in_flight)
          FROM (SELECT {M_KEY} AS key, count(*) FILTER (WHERE NOT {LOCKED}) AS waiting,
                       {M_STARTS} FILTER (WHERE {LOCKED}) AS in_flight
                  FROM {IN_QUEUE} AND {M_KEY} >= %(lowest)s
                   AND ({ACTIVE} OR {LOCKED} OR m.turn < 0)
                 GROUP BY {M_KEY}
                 UNION ALL
                SELECT {KEY.format("")}, count(*), 0 FROM mqlite_messages
                 WHERE queue = %(queue)s AND $blocked AND line >= ''
                 GROUP BY 1
                 UNION ALL
                SELECT {KEY.format("")}, count(*), 0 FROM mqlite_messages
                 WHERE %(untracked)s AND queue = %(queue)s AND state = 'active' AND $unblocked
                   AND turn IS NULL
                 GROUP BY 1) AS counted
         WHERE key > %(lowest)s
         GROUP BY key
         ORDER BY sum(waiting + in_flight) DESC, key
         LIMIT %(limit)s
    """)

    def busiest(self, queue: str, limits: QueueLimits, *, limit: int) -> list[KeyStats]:
        """Return the limit keys, and in a fair queue the groups, with the most messages."""
        lowest = "group:" if limits.keys and limits.keys.fair else "key:"
        values = {"lowest": lowest, "untracked": limits.backfill_from > 0, "limit": limit}
        rows = self.BUSIEST.all(self.connection, queue=queue, **values)
        return [
            KeyStats(
                key=key.partition(":")[2],
                is_group=key.startswith("group:"),
                waiting=int(waiting),
                in_flight=int(in_flight),
            )
            for key, waiting, in_flight in rows
        ]


class SQLiteKeyUsage(SQLite, KeyUsage):
    """The shared statements, with their templates filled in for SQLite."""


class PostgreSQLKeyUsage(PostgreSQL, KeyUsage):
    """The shared statements, with their templates filled in for PostgreSQL."""


key_usage_store = FeatureStore[KeyUsage](SQLiteKeyUsage, PostgreSQLKeyUsage)
