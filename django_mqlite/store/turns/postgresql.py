"""Turns on PostgreSQL. A transaction that admits or claims locks the queue's row.

They call mqlite_admit(), mqlite_adopt(), mqlite_may_have_turn(), mqlite_next_candidates() and
mqlite_note_key() in schema/postgresql/core.sql, where "adopt" is backfill and "note" is mark dirty.
"""

import json

from ...limits.choice import Candidate
from ..base.postgresql import M_COLUMNS, PostgreSQL
from ..base.postgresql_locks import GROUP_IS_FREE
from ..base.rules import LARGE_BYTES
from ..base.statement import Statement, Template
from ..claim.postgresql import DELETED_COLUMNS, LOCK
from . import common
from .common import (
    CLAIMED_TURN,
    IN_KEY_INDEX,
    IS_RESERVED,
    IS_UNPAUSED,
    KEY,
    LEASES_OF_KEY,
    MAX_DIRTY_KEYS,
)

TIME = "(%(times)s::jsonb -> id::text)::bigint"


OWN_KEY = KEY.format("")


class PostgreSQLTurns(PostgreSQL, common.Turns):
    ADMIT = Statement("SELECT mqlite_admit(%(queue)s, 1, %(limit)s)")

    def admit(self, queue: str, *, limit: int = MAX_DIRTY_KEYS) -> int:
        """Do nothing while another transaction holds the queue's row."""
        return int(self.ADMIT.value(self.connection, queue=queue, limit=limit))

    def admit_own(self, queue: str) -> None:
        """Do nothing: the trigger mqlite_key_join has admitted those that it could."""

    NEXT_TURNS = Statement(f"""
        SELECT done, candidates
          FROM mqlite_next_candidates(%(queue)s, %(per_key)s, {MAX_DIRTY_KEYS}, %(limit)s, %(now)s)
    """)

    def next_turns(
        self, queue: str, *, now: int, limit: int, per_key: int
    ) -> tuple[int, list[Candidate]]:
        """Lock the rows of the candidates, and skip those that are in use."""
        ((dirty_keys, rows),) = self.NEXT_TURNS.all(
            self.connection, queue=queue, now=now, limit=limit, per_key=per_key
        )
        sized = json.loads(rows)
        return dirty_keys, [Candidate._make((*row, size > LARGE_BYTES)) for *row, size in sized]

    BACKFILL_FRONT = Statement("SELECT WHERE mqlite_adopt(%(queue)s)")

    BACKFILL = Statement("""
        UPDATE mqlite_messages SET turn = 0, state = state
         WHERE id = ANY (ARRAY(SELECT id FROM mqlite_messages
                                WHERE id = ANY (%(ids)s::bigint[]) AND turn IS NULL
                                  FOR NO KEY UPDATE SKIP LOCKED))
    """)

    # Served by mqlite_messages_active (queue, blocked, priority DESC, id).
    HEADS = Template(f"{common.HEADS} FOR NO KEY UPDATE SKIP LOCKED")

    MAY_HAVE_TURN = Statement("SELECT mqlite_may_have_turn(%(queue)s, %(now)s)")

    DEFERRED_CANDIDATES = Statement(f"""
        SELECT e.id, e.priority, e.limit_key, {LEASES_OF_KEY}, e.group_id, e.cost
          FROM mqlite_messages AS e
         WHERE e.id = ANY (%(ids)s::bigint[]) AND e.queue || '' = %(queue)s
           AND e.state || '' = 'deferred' AND NOT e.blocked
           AND (e.expires_at = 0 OR e.expires_at > %(now)s)
           FOR NO KEY UPDATE SKIP LOCKED
    """)

    LOCK_CHOSEN = Statement(f"""
        UPDATE mqlite_messages AS m
           {LOCK}, {CLAIMED_TURN}
          FROM (SELECT %(now)s::bigint AS at) AS taken
         WHERE m.id = ANY (%(ids)s::bigint[]) AND m.state || '' IN ('active', 'deferred')
           AND {IS_UNPAUSED}
        RETURNING {M_COLUMNS}
    """)

    # As in claim.claim_and_delete(), an ordering group whose lock is taken is passed over.
    DELETE_CHOSEN = Statement(f"""
        DELETE FROM mqlite_messages AS m
         WHERE m.id = ANY (ARRAY(SELECT id FROM mqlite_messages AS e
                                  WHERE id = ANY (%(ids)s::bigint[]) AND {IS_UNPAUSED}
                                    AND {GROUP_IS_FREE}
                                    FOR UPDATE SKIP LOCKED))
           AND m.state || '' = 'active'
        RETURNING {DELETED_COLUMNS}
    """)

    WITHDRAW = Statement("""
        UPDATE mqlite_messages SET turn = 0
         WHERE id = ANY (%(ids)s::bigint[]) AND state || '' = 'active'
    """)

    RESERVE = Statement(f"""
        UPDATE mqlite_messages
           SET state = 'scheduled', visible_at = {TIME}, turn = -{TIME}
         WHERE id = ANY (%(ids)s::bigint[]) AND state || '' = 'active'
    """)

    # Served by mqlite_messages_key.
    END_RESERVATION = Statement(f"""
        UPDATE mqlite_messages
           SET state = 'active', visible_at = least(visible_at, %(now)s), turn = 0
         WHERE id = ANY (ARRAY(SELECT id FROM mqlite_messages AS m
                                WHERE m.queue = %(queue)s AND {OWN_KEY} = %(key)s AND {IN_KEY_INDEX}
                                  AND m.state || '' = 'scheduled' AND {IS_RESERVED}
                                ORDER BY m.turn
                                  FOR NO KEY UPDATE SKIP LOCKED))
    """)

    # Served by mqlite_messages_scheduled (queue, visible_at). `turn = -visible_at` means reserved.
    ACTIVATE_RESERVED = Statement("""
        UPDATE mqlite_messages SET state = 'active', visible_at = least(visible_at, %(now)s)
         WHERE id = ANY (ARRAY(SELECT id FROM mqlite_messages
                                WHERE queue = %(queue)s AND state = 'scheduled'
                                  AND turn = -visible_at
                                  FOR NO KEY UPDATE SKIP LOCKED))
    """)

    # Served by mqlite_messages_locked (queue, locked_until). A message that was redriven while the
    # queue had no such option is backfilled, so that its lease counts.
    MARK_IN_FLIGHT_DIRTY = Statement(f"""
        WITH counted AS (
            UPDATE mqlite_messages SET turn = 0
             WHERE id = ANY (ARRAY(SELECT id FROM mqlite_messages
                                    WHERE queue = %(queue)s AND state = 'locked'
                                      AND limit_key IS NOT NULL AND turn IS NULL
                                      FOR NO KEY UPDATE SKIP LOCKED)))
        SELECT mqlite_note_key(queue, {OWN_KEY}) FROM mqlite_messages
         WHERE queue = %(queue)s AND state = 'locked' AND limit_key IS NOT NULL
    """)

    MARK_DIRTY = Statement("SELECT mqlite_note_key(%(queue)s, %(key)s)")
