"""The statements for turns on SQLite."""

import json

from ...limits.choice import Candidate
from ..base.rules import IS_LARGE
from ..base.sqlite import MESSAGE_COLUMNS, SQLite
from ..base.statement import Statement, Template
from ..claim.sqlite import DELETED_COLUMNS, LOCK
from . import common
from .common import (
    CLAIMED_TURN,
    FRONT,
    IN_KEY_INDEX,
    IS_ADMITTED,
    IS_DIRTY_KEY,
    IS_RESERVED,
    IS_UNPAUSED,
    KEY,
    LEASES_OF_KEY,
    M_STARTS,
)

MAX_ADMITTED = 64
"""The most admitted messages of a key, so that admitting one more has a bounded cost."""

DIRTY_KEY = "substr(mqlite_dedup.key, 6)"

E_IS_ADMITTED = IS_ADMITTED.replace("m.", "e.")

OF_KEY = f"""mqlite_messages AS m INDEXED BY mqlite_messages_key
                 WHERE m.queue = %(queue)s AND {KEY.format("m.")} = {{}} AND {IN_KEY_INDEX}"""
OF_DIRTY_KEY = OF_KEY.format(DIRTY_KEY)

# For statements that compare `turn`. The planner might take IS NOT NULL as their range instead.
OF_GIVEN_KEY = OF_KEY.format("given.value").replace("m.turn IS NOT NULL AND ", "")

OWN_LIMITS = f"""(SELECT json_extract(own.data_sha256, '$.{{}}') FROM mqlite_dedup AS own
                   WHERE has_key_rules AND own.queue = name
                     AND own.key = 'limits:' || substr({DIRTY_KEY}, 5))"""
"""A value of the dirty key's own limits, as store/key_rules.py writes them."""

MAX_IN_FLIGHT = f"coalesce({OWN_LIMITS.format('max_in_flight')}, max_in_flight_per_key)"

HAS_RATE = f"""(key_rate_count > 0 OR key_cost_rates <> ''
                OR coalesce({OWN_LIMITS.format("rates")},
                            {OWN_LIMITS.format("cost_rates")}) IS NOT NULL)"""

HAS_PAUSE = """EXISTS (SELECT 1 FROM mqlite_dedup AS pause
                        WHERE pause.queue = %(queue)s AND pause.key = 'pause:' || {})"""

# The number of messages that a key may have admitted. With a rate it is one, because each of them
# would be reserved again whenever the rate is used up.
ROOM = f"""max(0, min(
           CASE WHEN has_key_rules AND {DIRTY_KEY} LIKE 'key:%%' AND {HAS_PAUSE.format(DIRTY_KEY)}
                THEN 0
                WHEN {DIRTY_KEY} LIKE 'key:%%' AND {HAS_RATE}
                THEN NOT EXISTS (SELECT 1 FROM {OF_DIRTY_KEY} AND m.state || '' = 'scheduled'
                                    AND {IS_RESERVED})
                WHEN fair THEN min(%(per_key)s, {MAX_ADMITTED})
                ELSE {MAX_ADMITTED} END,
           CASE WHEN {DIRTY_KEY} LIKE 'key:%%' AND {MAX_IN_FLIGHT} > 0
                THEN {MAX_IN_FLIGHT}
                     - (SELECT {M_STARTS} FROM {OF_DIRTY_KEY} AND m.state || '' = 'locked')
                ELSE {MAX_ADMITTED} END))"""

MAY_BE_ADMITTED = f"""(NOT (SELECT has_key_rules FROM mqlite_queues WHERE name = %(queue)s)
                       OR m.group_id IS NULL OR NOT {HAS_PAUSE.format("'group:' || m.group_id")})"""

RANKS = "json_group_array(json_array(-priority, turn = 0, turn, id))"
"""The messages as arrays that sort in the order of admission."""

IS_CHOSEN = f"id IN (SELECT value FROM json_each(%(ids)s)) AND {IS_UNPAUSED}"


