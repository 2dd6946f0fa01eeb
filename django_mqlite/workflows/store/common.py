"""The rows of the table of steps, and the statements that both databases share."""

from abc import abstractmethod
from collections.abc import Iterable, Sequence
from typing import Any, NamedTuple, Protocol

from ...store import for_connection
from ...store.common.leases import NO_LEASE
from ...store.rules import IS_HELD
from ...store.statement import Connection, Statement
from ...types import Lease

BATCH, CANCEL = ":batch", ":cancel"
"""The reserved names: the members of a batch, and a request to cancel, which is open until the run
has raised Cancelled."""


class Row(NamedTuple):
    """A step, or one of its children. Times are epoch milliseconds, and 0 means none.

    `kind`: step, gather, wait, sleep, version, cancel or child.
    `state`: open, done, failed, timed_out or cancelled.
    `ordinal`: counts the steps in the order in which the run reached them. It is 0 for an event
    that the run has not waited for yet, and for a version, a request to cancel and a child.
    `value`: the result as JSON, or an object with the error's `reason`, `class` and `message`.
    `position`: 0 for the step. A sibling that a child has added has its own id as its position.
    `redriven`: the run was redriven, and has yet to redrive the failed children of this step.
    """

    name: str
    kind: str
    state: str
    ordinal: int = 0
    started_at: int = 0
    due: int = 0
    finished_at: int = 0
    value: str | None = None
    position: int = 0
    child: int | None = None
    redriven: bool = False


class Counts(NamedTuple):
    """The number of a step's children by state."""

    open: int = 0
    done: int = 0
    failed: int = 0


COLUMNS = ", ".join(Row._fields)

STEP = "run = %(run)s AND name = %(name)s AND position = 0"

INSERT = """INSERT INTO mqlite_steps
               (run, name, kind, state, ordinal, started_at, due, finished_at, value)"""
VALUES = """%(name)s, %(kind)s, %(state)s, %(ordinal)s, %(started_at)s, %(due)s, %(finished_at)s,
               %(value)s"""

HELD = f"id = %(id)s AND lock_token = %(lock_token)s AND {IS_HELD}"

HOLD = "UPDATE mqlite_messages SET delivery_count = 1, interruptions = 0, uncounted_retries = 0"
"""The statement that locks a run, and makes this delivery the first attempt of the next step."""

FROM_OPEN = "FROM mqlite_steps AS c WHERE c.state = 'open' AND c.kind = 'child'"
"""The rows of the index mqlite_steps_open, whose keys are `run + 0` and `name || ''`. SQLite uses
a key only if the other side of the comparison is not a plain column."""

# Children end roughly in order, so reading backwards passes the fewest dead index entries.
OPEN_CHILD = f"""(SELECT c.position {FROM_OPEN}
                    AND c.run + 0 = s.run + 0 AND c.name || '' = s.name || ''
                  ORDER BY c.position DESC LIMIT 1)"""
"""An open child of the step to which the row `s` belongs, or NULL."""

IS_CANCELLED = f"""(SELECT c.state FROM mqlite_steps AS c
                  WHERE c.run = s.run AND c.name = '{CANCEL}' AND c.position = 0) = 'open'"""

CAN_GO_ON = f"""({IS_CANCELLED}
            OR (SELECT CASE t.kind WHEN 'gather' THEN t.state = 'open' AND {OPEN_CHILD} IS NULL
                                   ELSE t.state <> 'open' END
                  FROM mqlite_steps AS t
                 WHERE t.run = s.run AND t.name = s.name AND t.position = 0
                   AND t.kind <> 'cancel'))"""
"""The condition that a run need not wait at the step to which the row `s` belongs."""

IS_STOPPING = f"""({IS_CANCELLED}
            OR (SELECT dead_letter_reason FROM mqlite_messages WHERE id = s.run) = 'Discarded')
           AND (SELECT c.position {FROM_OPEN} AND c.run + 0 = s.run + 0
                 ORDER BY c.name || '' DESC, c.position DESC LIMIT 1) IS NOT NULL"""
"""The condition that the run of the row `s` has open children that must be discarded."""

OF_UNFINISHED_RUN = """FROM mqlite_messages
         WHERE id = %(run)s AND state || '' IN ('active', 'locked', 'deferred', 'scheduled')"""

# The first event counts. One that nobody waits for yet needs no sweep. A request to cancel has
# already ended the current wait.
SEND = f"""INSERT INTO mqlite_steps AS s (run, name, kind, state, started_at, finished_at, value)
        SELECT id, %(name)s, 'wait', 'done', %(now)s, %(now)s, %(value)s {OF_UNFINISHED_RUN}"""
UNLESS_SENT = f"""ON CONFLICT (run, name, position) DO UPDATE
           SET state = 'done', unseen = true, finished_at = %(now)s, value = %(value)s
         WHERE s.kind = 'wait' AND s.state = 'open' AND ({IS_CANCELLED}) IS NOT TRUE"""

