"""The steps on SQLite, where the write lock covers all rows."""

from collections.abc import Mapping, Sequence
from typing import ClassVar

from ...message.task_properties import WORKFLOW_ROLE
from ...store.base.fence import FENCE
from ...store.base.sqlite import SQLite
from ...store.base.statement import Statement, Template
from ...types import Lease
from . import common, sql
from .rows import BATCH, Row
from .sql import FROM_OPEN, INSERT, IS_STOPPING, OPEN_CHILD, VALUES, WAKES

IDS, RUNS = (f"(SELECT value FROM json_each(%({name})s))" for name in ("ids", "runs"))

GIVEN_ROWS = """FROM json_each(%(rows)s) AS given
         CROSS JOIN mqlite_steps AS s NOT INDEXED WHERE s.rowid = given.value"""


def has_field(document: str, key: str, text: str) -> str:
    """Return the condition that a field of a JSON object is this string, `true` or `false`."""
    field = f"""{document}, '$."' || {key} || '"'"""
    return f"""coalesce(CASE WHEN NOT json_valid({document}) THEN NULL
                             WHEN json_type({field}) = 'text' THEN json_extract({field})
                             ELSE json_type({field}) END = {text}, false)"""


class SQLiteSteps(SQLite, common.Steps):
    WORDS: ClassVar[Mapping[str, str]] = {
        **SQLite.WORDS,
        **sql.json_words(has_field),
        "is_run": has_field("e.properties", f"'{WORKFLOW_ROLE}'", "'run'"),
        # The indexes are named, so that no statistics displace them.
        "open_index": "INDEXED BY mqlite_steps_open",
        "child_index": "INDEXED BY mqlite_steps_child",
        "in_run": "unlikely(run = %(run)s)",
        "for_key_share": "",
    }

    OPEN_CHILDREN = Template(f"SELECT child {FROM_OPEN} AND run + 0 = %(run)s")

    # A row counts as at least 100 bytes. Without an ORDER BY, the scan ends at the first beyond.
    FIRST_BEYOND = Statement("""
        SELECT number
          FROM (SELECT listed.key AS number,
                       sum(100 + coalesce(length(s.value), 0))
                           OVER (ROWS UNBOUNDED PRECEDING) AS size
                  FROM json_each(%(ids)s) AS listed
                 CROSS JOIN mqlite_steps AS s INDEXED BY sqlite_autoindex_mqlite_steps_1
                    ON s.run = listed.value)
         WHERE size > %(size)s
         LIMIT 1
    """)

    def count_within(self, runs: Sequence[int], size: int) -> int:
        """Return how many of the first runs have steps of at most this size in all."""
        beyond = self.FIRST_BEYOND.integer(self.connection, ids=self.array(runs), size=size)
        return len(runs) if beyond is None else beyond

    CHECK_STEP = Template(sql.CHECK_STEP)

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

    def lock_unstarted(self, run: int, *, limit: int) -> list[int]:
        return self.unstarted(run, limit=limit)

    MEMBER_COUNTS = Statement(f"""
        SELECT run, state, count(*) FROM json_each(%(runs)s) AS given
         CROSS JOIN mqlite_steps INDEXED BY sqlite_autoindex_mqlite_steps_1
         WHERE run = given.value AND name = '{BATCH}' AND position > 0 GROUP BY run, state
    """)

    RUN_STATUS = Statement(f"""
        {sql.RUN_STATUS} FROM json_each(%(runs)s) AS given
         CROSS JOIN mqlite_messages AS m NOT INDEXED WHERE m.id = given.value
    """)

    STOPPED = Template(f"""
        SELECT c.child FROM mqlite_steps AS c INDEXED BY mqlite_steps_child
         WHERE c.child IN {IDS} AND {sql.must_not_start(f"c.run IN {RUNS}")}
    """)

    SPARE = Statement(f"""
        SELECT c.child FROM mqlite_steps AS c INDEXED BY mqlite_steps_child
         WHERE c.child IN {IDS} AND {sql.IS_SPARE}
    """)

    REQUESTS = Statement(f"SELECT s.rowid {GIVEN_ROWS} AND s.kind = 'cancel'")

    LAST_CHILDREN = Template(f"""
        SELECT rowid FROM mqlite_steps AS s INDEXED BY mqlite_steps_child
         WHERE child IN {IDS} AND {OPEN_CHILD} IS NULL AND NOT coalesce({IS_STOPPING}, false)
    """)

    def wake_parents(self, children: Sequence[int], *, now: int) -> bool:
        if rows := self._column(self.LAST_CHILDREN, ids=self.array(children)):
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

    STOPPING = Template(f"SELECT run {GIVEN_ROWS} AND {IS_STOPPING}")

    LOCK_OPEN_CHILDREN = Template(f"SELECT child {FROM_OPEN} AND run + 0 IN {RUNS} LIMIT %(limit)s")

    # A run that awaits a retry keeps its backoff.
    WAKE = Template(f"""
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