class SQLiteTurns(SQLite, common.Turns):
    TAKE_DIRTY_KEYS = Statement(f"""
        DELETE FROM mqlite_dedup
         WHERE queue = %(queue)s
           AND key IN (SELECT key FROM mqlite_dedup WHERE queue = %(queue)s AND {IS_DIRTY_KEY}
                        LIMIT %(limit)s)
        RETURNING {DIRTY_KEY}, (SELECT {ROOM} FROM mqlite_queues WHERE name = %(queue)s)
    """)

    # Served by mqlite_messages_key. The reserved and the admitted messages are two ranges, because
    # `turn <> 0` would read all the unadmitted ones between them.
    FIRST_OF_KEYS = Statement(f"""
        SELECT value,
               (SELECT {RANKS} FROM {OF_GIVEN_KEY} AND m.state || '' = 'active' AND m.turn < 0),
               (SELECT {RANKS} FROM {OF_GIVEN_KEY} AND m.state || '' = 'active' AND m.turn > 0),
               (SELECT {RANKS}
                  FROM (SELECT priority, turn, id FROM {OF_GIVEN_KEY}
                           AND m.state || '' = 'active' AND m.turn = 0 AND {MAY_BE_ADMITTED}
                         ORDER BY priority DESC, id LIMIT %(limit)s))
          FROM json_each(%(keys)s) AS given
    """)

    NEXT_TURN = Statement("""
        UPDATE mqlite_queues SET last_turn = last_turn + 1 WHERE name = %(queue)s
        RETURNING last_turn
    """)

    TOGGLE_ADMISSION = Statement("""
        UPDATE mqlite_messages NOT INDEXED SET turn = iif(turn = 0, %(turn)s, 0)
         WHERE id IN (SELECT value FROM json_each(%(ids)s))
    """)

    def admit(self, queue: str, *, limit: int = common.MAX_DIRTY_KEYS, per_key: int = 1) -> int:
        keys = self.TAKE_DIRTY_KEYS.all(self.connection, queue=queue, limit=limit, per_key=per_key)
        if not (rooms := dict(keys)):
            return 0
        rows = self.FIRST_OF_KEYS.all(
            self.connection, queue=queue, keys=self.array(rooms), limit=max(rooms.values())
        )
        if ids := [id for key, *first in rows for id in _ids_to_toggle(rooms[key], first)]:
            turn = self.NEXT_TURN.value(self.connection, queue=queue)
            self.TOGGLE_ADMISSION.run(self.connection, ids=self.array(ids), turn=turn)
        return len(rooms)

    def admit_own(self, queue: str) -> None:
        self.admit(queue)

    # Served by mqlite_messages_admitted (queue, priority DESC, turn, id).
    CANDIDATES = Statement(f"""
        SELECT e.id, e.priority, e.limit_key, {LEASES_OF_KEY}, e.group_id, e.cost, {IS_LARGE}
          FROM mqlite_messages AS e INDEXED BY mqlite_messages_admitted
         WHERE e.queue = %(queue)s AND {E_IS_ADMITTED}
           AND (e.expires_at = 0 OR e.expires_at > %(now)s)
         ORDER BY e.priority DESC, e.turn, e.id
         LIMIT %(limit)s
    """)

    def next_turns(
        self, queue: str, *, now: int, limit: int, per_key: int
    ) -> tuple[int, list[Candidate]]:
        dirty_keys = self.admit(queue, per_key=per_key)
        rows = self.CANDIDATES.all(self.connection, queue=queue, now=now, limit=limit)
        return dirty_keys, list(map(Candidate._make, rows))

    # Setting `state` makes a trigger mark the key dirty. typeof() does not read past the body.
    BACKFILL_FRONT = Statement(f"""
        UPDATE mqlite_messages NOT INDEXED SET turn = 0, state = state
         WHERE id IN ({FRONT}) AND typeof(turn) = 'null'
    """)

    BACKFILL = Statement("""
        UPDATE mqlite_messages NOT INDEXED SET turn = 0, state = state
         WHERE id IN (SELECT value FROM json_each(%(ids)s)) AND typeof(turn) = 'null'
    """)

    # Served by mqlite_messages_active (queue, blocked, priority DESC, id).
    HEADS = Template(common.HEADS)

    DEFERRED_CANDIDATES = Statement(f"""
        SELECT e.id, e.priority, e.limit_key, {LEASES_OF_KEY}, e.group_id, e.cost
          FROM json_each(%(ids)s) AS requested
         CROSS JOIN mqlite_messages AS e NOT INDEXED ON e.id = requested.value
         WHERE e.queue = %(queue)s AND e.state = 'deferred' AND e.blocked = 0
           AND (e.expires_at = 0 OR e.expires_at > %(now)s)
    """)

    LOCK_CHOSEN = Statement(f"""
        UPDATE mqlite_messages NOT INDEXED
           {LOCK}, {CLAIMED_TURN}
         WHERE {IS_CHOSEN} AND state IN ('active', 'deferred')
        RETURNING {MESSAGE_COLUMNS}
    """)

    DELETE_CHOSEN = Statement(f"""
        DELETE FROM mqlite_messages NOT INDEXED
         WHERE {IS_CHOSEN} AND state = 'active'
        RETURNING {DELETED_COLUMNS}
    """)

    WITHDRAW = Statement("""
        UPDATE mqlite_messages NOT INDEXED SET turn = 0
         WHERE id IN (SELECT value FROM json_each(%(ids)s)) AND state = 'active'
    """)

    RESERVE = Statement("""
        UPDATE mqlite_messages NOT INDEXED
           SET state = 'scheduled', visible_at = at, turn = -at
          FROM (SELECT m.id AS withdrawn, given.value AS at
                  FROM json_each(%(times)s) AS given
                 CROSS JOIN mqlite_messages AS m NOT INDEXED ON m.id = CAST(given.key AS INTEGER))
         WHERE id = withdrawn AND state = 'active'
    """)

    END_RESERVATION = Statement(f"""
        UPDATE mqlite_messages NOT INDEXED
           SET state = 'active', visible_at = min(visible_at, %(now)s), turn = 0
         WHERE id IN (SELECT id FROM {OF_KEY.format("%(key)s")}
                         AND m.state || '' = 'scheduled' AND {IS_RESERVED})
    """)

    # Served by mqlite_messages_scheduled (queue, visible_at). `+turn = -visible_at` means reserved;
    # the plus sign keeps the planner from searching an index by `turn`.
    ACTIVATE_RESERVED = Statement("""
        UPDATE mqlite_messages SET state = 'active', visible_at = min(visible_at, %(now)s)
         WHERE queue = %(queue)s AND state = 'scheduled' AND +turn = -visible_at
    """)

    # Served by mqlite_messages_locked. Setting `state` makes a trigger mark the key dirty. A
    # message that was redriven while the queue had no such option is backfilled, so that it counts.
    MARK_IN_FLIGHT_DIRTY = Statement("""
        UPDATE mqlite_messages SET state = state, turn = 0
         WHERE queue = %(queue)s AND state = 'locked' AND limit_key IS NOT NULL
    """)

    # The same row as the trigger mqlite_key_change writes.
    MARK_DIRTY = Statement("""
        INSERT INTO mqlite_dedup (queue, key, data_sha256, message, expires_at)
        SELECT name, 'turn:' || %(key)s, %(key)s, 0, 253402300799999
          FROM mqlite_queues WHERE name = %(queue)s
        ON CONFLICT DO NOTHING
    """)


def _ids_to_toggle(room: int, first: list[str]) -> list[int]:
    """Return the unadmitted messages among a key's first `room`, and admitted ones after them."""
    ranks = sorted(rank for part in first if part != "[]" for rank in json.loads(part))
    return [id for i, (_, unadmitted, _, id) in enumerate(ranks) if (i < room) == unadmitted]
