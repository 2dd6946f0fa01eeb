"""The steps on SQLite, where the write lock covers all rows."""

from ...store.statement import Connection, Statement
from ...types import Lease
from . import common
from .common import CAN_GO_ON, INSERT, IS_OPEN_CHILD, IS_STOPPING, OPEN_CHILD, VALUES, Row

IDS, RUNS, ROWS = (f"(SELECT value FROM json_each(%({name})s))" for name in ("ids", "runs", "rows"))


class SQLiteSteps(common.Steps):
    def __init__(self, connection: Connection) -> None:
        self.connection = connection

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

    ADOPT = Statement(f"{common.ADOPT} AND s.child IN {IDS}")

    SEND = Statement(f"{common.SEND} {common.UNLESS_SENT}")

    REQUEST_CANCEL = Statement(f"{common.REQUEST_CANCEL} ON CONFLICT DO NOTHING")

    FINISHED_PARENTS = Statement(f"""
        SELECT DISTINCT run FROM mqlite_steps AS s INDEXED BY mqlite_steps_child
         WHERE child IN {IDS} AND {OPEN_CHILD} IS NULL
    """)

    LOCK_UNSEEN = Statement("""
        SELECT rowid, run FROM mqlite_steps WHERE unseen ORDER BY run LIMIT %(limit)s
    """)

    LOCK_UNSEEN_OF = Statement(f"""
        SELECT rowid, run FROM mqlite_steps INDEXED BY mqlite_steps_unseen
         WHERE unseen AND run IN {RUNS} LIMIT %(limit)s
    """)

    STOPPING = Statement(
        f"SELECT run FROM mqlite_steps AS s WHERE rowid IN {ROWS} AND {IS_STOPPING}"
    )

    LOCK_OPEN_CHILDREN = Statement(f"""
        SELECT child FROM mqlite_steps AS c WHERE run IN {RUNS} AND {IS_OPEN_CHILD} LIMIT %(limit)s
    """)

    WAKE = Statement(f"""
        UPDATE mqlite_messages NOT INDEXED SET state = 'active', visible_at = %(now)s
         WHERE id IN (SELECT run FROM mqlite_steps AS s WHERE s.rowid IN {ROWS} AND {CAN_GO_ON})
           AND state IN ('deferred', 'scheduled')
    """)

    CLEAR = Statement(f"UPDATE mqlite_steps SET unseen = false WHERE rowid IN {ROWS}")
