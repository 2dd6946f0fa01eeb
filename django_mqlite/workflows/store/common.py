"""The operations on the table of steps, and the statements that both databases share."""

from abc import abstractmethod
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from typing import Any, Protocol

from ...store.base.fence import FENCE, HAS_LEASE
from ...store.base.statement import Statement, Template
from ...store.base.subject import Subject
from ...types import Lease, RunProgress
from . import sql
from .rows import BATCH, CANCEL, EVENT, Counts, Row, RunStatus
from .sql import COLUMNS, INSERT, RELEASE, RESET, STEP, VALUES
from .waiting import OPEN_STEPS


class Steps(Subject, Protocol):
    """The operations on the steps of runs. A `row id` is valid only while its row is locked."""

    OPEN_CHILDREN: Statement
    ADD_CHILDREN: Statement
    MEMBER_COUNTS: Statement
    RUN_STATUS: Statement
    STOPPED: Statement
    SPARE: Statement
    REQUESTS: Statement
    LOCK_UNSEEN: Statement
    LOCK_UNSEEN_OF: Statement
    STOPPING: Statement
    LOCK_OPEN_CHILDREN: Statement
    WAKE: Statement
    CLEAR: Statement

    def _rows(self, statement: Statement, **values: object) -> list[Row]:
        return list(map(Row._make, statement.all(self.connection, **values)))

    def _column(self, statement: Statement, **values: object) -> list[Any]:
        return [value for (value,) in statement.all(self.connection, **values)]

    # Reading

    LOAD: Statement = Statement(f"""
        SELECT {COLUMNS} FROM mqlite_steps
         WHERE run = %(run)s AND (name <> '{BATCH}' OR position = 0) AND kind <> 'event'
         ORDER BY name, position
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

    PROGRESS: Statement = Template(sql.PROGRESS)

    def progress(self, run: int) -> RunProgress:
        """Count the members of a batch, or the children of a run's last gather of several calls."""
        rows = self.PROGRESS.all(self.connection, run=run)
        counts = Counts(**{state: count for kind, state, count, _ in rows if kind == "child"})
        ends = {(kind, state): at for kind, state, _, at in rows}
        return RunProgress(
            succeeded=counts.done,
            failed=counts.failed,
            pending=counts.open,
            finished_at=max((at for (kind, _), at in ends.items() if kind == "gather"), default=0),
            is_cancelling=("cancel", "open") in ends,
            was_cancelled=("gather", "cancelled") in ends,
            is_done=("gather", "done") in ends,
        )

    def member_counts(self, batches: Iterable[int]) -> dict[int, Counts]:
        """Count the members of each of these messages that is a batch."""
        counts = defaultdict[int, dict[str, int]](dict)
        for run, state, count in self.MEMBER_COUNTS.all(self.connection, runs=self.array(batches)):
            counts[run][state] = count
        return {run: Counts(**states) for run, states in counts.items()}

    def open_children(self, run: int) -> list[int]:
        """Return the ids of the run's children that have not ended."""
        return self._column(self.OPEN_CHILDREN, run=run)

    # Served by mqlite_steps_waiting and mqlite_steps_unseen.
    WAKEABLE: Statement = Template(f"""
        SELECT m.id FROM mqlite_messages AS m
         WHERE m.id $in_ids AND coalesce(
               (SELECT true FROM mqlite_steps AS s
                 WHERE {OPEN_STEPS} AND run + 0 = m.id + 0 AND kind <> 'sleep'
                   AND (kind <> 'gather' OR {sql.OPEN_CHILD} IS NOT NULL) LIMIT 1),
               (SELECT true FROM mqlite_steps
                 WHERE unseen AND run + 0 BETWEEN m.id + 0 AND m.id + 0 ORDER BY run + 0 LIMIT 1))
    """)

    def wakeable(self, runs: Sequence[int]) -> set[int]:
        """Return the runs that wait for an event or a child, or that the sweep has yet to wake."""
        return set(self._column(self.WAKEABLE, ids=self.array(runs)))

    def with_spare_outcomes(self, children: Sequence[int]) -> list[int]:
        """Return those of the children that have left an outcome in a run that has completed."""
        return self._column(self.SPARE, ids=self.array(children))

    PARENT: Statement = Statement("SELECT run, name, state FROM mqlite_steps WHERE child = %(id)s")

    def parent(self, child: int) -> tuple[int, str, str] | None:
        """Return the run and the step of a child, and the state of the child's row."""
        return self.PARENT.one(self.connection, id=child)

    def ancestors(self, id: int) -> Iterator[int]:
        """Yield the run of a child, then the run of that run, and so on."""
        while parent := self.parent(id):
            yield (id := parent[0])

    CANCEL_STATE: Statement = Statement(f"""
        SELECT (SELECT state FROM mqlite_steps
                 WHERE run = %(id)s AND name = '{CANCEL}' AND position = 0)
          FROM mqlite_messages WHERE {HAS_LEASE}
    """)

    def is_cancelled(self, lease: Lease) -> bool | None:
        """Return whether a request to cancel the run is open; None if the lease is lost."""
        row = self.CANCEL_STATE.one(self.connection, **lease._asdict())
        return None if row is None else bool(row[0] == "open")

    # Writing under the run's lease

    LOCK_AND_RESET: Statement = Statement(f"{RESET} WHERE {FENCE}")

    def lock_and_reset(self, lease: Lease, *, now: int) -> bool:
        """Lock the run and reset its attempts; return False if the lease is lost."""
        return self.LOCK_AND_RESET.run(self.connection, now=now, **lease._asdict()) > 0

    @abstractmethod
    def record(self, lease: Lease, step: Row, *, now: int) -> bool:
        """Store the step if lock_and_reset() succeeds. `now` may be 0 on a server."""

    @abstractmethod
    def finish(self, lease: Lease, step: Row, *, now: int) -> bool:
        """Mark an open gather as done, under the same conditions as record()."""

    @abstractmethod
    def save(self, lease: Lease, row: Row, *, now: int) -> bool:
        """Store or replace the row without resetting the attempts; False if the lease is lost."""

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
            self.connection, run=run, name=name, ids=self.array(ids), now=now, new=new
        )

    SYNC_REDRIVEN: Statement = Template(sql.SYNC_REDRIVEN)

    def sync_redriven(self, ids: Sequence[int]) -> None:
        """Update the rows of locked children that were redriven after their step had failed."""
        self.SYNC_REDRIVEN.run(self.connection, ids=self.array(ids))

    @abstractmethod
    def suspend(self, lease: Lease, step: Row, *, now: int, knows_cancel: bool) -> str | None:
        """End the lease until the step can end; return the run's state, or None for a lost lease.

        The check follows the lock, so either it or a later sweep sees a child's end or an event.
        """

    RESTART: Statement = Statement(
        f"{RELEASE}, state = 'active', visible_at = %(now)s, body = %(body)s WHERE {FENCE}"
    )

    DELETE_HISTORY: Statement = Template(sql.DELETE_HISTORY)

    def restart(self, lease: Lease, body: bytes, *, now: int) -> None:
        """Delete the steps of a run that save() has locked, and queue it again with this body."""
        if self.RESTART.run(self.connection, body=body, now=now, **lease._asdict()):
            self.DELETE_HISTORY.run(self.connection, run=lease.id)

    # Writing from outside the run

    PARK: Statement = Statement("""
        UPDATE mqlite_messages SET state = 'deferred', expires_at = 0 WHERE id = %(run)s
    """)

    def park(self, run: int) -> None:
        """Make a run that this transaction has enqueued wait for its children."""
        self.PARK.run(self.connection, run=run)

    # Events

    SEND: Statement = Template(sql.SEND)

    def send(self, run: int, name: str, value: str, *, now: int) -> int | None:
        """Store the first event of a name; return the ordinal of its wait, or None if too late."""
        return self.SEND.integer(self.connection, run=run, name=name, value=value, now=now)

    # ";" is the character after ":".
    EVENTS: Statement = Statement(f"""
        SELECT count(value), coalesce(max(position), 0) FROM mqlite_steps
         WHERE run = %(run)s AND name > '{EVENT}' AND name < ':event;'
    """)

    def events(self, run: int) -> tuple[int, int]:
        """Return the number of unread events that were appended, and the last event's position."""
        return self.EVENTS.all(self.connection, run=run)[0]

    ADD_EVENT: Statement = Template(sql.ADD_EVENT)

    def add_event(self, run: int, name: str, value: str | None, *, position: int, now: int) -> bool:
        """Store an unread event; False if the run has ended. send() has stored a first value."""
        values = {"name": EVENT + name, "value": value, "position": position}
        return self.ADD_EVENT.run(self.connection, run=run, now=now, **values) > 0

    OLDEST_EVENTS: Statement = Statement(f"""
        SELECT {COLUMNS} FROM mqlite_steps
         WHERE run = %(run)s AND name = %(name)s AND position > 0 ORDER BY position LIMIT 2
    """)

    def oldest_events(self, run: int, name: str) -> list[Row]:
        """Return the first two rows that add_event() has stored for this name."""
        return self._rows(self.OLDEST_EVENTS, run=run, name=EVENT + name)

    EVENT_NAMES: Statement = Statement(f"""
        SELECT DISTINCT name FROM mqlite_steps
         WHERE run = %(run)s AND name > '{EVENT}' AND name < ':event;'
    """)

    def event_names(self, run: int) -> list[str]:
        """Return the names for which add_event() has stored a row."""
        return [name.removeprefix(EVENT) for name in self._column(self.EVENT_NAMES, run=run)]

    DELETE: Statement = Statement("""
        DELETE FROM mqlite_steps WHERE run = %(run)s AND name = %(name)s AND position = %(position)s
    """)

    def delete(self, run: int, row: Row) -> None:
        """Delete the row."""
        self.DELETE.run(self.connection, run=run, name=row.name, position=row.position)

    # Cancellation

    REQUEST_CANCEL: Statement = Template(sql.REQUEST_CANCEL)

    def request_cancel(self, run: int, *, now: int) -> bool:
        """Store a request to cancel; return False if one is open, or the run has ended."""
        return self.REQUEST_CANCEL.run(self.connection, run=run, now=now) > 0

    FREE_KEY: Statement = Statement("""
        UPDATE mqlite_messages SET unique_key = NULL
         WHERE id = %(run)s AND unique_key || '' IS NOT NULL
    """)

    def free_unique_key(self, run: int) -> None:
        """Let a new run have the unique key of this one."""
        self.FREE_KEY.run(self.connection, run=run)

    UNSTARTED: Statement = Template(sql.UNSTARTED)

    def unstarted(self, run: int, *, limit: int) -> list[int]:
        """Return the children that a request to cancel the run discards."""
        return self._column(self.UNSTARTED, run=run, limit=limit)

    @abstractmethod
    def lock_unstarted(self, run: int, *, limit: int) -> list[int]:
        """Lock and return those children, except the ones in use."""

    def statuses(self, runs: Iterable[int]) -> dict[int, RunStatus]:
        """Return the status of each of these runs that exists."""
        rows = self.RUN_STATUS.all(self.connection, runs=self.array(runs))
        return {run: RunStatus(parent, *map(bool, flags)) for run, parent, *flags in rows}

    def stopped(self, claimed: Iterable[int], *, discarding: Iterable[int]) -> set[int]:
        """Return the claimed children that are cancelled, or belong to one of those runs."""
        ids, runs = self.array(claimed), self.array(discarding)
        return set(self._column(self.STOPPED, ids=ids, runs=runs))

    LAST_ATTEMPT: Statement = Template(sql.LAST_ATTEMPT)

    def has_last_attempt(self, run: int) -> bool:
        """Return whether a request to cancel the run discards a running task if that fails."""
        return self.LAST_ATTEMPT.one(self.connection, run=run) is not None

    STARTED_RUNS: Statement = Template(sql.STARTED_RUNS)

    def started_runs(self, run: int, *, again: bool) -> list[int]:
        """Return the child workflows to pass the request on to; with `again`, also a second one."""
        return self._column(self.STARTED_RUNS, run=run, again=again)

    # The sweep

    @abstractmethod
    def wake_parents(self, children: Sequence[int], *, now: int) -> bool:
        """Wake the runs whose last open child was one of these; return whether there are any.

        It follows the children's commit. A run that is in use is left to the sweep.
        """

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
        return dict(self.LOCK_UNSEEN_OF.all(self.connection, runs=self.array(runs), limit=limit))

    def stopping(self, row_ids: Iterable[Any]) -> set[int]:
        """Return the runs of these rows that were discarded and have open children."""
        return set(self._column(self.STOPPING, rows=self.array(row_ids)))

    def requests(self, row_ids: Iterable[Any]) -> list[Any]:
        """Return the ids of those rows that are requests to cancel."""
        return self._column(self.REQUESTS, rows=self.array(row_ids))

    def lock_open_children(self, runs: Iterable[int], *, limit: int) -> list[int]:
        """Lock open children of the runs, except those in use; return their ids."""
        return self._column(self.LOCK_OPEN_CHILDREN, runs=self.array(runs), limit=limit)

    def wake(self, row_ids: Iterable[Any], *, now: int) -> int:
        """Activate the waiting runs that can go on because of these rows; return their number."""
        return self.WAKE.run(self.connection, rows=self.array(row_ids), now=now)

    def clear(self, row_ids: Iterable[Any]) -> int:
        """Mark the rows as seen; return their number."""
        return self.CLEAR.run(self.connection, rows=self.array(row_ids))
