"""The steps on PostgreSQL.

A run is locked after the row of a wait, which a long transaction with send() may hold, and before
the row of a gather, which a discard of the run writes. The sweep waits for no lock.
"""

from collections.abc import Mapping, Sequence
from typing import ClassVar

from ...message.task_properties import WORKFLOW_ROLE
from ...store.base.fence import FENCE, HAS_LEASE
from ...store.base.postgresql import PostgreSQL
from ...store.base.postgresql_locks import GROUP_IS_FREE
from ...store.base.statement import Statement, Template
from ...types import Lease
from . import common, sql
from .rows import BATCH, Row
from .sql import FROM_OPEN, INSERT, IS_STOPPING, STEP, VALUES

IDS, RUNS, ROWS = "ANY (%(ids)s::bigint[])", "ANY (%(runs)s::bigint[])", "ANY (%(rows)s::tid[])"

HELD = FENCE.replace("%(now)s", "coalesce(nullif(%(now)s::bigint, 0), mqlite_now())")
"""The fence of a statement that reads the server's time if `now` is 0."""

LOCK_IF_FREE = f"SELECT true FROM mqlite_messages AS e WHERE {GROUP_IS_FREE} AND e.id ="
SKIP = "FOR NO KEY UPDATE SKIP LOCKED"

# A run in use costs one attempt, however many rows it has. Rows without a run remain if a
# REPEATABLE READ transaction deletes it and does not see them. An unknown LIMIT prevents a sort.
UNSEEN_OF_RUNS = f"""SELECT s.*
          FROM (SELECT id FROM runs
                 WHERE ({LOCK_IF_FREE} runs.id {SKIP})
                    OR (SELECT id FROM mqlite_messages WHERE id = runs.id) IS NULL OFFSET 0) AS r,
               LATERAL (SELECT ctid::text, run FROM mqlite_steps
                         WHERE unseen AND run + 0 BETWEEN r.id AND r.id
                         ORDER BY run + 0 LIMIT (SELECT %(limit)s) {SKIP}) AS s
         LIMIT %(limit)s"""

# Without OFFSET 0, the planner may walk the whole primary key for the order that DISTINCT needs.
STEPS_OF_ROWS = f"""(SELECT DISTINCT run, name
                  FROM (SELECT run, name FROM mqlite_steps WHERE ctid = {ROWS} OFFSET 0) AS given
                OFFSET 0) AS s"""


def has_field(document: str, key: str, text: str) -> str:
    """Return the condition that a field of a flat JSON object is this string, `true` or `false`.

    A step's value is text, whose cast to JSON would fail for all runs if one row were damaged.
    """
    pattern = rf"""'[{{,]\s*"' || {key}::text || '"\s*:\s*"?' || {text}::text || '"?\s*[,}}]'"""
    return f"coalesce({document} ~ ({pattern}), false)"


# `->>` raises an error for \u0000 and for lone surrogates, so these escapes are spoiled first.
IS_RUN = rf"""coalesce(replace(e.properties::text, '\u', '\t')::json ->> '{WORKFLOW_ROLE}' = 'run',
                       false)"""


