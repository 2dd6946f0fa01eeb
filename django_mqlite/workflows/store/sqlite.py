"""The steps on SQLite, where the write lock covers all rows."""

from ...store.statement import Connection, Statement
from ...types import Lease
from . import common
from .common import INSERT, STEP, VALUES, Row

IDS, RUNS = (f"(SELECT value FROM json_each(%({name})s))" for name in ("ids", "runs"))

GIVEN_ROWS = """FROM json_each(%(rows)s) AS given
         CROSS JOIN mqlite_steps AS s NOT INDEXED WHERE s.rowid = given.value"""

# The shared parts, with the index of open children named, so that no statistics displace it.
FROM_OPEN = common.FROM_OPEN.replace("WHERE", "INDEXED BY mqlite_steps_open WHERE")
OPEN_CHILD, CAN_GO_ON, IS_STOPPING = (
    sql.replace(common.FROM_OPEN, FROM_OPEN)
    for sql in (common.OPEN_CHILD, common.CAN_GO_ON, common.IS_STOPPING)
)
ADOPT = common.ADOPT.replace("AS s", "AS s INDEXED BY mqlite_steps_child", 1)


class SQLiteSteps(common.Steps):
    def __init__(self, connection: Connection) -> None:
        self.connection = connection

    OPEN_CHILDREN = Statement(f"SELECT child {FROM_OPEN} AND run + 0 = %(run)s")

    CHECK_STEP = Statement(f"SELECT {CAN_GO_ON} FROM mqlite_steps AS s WHERE {STEP}")

    RECORD = Statement(f"{INSERT} VALUES (%(run)s, {VALUES})")

    def record(self, lease: Lease, step: Row, *, now: int) -> bool:
        if not self.hold(lease, now=now):
            return False
        return self.RECORD.run(self.connection, run=lease.id, **step._asdict()) > 0

    def lock(self, run: int, name: str) -> None:
        """Do nothing."""

    ADD_CHILDREN = Statement("""
        INSERT INTO mqlite_steps (run, name, position, kind, state, child, started_at)
        SELECT %(run)s, %(name)s, CASE WHEN %(new)s THEN key + 1 ELSE value END, 'child', 'open',
               value, %(now)s
          FROM json_each(%(ids)s)
    """)

    ADOPT = Statement(f"{ADOPT} AND s.child IN {IDS}")

    SEND = Statement(f"{common.SEND} {common.UNLESS_SENT}")

    REQUEST_CANCEL = Statement(f"{common.REQUEST_CANCEL} ON CONFLICT DO NOTHING")

    FINISHED_PARENTS = Statement(f"""
        SELECT DISTINCT run FROM mqlite_steps AS s INDEXED BY mqlite_steps_child
         WHERE child IN {IDS} AND {OPEN_CHILD} IS NULL
    """)

    LOCK_UNSEEN = Statement("""
        SELECT rowid, run FROM mqlite_steps WHERE unseen AND run + 0 > %(after)s
         ORDER BY run + 0 LIMIT %(limit)s
    """)

    LOCK_UNSEEN_OF = Statement(f"""
        SELECT rowid, run FROM mqlite_steps INDEXED BY mqlite_steps_unseen
         WHERE unseen AND run + 0 IN {RUNS} LIMIT %(limit)s
    """)

    STOPPING = Statement(f"SELECT run {GIVEN_ROWS} AND {IS_STOPPING}")

    LOCK_OPEN_CHILDREN = Statement(
        f"SELECT child {FROM_OPEN} AND run + 0 IN {RUNS} LIMIT %(limit)s"
    )

    WAKE = Statement(f"""
        UPDATE mqlite_messages NOT INDEXED SET state = 'active', visible_at = %(now)s
         WHERE id IN (SELECT run {GIVEN_ROWS} AND {CAN_GO_ON})
           AND state IN ('deferred', 'scheduled')
    """)

    # Every row conflicts. An UPDATE would scan the table if it was small during the last ANALYZE.
    CLEAR = Statement(f"""
        INSERT INTO mqlite_steps (run, name, position, kind, state, started_at)
        SELECT run, name, position, kind, state, started_at {GIVEN_ROWS}
        ON CONFLICT (run, name, position) DO UPDATE SET unseen = false
    """)
