"""The steps on SQLite, where the write lock covers all rows."""

from collections.abc import Sequence

from ...store.base.fence import FENCE
from ...store.base.statement import Connection, Statement
from ...types import Lease
from . import common, sql
from .rows import Row
from .sql import INSERT, VALUES

IDS, RUNS = (f"(SELECT value FROM json_each(%({name})s))" for name in ("ids", "runs"))

GIVEN_ROWS = """FROM json_each(%(rows)s) AS given
         CROSS JOIN mqlite_steps AS s NOT INDEXED WHERE s.rowid = given.value"""

FROM_OPEN = sql.FROM_OPEN.replace("WHERE", "INDEXED BY mqlite_steps_open WHERE")


def _indexed(text: str) -> str:
    """Name the index of open children in shared SQL, so that no statistics displace it."""
    return text.replace(sql.FROM_OPEN, FROM_OPEN)


OPEN_CHILD, WAKES, IS_STOPPING = map(_indexed, (sql.OPEN_CHILD, sql.WAKES, sql.IS_STOPPING))
CHECK_STEP, UNSTARTED, STARTED_RUNS = map(
    _indexed, (sql.CHECK_STEP, sql.UNSTARTED, sql.STARTED_RUNS)
)
SYNC_REDRIVEN = sql.SYNC_REDRIVEN.replace("AS s", "AS s INDEXED BY mqlite_steps_child", 1)


class SQLiteSteps(common.Steps):
    def __init__(self, connection: Connection) -> None:
        self.connection = connection

    PROGRESS = Statement(sql.PROGRESS.replace("run = %(run)s", "unlikely(run = %(run)s)"))

    OPEN_CHILDREN = Statement(f"SELECT child {FROM_OPEN} AND run + 0 = %(run)s")

    CHECK_STEP = Statement(CHECK_STEP)

    SUSPEND = Statement(f"{sql.RELEASE}, state = %(state)s, visible_at = %(at)s WHERE {FENCE}")

    def suspend(self, lease: Lease, step: Row, *, now: int, knows_cancel: bool) -> str | None:
        state = "scheduled" if step.due else "deferred"
        if 0 < step.due <= now or self.CHECK_STEP.value(
            self.connection, run=lease.id, name=step.name, knows_cancel=knows_cancel
        ):
            state = "active"
        at = step.due if state == "scheduled" else now
        is_held = self.SUSPEND.run(self.connection, state=state, at=at, now=now, **lease._asdict())
        return state if is_held else None

    RECORD = Statement(f"{INSERT} VALUES (%(run)s, {VALUES})")

    def record(self, lease: Lease, step: Row, *, now: int) -> bool:
        if not self.lock_and_reset(lease, now=now):
            return False
        return self.RECORD.run(self.connection, run=lease.id, **step._asdict()) > 0

    def finish(self, lease: Lease, step: Row, *, now: int) -> bool:
        if is_held := self.lock_and_reset(lease, now=now):
            self.end(lease.id, step.name, "done", now=step.finished_at)
        return is_held

    KEEP = Statement(f"{sql.KEEP} WHERE {FENCE}")

    SAVE = Statement(f"{INSERT} VALUES (%(run)s, {VALUES}) {sql.OR_REPLACE}")

    def save(self, lease: Lease, row: Row, *, now: int) -> bool:
        if not self.KEEP.run(self.connection, now=now, **lease._asdict()):
            return False
        return self.SAVE.run(self.connection, run=lease.id, **row._asdict()) > 0

    def lock(self, run: int, name: str) -> None:
        """Do nothing."""

    ADD_CHILDREN = Statement("""
        INSERT INTO mqlite_steps (run, name, position, kind, state, child, started_at)
        SELECT %(run)s, %(name)s, CASE WHEN %(new)s THEN key + 1 ELSE value END, 'child', 'open',
               value, %(now)s
          FROM json_each(%(ids)s)
    """)

    DELETE_HISTORY = Statement(
        f"DELETE FROM mqlite_steps WHERE unlikely(run = %(run)s) AND {sql.IS_HISTORY}"
    )

    SYNC_REDRIVEN = Statement(f"{SYNC_REDRIVEN} AND s.child IN {IDS}")

    SEND = Statement(f"{sql.SEND} {sql.UNLESS_SENT}")

    REQUEST_CANCEL = Statement(f"{sql.REQUEST_CANCEL} {sql.UNLESS_REQUESTED}")

    ADD_EVENT = Statement(sql.ADD_EVENT)

    UNSTARTED = Statement(UNSTARTED)

    def lock_unstarted(self, run: int, *, limit: int) -> list[int]:
        return self.unstarted(run, limit=limit)

    RUN_STATUS = Statement(f"""
        {sql.RUN_STATUS} FROM json_each(%(runs)s) AS given
         CROSS JOIN mqlite_messages AS m NOT INDEXED WHERE m.id = given.value
    """)

    STOPPED = Statement(f"""
        SELECT c.child FROM mqlite_steps AS c INDEXED BY mqlite_steps_child
         WHERE c.child IN {IDS} AND {sql.must_not_start(f"c.run IN {RUNS}")}
    """)

    SPARE = Statement(f"""
        SELECT c.child FROM mqlite_steps AS c INDEXED BY mqlite_steps_child
         WHERE c.child IN {IDS} AND {sql.IS_SPARE}
    """)

    LAST_ATTEMPT = Statement(_indexed(sql.LAST_ATTEMPT))

    STARTED_RUNS = Statement(STARTED_RUNS)

    REQUESTS = Statement(f"SELECT s.rowid {GIVEN_ROWS} AND s.kind = 'cancel'")

    LAST_CHILDREN = Statement(f"""
        SELECT rowid FROM mqlite_steps AS s INDEXED BY mqlite_steps_child
         WHERE child IN {IDS} AND {OPEN_CHILD} IS NULL AND NOT coalesce({IS_STOPPING}, false)
    """)

    def wake_parents(self, children: Sequence[int], *, now: int) -> bool:
        if rows := self._column(self.LAST_CHILDREN, ids=self._array(children)):
            self.wake(rows, now=now)
            self.clear(rows)
        return bool(rows)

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

    # A run that awaits a retry keeps its backoff.
    WAKE = Statement(f"""
        UPDATE mqlite_messages NOT INDEXED SET state = 'active', visible_at = %(now)s
         WHERE id IN (SELECT run {GIVEN_ROWS} AND {WAKES})
           AND state IN ('deferred', 'scheduled') AND delivery_count = 0
    """)

    # Every row conflicts. An UPDATE would scan the table if it was small during the last ANALYZE.
    CLEAR = Statement(f"""
        INSERT INTO mqlite_steps (run, name, position, kind, state, started_at)
        SELECT run, name, position, kind, state, started_at {GIVEN_ROWS}
        ON CONFLICT (run, name, position) DO UPDATE SET unseen = false
    """)