class PostgreSQLSteps(PostgreSQL, common.Steps):
    WORDS: ClassVar[Mapping[str, str]] = {
        **PostgreSQL.WORDS,
        **sql.json_words(has_field),
        "is_run": IS_RUN,
        "open_index": "",
        "child_index": "",
        "in_run": "run = %(run)s",
        "for_key_share": "FOR KEY SHARE",  # it delays only the completion and deletion of the run
    }

    OPEN_CHILDREN = Template(f"""
        SELECT child {FROM_OPEN} AND run + 0 = %(run)s ORDER BY name || '', position
    """)

    # With `run = …`, the planner would scan the table if one batch filled it at the last ANALYZE.
    MEMBER_COUNTS = Statement(f"""
        SELECT given.id, members.* FROM unnest(%(runs)s::bigint[]) AS given (id),
               LATERAL (SELECT state, count(*) FROM mqlite_steps
                         WHERE run BETWEEN given.id AND given.id
                           AND name = '{BATCH}' AND position > 0
                         GROUP BY state) AS members
    """)

    RECORD = Statement(f"""
        WITH held AS ({sql.RESET} WHERE {HELD} RETURNING id)
        {INSERT} SELECT id, {VALUES} FROM held RETURNING run
    """)

    def record(self, lease: Lease, step: Row, *, now: int) -> bool:
        return bool(self.RECORD.all(self.connection, now=now, **lease._asdict(), **step._asdict()))

    FINISH = Statement(f"""
        WITH held AS ({sql.RESET} WHERE {HELD} RETURNING id)
        UPDATE mqlite_steps SET state = 'done', finished_at = %(finished_at)s, redriven = false
         WHERE run = (SELECT id FROM held) AND name = %(name)s AND position = 0
        RETURNING run
    """)

    def finish(self, lease: Lease, step: Row, *, now: int) -> bool:
        return bool(self.FINISH.all(self.connection, now=now, **lease._asdict(), **step._asdict()))

    SAVE = Statement(f"""
        WITH held AS ({sql.KEEP} WHERE {HELD} RETURNING id)
        {INSERT} SELECT id, {VALUES} FROM held {sql.OR_REPLACE} RETURNING run
    """)

    def save(self, lease: Lease, row: Row, *, now: int) -> bool:
        return bool(self.SAVE.all(self.connection, now=now, **lease._asdict(), **row._asdict()))

    # The function checks the token and the deadline once it has the lock, but not the queue.
    SUSPEND = Statement(f"""
        SELECT mqlite_steps_suspend(
            %(id)s, %(lock_token)s, %(name)s, %(due)s, %(knows_cancel)s, %(now)s)
          FROM mqlite_messages WHERE {HAS_LEASE}
    """)

    def suspend(self, lease: Lease, step: Row, *, now: int, knows_cancel: bool) -> str | None:
        values = {"name": step.name, "due": step.due, "knows_cancel": knows_cancel, "now": now}
        return self.SUSPEND.text(self.connection, **lease._asdict(), **values)

    LOCK_STEP = Statement(f"SELECT 1 FROM mqlite_steps WHERE {STEP} FOR UPDATE")

    def lock(self, run: int, name: str) -> None:
        self.LOCK_STEP.all(self.connection, run=run, name=name)

    # The lock makes a deletion of the run wait for these rows. If it came first, the insert fails.
    ADD_CHILDREN = Statement("""
        INSERT INTO mqlite_steps (run, name, position, kind, state, child, started_at)
        SELECT (SELECT id FROM mqlite_messages WHERE id = %(run)s FOR KEY SHARE), %(name)s,
               CASE WHEN %(new)s THEN place ELSE id END, 'child', 'open', id, %(now)s
          FROM unnest(%(ids)s::bigint[]) WITH ORDINALITY AS given (id, place)
    """)

    LOCK_UNSTARTED = Template(f"""
        SELECT c.child {FROM_OPEN} AND {sql.TO_STOP}
           AND ({LOCK_IF_FREE} c.child AND {sql.IS_UNSTARTED} {SKIP})
         {sql.LAST_FIRST} LIMIT %(limit)s
    """)

    def lock_unstarted(self, run: int, *, limit: int) -> list[int]:
        return self._column(self.LOCK_UNSTARTED, run=run, limit=limit)

    RUN_STATUS = Statement(f"{sql.RUN_STATUS} FROM mqlite_messages AS m WHERE id = {RUNS}")

    # Without OFFSET 0, the cost of the condition can make a scan of the table look cheaper.
    STOPPED = Template(f"""
        SELECT c.child FROM (SELECT * FROM mqlite_steps WHERE child = {IDS} OFFSET 0) AS c
         WHERE {sql.must_not_start(f"c.run = {RUNS}")}
    """)

    SPARE = Statement(f"""
        SELECT c.child FROM unnest(%(ids)s::bigint[]) AS given
         CROSS JOIN LATERAL (SELECT * FROM mqlite_steps WHERE child = given LIMIT 1) AS c
         WHERE {sql.IS_SPARE}
    """)

    REQUESTS = Statement(
        f"SELECT ctid::text FROM mqlite_steps WHERE ctid = {ROWS} AND kind = 'cancel'"
    )

    WAKE_PARENTS = Statement("SELECT mqlite_steps_wake(%(ids)s::bigint[], %(now)s)")

    def wake_parents(self, children: Sequence[int], *, now: int) -> bool:
        return bool(self.WAKE_PARENTS.value(self.connection, ids=list(children), now=now))

    LOCK_UNSEEN = Statement(f"""
        WITH RECURSIVE runs (id) AS (
            SELECT (SELECT run FROM mqlite_steps WHERE unseen AND run + 0 > %(after)s
                     ORDER BY run + 0 LIMIT 1)
             UNION ALL
            SELECT (SELECT run FROM mqlite_steps WHERE unseen AND run + 0 > runs.id
                     ORDER BY run + 0 LIMIT 1)
              FROM runs WHERE id IS NOT NULL)
        {UNSEEN_OF_RUNS}
    """)

    LOCK_UNSEEN_OF = Statement(f"""
        WITH runs (id) AS (SELECT unnest(%(runs)s::bigint[])) {UNSEEN_OF_RUNS}
    """)

    STOPPING = Template(f"SELECT run FROM {STEPS_OF_ROWS} WHERE {IS_STOPPING}")

    LOCK_OPEN_CHILDREN = Template(f"""
        SELECT child {FROM_OPEN} AND run + 0 = {RUNS} AND ({LOCK_IF_FREE} c.child {SKIP})
         ORDER BY run + 0, name || '', position LIMIT %(limit)s
    """)

    # A run that awaits a retry keeps its backoff.
    WAKE = Template(f"""
        UPDATE mqlite_messages SET state = 'active', visible_at = %(now)s
         WHERE id = ANY (ARRAY(SELECT run FROM {STEPS_OF_ROWS} WHERE {sql.WAKES}))
           AND state || '' IN ('deferred', 'scheduled') AND delivery_count = 0
    """)

    CLEAR = Statement(f"UPDATE mqlite_steps SET unseen = false WHERE ctid = {ROWS}")
