"""Read the waiting messages from which lists are formed, and claim those of one list."""

from collections.abc import Sequence
from typing import Any, Protocol

from ..limits.choice import Candidate
from ..message.task_properties import SCOPE
from ..utils.blame import REQUESTED
from . import FeatureStore
from .base.postgresql import M_COLUMNS, PostgreSQL
from .base.rows import MessageRow, in_claim_order
from .base.sqlite import ERRORS, SQLite
from .base.statement import Statement
from .base.subject import Subject
from .claim.postgresql import LOCK
from .turns.common import CLAIMED_TURN, IS_ADMITTED, IS_UNPAUSED, KEY
from .turns.sqlite import SQLiteTurns

type WaitingRow = tuple[Any, ...]
"""The id, priority, due time, size and cost of a message, followed by the fields of its `Kind`.

It is a plain tuple, because a claim may read thousands.
"""

IS_LIVE = "(m.expires_at = 0 OR m.expires_at > %(now)s)"

LAST_DELIVERY = """m.delivery_count >= coalesce(
               nullif(m.max_delivery_count, 0),
               (SELECT max_delivery_count FROM mqlite_queues WHERE name = %(queue)s)) - 1"""

IS_ALONE = f"(m.group_id IS NOT NULL OR m.line = '' OR {LAST_DELIVERY})"

# A message that is reserved or has been delivered has waited for its list before. One whose time to
# live is less than twice the longest wait does not wait at all, or it might expire.
DUE_AT = """CASE WHEN m.turn < 0 OR m.errors IS NOT NULL
                      OR m.expires_at BETWEEN 1 AND {0}(m.visible_at, m.enqueued_at) + 2 * %(wait)s
                 THEN 0 ELSE {0}(m.visible_at, m.enqueued_at) END"""

# A search of the text is quicker than parsing it. 34 characters are the name and one digest.
TAG = f"""coalesce({{0}}.limit_key, '') || coalesce(substr(CAST({{0}}.properties AS text),
              nullif({{1}}(CAST({{0}}.properties AS text), '"{SCOPE}"'), 0), 34), '')"""
"""A text that the calls of one limit key and tenant share, given a table and a search function."""

SQLITE_COLUMNS = f"""m.id, m.priority, {DUE_AT.format("max")}, length(m.body), m.cost,
           m.content_type, m.subject, m.limit_key, m.properties, m.delivery_count, {IS_ALONE},
           iif(m.delivery_count > 0, json_type({ERRORS}, '$[#-1].{REQUESTED}') IS NULL, 0)"""

POSTGRESQL_COLUMNS = f"""m.id, m.priority, {DUE_AT.format("greatest")}, length(m.body),
           m.cost, m.content_type, m.subject, m.limit_key, m.properties::text, m.delivery_count,
           {IS_ALONE}, m.delivery_count > 0 AND m.errors -> -1 -> '{REQUESTED}' IS NULL"""

ACTIVE_OF_KEY = f"""mqlite_messages AS m INDEXED BY mqlite_messages_key
         WHERE m.queue = %(queue)s AND {KEY.format("m.")} = %(key)s
           AND m.finished_at = 0 AND NOT m.blocked AND m.state || '' = 'active' AND {IS_LIVE}"""


class Lists(Subject, Protocol):
    FRONT: Statement
    FRONT_LIKE: Statement
    FRONT_OF_KEY: Statement
    WITH_TURN: Statement
    LOCK_LIST: Statement

    def front(self, queue: str, key: str | None, *, limit: int, **times: int) -> list[WaitingRow]:
        """Return the first claimable messages of the queue in claim order, given `now` and `wait`.

        A `key`, in the form of KEY, selects those of one key. The queue must then take turns.
        """
        if key is None:
            return self.FRONT.all(self.connection, queue=queue, limit=limit, **times)
        rows = self.FRONT_OF_KEY.all(self.connection, queue=queue, key=key, limit=limit, **times)
        return sorted(rows, key=_claim_order)[:limit]

    def front_like(
        self, queue: str, ids: Sequence[int], *, limit: int, **times: int
    ) -> list[WaitingRow]:
        """Return those of front() that have the limit key and the tenant of one of the messages."""
        values = {"queue": queue, "ids": self.array(ids), "limit": limit, **times}
        return sorted(self.FRONT_LIKE.rows(self.connection, values), key=_claim_order)

    def with_turn(self, queue: str, *, now: int, limit: int) -> list[Candidate]:
        """Return the first admitted messages, without their leases and costs. Reads only."""
        rows = self.WITH_TURN.all(self.connection, queue=queue, now=now, limit=limit)
        return [Candidate(*row) for row in rows]

    def lock(self, queue: str, ids: Sequence[int], **lease: Any) -> list[MessageRow]:
        """Claim the messages as turns.lock_chosen() does, but skip those that are in use."""
        rows = self.LOCK_LIST.all(self.connection, queue=queue, ids=self.array(ids), **lease)
        return in_claim_order(rows)


