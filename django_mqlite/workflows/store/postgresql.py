"""The steps on PostgreSQL.

A run is locked after the row of a wait, which a long transaction with send() may hold, and before
the row of a gather, which a discard of the run writes. The sweep waits for no lock.
"""

from ...store.postgresql.locks import LINE_IS_FREE
from ...store.statement import Connection, Statement
from ...types import Lease
from . import common
from .common import CAN_GO_ON, INSERT, IS_OPEN_CHILD, IS_STOPPING, OPEN_CHILD, STEP, VALUES, Row

IDS, RUNS, ROWS = "ANY (%(ids)s::bigint[])", "ANY (%(runs)s::bigint[])", "ANY (%(rows)s::tid[])"

LOCK_IF_FREE = f"SELECT true FROM mqlite_messages AS e WHERE {LINE_IS_FREE} AND e.id ="
SKIP = "FOR NO KEY UPDATE SKIP LOCKED"

UNSEEN = f"""SELECT ctid::text, run FROM mqlite_steps AS s
         WHERE unseen AND ({LOCK_IF_FREE} s.run {SKIP})"""


class PostgreSQLSteps(common.Steps):
    def __init__(self, connection: Connection) -> None:
        self.connection = connection

    RECORD = Statement(f"""
        WITH held AS (
            {common.HOLD}
             WHERE id = %(id)s AND lock_token = %(lock_token)s
               AND locked_until > coalesce(nullif(%(now)s::bigint, 0), mqlite_now())
            RETURNING id)
        {INSERT} SELECT id, {VALUES} FROM held RETURNING run
    """)

    def record(self, lease: Lease, step: Row, *, now: int) -> bool:
        return bool(self.RECORD.all(self.connection, now=now, **lease._asdict(), **step._asdict()))

    LOCK_STEP = Statement(f"SELECT 1 FROM mqlite_steps WHERE {STEP} FOR NO KEY UPDATE")

    def lock(self, run: int, name: str) -> None:
        self.LOCK_STEP.all(self.connection, run=run, name=name)

    ADD_CHILDREN = Statement("""
        INSERT INTO mqlite_steps (run, name, position, kind, state, child, started_at)
        SELECT %(run)s, %(name)s, CASE WHEN %(new)s THEN place ELSE id END, 'child', 'open', id,
               %(now)s
          FROM unnest(%(ids)s::bigint[]) WITH ORDINALITY AS given (id, place)
    """)

    ADOPT = Statement(f"{common.ADOPT} AND s.child = {IDS}")

    # FOR KEY SHARE delays only the completion and the deletion of the run.
    SEND = Statement(f"{common.SEND} FOR KEY SHARE {common.UNLESS_SENT}")

    REQUEST_CANCEL = Statement(f"{common.REQUEST_CANCEL} FOR KEY SHARE ON CONFLICT DO NOTHING")

    FINISHED_PARENTS = Statement(f"""
        SELECT run
          FROM (SELECT DISTINCT run, name FROM mqlite_steps WHERE child = {IDS} OFFSET 0) AS s
         WHERE {OPEN_CHILD} IS NULL
    """)

    LOCK_UNSEEN = Statement(f"{UNSEEN} ORDER BY run LIMIT %(limit)s {SKIP}")

    LOCK_UNSEEN_OF = Statement(f"{UNSEEN} AND run = {RUNS} ORDER BY run LIMIT %(limit)s {SKIP}")

    STOPPING = Statement(f"""
        SELECT run FROM (SELECT DISTINCT run FROM mqlite_steps WHERE ctid = {ROWS} OFFSET 0) AS s
         WHERE {IS_STOPPING}
    """)

    LOCK_OPEN_CHILDREN = Statement(f"""
        SELECT child FROM mqlite_steps AS c
         WHERE run = {RUNS} AND {IS_OPEN_CHILD} AND ({LOCK_IF_FREE} c.child {SKIP}) LIMIT %(limit)s
    """)

    WAKE = Statement(f"""
        UPDATE mqlite_messages SET state = 'active', visible_at = %(now)s
         WHERE id = ANY (ARRAY(
                   SELECT run FROM (SELECT DISTINCT run, name FROM mqlite_steps
                                     WHERE ctid = {ROWS} OFFSET 0) AS s
                    WHERE {CAN_GO_ON}))
           AND state || '' IN ('deferred', 'scheduled')
    """)

    CLEAR = Statement(f"UPDATE mqlite_steps SET unseen = false WHERE ctid = {ROWS}")