REQUEST_CANCEL = f"""INSERT INTO mqlite_steps (run, name, kind, state, unseen, started_at)
        SELECT id, '{CANCEL}', 'cancel', 'open', true, %(now)s {OF_UNFINISHED_RUN}"""

ADOPT = """UPDATE mqlite_steps AS s
           SET (state, value, finished_at) = (
               SELECT CASE m.state WHEN 'completed' THEN 'done' ELSE 'open' END,
                      CAST(m.result AS TEXT), m.finished_at
                 FROM mqlite_messages AS m WHERE m.id = s.child)
         WHERE s.state = 'failed'
           AND (SELECT m.state FROM mqlite_messages AS m WHERE m.id = s.child) <> 'dead_lettered'"""


class Steps(Protocol):
    """The operations on the steps of runs. A `row id` is valid only while its row is locked."""

    connection: Connection

    OPEN_CHILDREN: Statement
    CHECK_STEP: Statement
    ADD_CHILDREN: Statement
    ADOPT: Statement
    SEND: Statement
    REQUEST_CANCEL: Statement
    FINISHED_PARENTS: Statement
    LOCK_UNSEEN: Statement
    LOCK_UNSEEN_OF: Statement
    STOPPING: Statement
    LOCK_OPEN_CHILDREN: Statement
    WAKE: Statement
    CLEAR: Statement

    def _array(self, values: Iterable[Any]) -> object:
        return for_connection(self.connection).settle.array(values)

    def _rows(self, statement: Statement, **values: object) -> list[Row]:
        return list(map(Row._make, statement.all(self.connection, **values)))

    def _column(self, statement: Statement, **values: object) -> list[Any]:
        return [value for (value,) in statement.all(self.connection, **values)]

    # Reading

    LOAD: Statement = Statement(f"""
        SELECT {COLUMNS} FROM mqlite_steps
         WHERE run = %(run)s AND (name <> '{BATCH}' OR position = 0) ORDER BY name, position
    """)

    def load(self, run: int) -> list[Row]:
        """Return the steps of a run, each followed by its children, except a batch's members."""
        return self._rows(self.LOAD, run=run)

    FIND: Statement = Statement(f"SELECT {COLUMNS} FROM mqlite_steps WHERE {STEP}")

    def find(self, run: int, name: str) -> Row | None:
        """Return the step of this name, or None."""
        return next(iter(self._rows(self.FIND, run=run, name=name)), None)

    CHILDREN: Statement = Statement(f"""
        SELECT {COLUMNS} FROM mqlite_steps
         WHERE run = %(run)s AND name = %(name)s AND position > 0 ORDER BY position
    """)

    def children(self, run: int, name: str) -> list[Row]:
        """Return the children of a step, in the order of the calls."""
        return self._rows(self.CHILDREN, run=run, name=name)

    COUNTS: Statement = Statement("""
        SELECT state, count(*) FROM mqlite_steps
         WHERE run = %(run)s AND name = %(name)s AND position > 0 GROUP BY state
    """)

    def counts(self, run: int, name: str) -> Counts:
        """Count the children of a step."""
        return Counts(**dict(self.COUNTS.all(self.connection, run=run, name=name)))

    def open_children(self, run: int) -> list[int]:
        """Return the ids of the run's children that have not ended."""
        return self._column(self.OPEN_CHILDREN, run=run)

    PARENT: Statement = Statement("SELECT run, name, state FROM mqlite_steps WHERE child = %(id)s")

    def parent(self, child: int) -> tuple[int, str, str] | None:
        """Return the run and the step of a child, and the state of the child's row."""
        return self.PARENT.one(self.connection, id=child)

    CANCEL_STATE: Statement = Statement(f"""
        SELECT (SELECT state FROM mqlite_steps
                 WHERE run = %(id)s AND name = '{CANCEL}' AND position = 0)
          FROM mqlite_messages WHERE id = %(id)s AND lock_token = %(lock_token)s
    """)

    def is_cancelled(self, lease: Lease) -> bool | None:
        """Return whether a request to cancel the run is open; None if the lease is lost."""
        row = self.CANCEL_STATE.one(self.connection, **lease._asdict())
        return None if row is None else bool(row[0] == "open")

    # Writing under the run's lease

    HOLD: Statement = Statement(f"{HOLD} WHERE {HELD}")

    def hold(self, lease: Lease, *, now: int) -> bool:
        """Lock the run and reset its attempts; return False if the lease is lost."""
        return self.HOLD.run(self.connection, now=now, **lease._asdict()) > 0

    @abstractmethod
    def record(self, lease: Lease, step: Row, *, now: int) -> bool:
        """Do what hold() does, and store the step if it succeeds. `now` may be 0 on a server."""

    REACH: Statement = Statement(f"""
        {INSERT} VALUES (%(run)s, {VALUES})
        ON CONFLICT (run, name, position) DO UPDATE
           SET ordinal = excluded.ordinal
        RETURNING {COLUMNS}
    """)

    def reach(self, run: int, step: Row) -> Row:
        """Store the step, or only its ordinal if it exists; lock and return the stored one."""
        return self._rows(self.REACH, run=run, **step._asdict())[0]

    @abstractmethod
    def lock(self, run: int, name: str) -> None:
        """Keep redrives from reopening the children of the step."""

    END: Statement = Statement(f"""
        UPDATE mqlite_steps SET state = %(state)s, finished_at = %(now)s, redriven = false
         WHERE {STEP}
    """)

    def end(self, run: int, name: str, state: str, *, now: int) -> None:
        """Give the step this state."""
        self.END.run(self.connection, run=run, name=name, state=state, now=now)

    def add_children(self, run: int, name: str, ids: Sequence[int], *, now: int, new: bool) -> None:
        """Add children to a step: the first ones if it is `new`, otherwise siblings."""
        self.ADD_CHILDREN.run(
            self.connection, run=run, name=name, ids=self._array(ids), now=now, new=new
        )

    def lock_messages(self, ids: Sequence[int]) -> None:
        """Lock a run and its children in the order in which a discard of all of them does."""
        for_connection(self.connection).settle.lock_messages(ids)

    def adopt(self, ids: Sequence[int]) -> None:
        """Update the rows of locked children that were redriven after their step had failed."""
        self.ADOPT.run(self.connection, ids=self._array(ids))

    # `errors` is never NULL afterwards, because a message that was delivered cannot be cancelled.
    SUSPEND: Statement = Statement(f"""
        UPDATE mqlite_messages
           SET state = %(state)s, visible_at = %(at)s, expires_at = 0, delivery_count = 0,
               interruptions = 0, uncounted_retries = 0, errors = coalesce(errors, '[]'), {NO_LEASE}
         WHERE {HELD}
    """)

    def suspend(self, lease: Lease, step: Row, *, now: int) -> str | None:
        """End the lease until the step can end; return the run's state, or None for a lost lease.

        The check follows the lock, so either it or a later sweep sees a child's end or an event.
        """
        now = for_connection(self.connection).settle.lock_messages([lease.id], now=now)
        state = "scheduled" if step.due else "deferred"
        if 0 < step.due <= now or self.CHECK_STEP.value(
            self.connection, run=lease.id, name=step.name
        ):
            state = "active"
        at = step.due if state == "scheduled" else now
        is_held = self.SUSPEND.run(self.connection, state=state, at=at, now=now, **lease._asdict())
        return state if is_held else None

    # Writing from outside the run

    PARK: Statement = Statement("""
        UPDATE mqlite_messages SET state = 'deferred', expires_at = 0 WHERE id = %(run)s
    """)

    def park(self, run: int) -> None:
        """Make a run that this transaction has enqueued wait for its children."""
        self.PARK.run(self.connection, run=run)

    def send(self, run: int, name: str, value: str, *, now: int) -> bool:
        """Store an event; return False if the step or the run has ended."""
        return self.SEND.run(self.connection, run=run, name=name, value=value, now=now) > 0

    def request_cancel(self, run: int, *, now: int) -> bool:
        """Store a request to cancel; return False if there is one, or the run has ended."""
        return self.REQUEST_CANCEL.run(self.connection, run=run, now=now) > 0

    # The sweep

    def finished_parents(self, children: Iterable[int]) -> list[int]:
        """Return the runs of those children that have no open sibling."""
        return self._column(self.FINISHED_PARENTS, ids=self._array(children))

    ANY_UNSEEN: Statement = Statement(
        "SELECT run FROM mqlite_steps WHERE unseen AND run + 0 > 0 ORDER BY run + 0 DESC LIMIT 1"
    )

    def has_unseen(self) -> bool:
        """Return whether the sweep has work."""
        return self.ANY_UNSEEN.one(self.connection) is not None

    def lock_unseen(self, *, after: int, limit: int) -> dict[Any, int]:
        """Lock unseen rows and their runs, except those in use; return the run of each row id."""
        return dict(self.LOCK_UNSEEN.all(self.connection, after=after, limit=limit))

    def lock_unseen_of(self, runs: Sequence[int], *, limit: int) -> dict[Any, int]:
        """Do the same for these runs."""
        return dict(self.LOCK_UNSEEN_OF.all(self.connection, runs=self._array(runs), limit=limit))

    def stopping(self, row_ids: Iterable[Any]) -> set[int]:
        """Return the runs of these rows that were discarded or cancelled and have open children."""
        return set(self._column(self.STOPPING, rows=self._array(row_ids)))

    def lock_open_children(self, runs: Iterable[int], *, limit: int) -> list[int]:
        """Lock open children of the runs, except those in use; return their ids."""
        return self._column(self.LOCK_OPEN_CHILDREN, runs=self._array(runs), limit=limit)

    def wake(self, row_ids: Iterable[Any], *, now: int) -> int:
        """Activate the waiting runs that can go on because of these rows; return their number."""
        return self.WAKE.run(self.connection, rows=self._array(row_ids), now=now)

    def clear(self, row_ids: Iterable[Any]) -> int:
        """Mark the rows as seen; return their number."""
        return self.CLEAR.run(self.connection, rows=self._array(row_ids))