def _claim_order(row: WaitingRow) -> tuple[int, int]:
    return -row[1], row[0]


class SQLiteLists(SQLite, Lists):
    # Served by mqlite_messages_active (queue, blocked, priority DESC, id).
    FRONT = Statement(f"""
        SELECT {SQLITE_COLUMNS}
          FROM mqlite_messages AS m
         WHERE m.queue = %(queue)s AND m.state = 'active' AND m.blocked = 0 AND {IS_LIVE}
         ORDER BY m.priority DESC, m.id LIMIT %(limit)s
    """)

    FRONT_LIKE = Statement(f"""
        SELECT {SQLITE_COLUMNS}
          FROM (SELECT m.id, {TAG.format("m", "instr")} AS tag FROM mqlite_messages AS m
                 WHERE m.queue = %(queue)s AND m.state = 'active' AND m.blocked = 0 AND {IS_LIVE}
                 ORDER BY m.priority DESC, m.id LIMIT %(limit)s) AS front
         CROSS JOIN mqlite_messages AS m ON m.id = front.id
         WHERE tag IN (SELECT {TAG.format("e", "instr")} FROM mqlite_messages AS e
                        WHERE e.id IN (SELECT value FROM json_each(%(ids)s)))
    """)

    # Served by mqlite_messages_key, in which the reserved, the admitted and the other messages are
    # three ranges.
    FRONT_OF_KEY = Statement(f"""
        SELECT {SQLITE_COLUMNS} FROM {ACTIVE_OF_KEY} AND m.turn < 0
         UNION ALL
        SELECT {SQLITE_COLUMNS} FROM {ACTIVE_OF_KEY} AND m.turn > 0
         UNION ALL
        SELECT {SQLITE_COLUMNS} FROM mqlite_messages AS m
         WHERE m.id IN (SELECT m.id FROM {ACTIVE_OF_KEY} AND m.turn = 0
                         ORDER BY m.priority DESC, m.id LIMIT %(limit)s)
    """)

    # Served by mqlite_messages_admitted.
    WITH_TURN = Statement(f"""
        SELECT m.id, m.priority, m.limit_key, 0, m.group_id FROM mqlite_messages AS m
         WHERE m.queue = %(queue)s AND {IS_ADMITTED} AND {IS_LIVE}
         ORDER BY m.priority DESC, m.turn, m.id LIMIT %(limit)s
    """)

    LOCK_LIST = SQLiteTurns.LOCK_CHOSEN  # the write lock has kept the rows as they were read


class PostgreSQLLists(PostgreSQL, Lists):
    # The subqueries keep the planner from calling the functions once more for its estimate.
    FRONT = Statement(f"""
        SELECT {POSTGRESQL_COLUMNS}
          FROM mqlite_messages AS m
         WHERE m.id = ANY ((SELECT mqlite_front(%(queue)s, %(limit)s, %(now)s))::bigint[])
         ORDER BY m.priority DESC, m.id
    """)

    FRONT_LIKE = Statement(f"""
        SELECT {POSTGRESQL_COLUMNS}
          FROM mqlite_messages AS m
         WHERE m.id = ANY ((SELECT mqlite_front(%(queue)s, %(limit)s, %(now)s))::bigint[])
           AND {TAG.format("m", "strpos")} = ANY (ARRAY(
               SELECT {TAG.format("e", "strpos")} FROM mqlite_messages AS e
                WHERE e.id = ANY (%(ids)s::bigint[])))
    """)

    FRONT_OF_KEY = Statement(f"""
        SELECT {POSTGRESQL_COLUMNS}
          FROM mqlite_messages AS m
         WHERE m.id = ANY (
               (SELECT mqlite_front_of_key(%(queue)s, %(key)s, %(limit)s, %(now)s))::bigint[])
    """)

    WITH_TURN = Statement("""
        SELECT m.id, m.priority, m.limit_key, 0, m.group_id FROM mqlite_messages AS m
         WHERE m.id = ANY ((SELECT mqlite_with_turn(%(queue)s, %(limit)s, %(now)s))::bigint[])
         ORDER BY m.priority DESC, m.turn, m.id
    """)

    LOCK_LIST = Statement(f"""
        UPDATE mqlite_messages AS m
           {LOCK}, {CLAIMED_TURN}
          FROM (SELECT %(now)s::bigint AS at) AS taken
         WHERE m.id = ANY (ARRAY(SELECT id FROM mqlite_messages
                                  WHERE id = ANY (%(ids)s::bigint[]) AND queue || '' = %(queue)s
                                    AND state || '' = 'active' AND NOT blocked
                                    FOR NO KEY UPDATE SKIP LOCKED))
           AND m.state || '' = 'active' AND {IS_UNPAUSED}
        RETURNING {M_COLUMNS}
    """)


lists_store = FeatureStore[Lists](SQLiteLists, PostgreSQLLists)
