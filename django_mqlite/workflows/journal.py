"""The writes of a run's delivery. Each is fenced by the lease, and raises LockLost without it."""

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial, wraps
from typing import Concatenate, ParamSpec, TypeVar

from django.db import Error, connections
from django.db.models import QuerySet

from .. import timing
from ..doorbell import ring_after_commit
from ..exceptions import LockLost, MqliteError
from ..message.task_properties import ROLE
from ..models import DeadLetter, Message
from ..transactions import write_lock, write_transaction
from ..types import Lease, State
from ..verbs.progress import keep_newest_progress
from ..verbs.support.batches import change_ids
from ..verbs.under_lease import holds_lease, retrying
from .children import Children
from .store import BATCH, CANCEL, Row, Steps, steps_of

P = ParamSpec("P")
T = TypeVar("T")


class JournalError(MqliteError):
    """The database failed while the steps of a run were read or written."""


@contextmanager
def retrying_database_errors() -> Iterator[None]:
    """Raise a database's error as one of the package, which `retry_on` need not name."""
    try:
        yield
    except Error as error:
        raise JournalError(f"{type(error).__name__}: {error}") from error


def repeatable(
    method: Callable[Concatenate["Journal", P], T],
) -> Callable[Concatenate["Journal", P], T]:
    """Retry the method during an outage. It must be safe to repeat even if it has committed."""

    @wraps(method)
    def call(journal: "Journal", /, *args: P.args, **kwargs: P.kwargs) -> T:
        return journal.retrying(partial(method, journal, *args, **kwargs))

    return call


class Journal:
    """The stored steps of the run that a claimed message is."""

    def __init__(self, message: Message) -> None:
        self._message = message
        self._lease = Lease(message.queue, message.pk, message.claimed_token or "")
        self.run: int = message.pk
        self.using = str(message._state.db)

    @property
    def steps(self) -> Steps:
        return steps_of(connections[self.using])

    def retrying(self, query: Callable[[], T], find: Callable[[], T | None] | None = None) -> T:
        """Run the query as `verbs.under_lease.retrying()` does. Raises JournalError."""
        with retrying_database_errors():
            return retrying(self._message, query, find=find)

    def find_recorded(self, name: str) -> Row | None:
        """Return the step if a write whose reply was lost has stored it."""
        if not holds_lease(self._message):
            raise self._lost()
        if (step := self.steps.find(self.run, name)) is not None:
            self._message.delivery_count = 1
        return step

    def _lost(self) -> LockLost:
        return LockLost(self._lease.queue, self.run, "record a step of")

    def _hold(self, now: int) -> None:
        """Lock the run and reset its attempts. Call it only after progress, or retries go on."""
        if not self.steps.hold(self._lease, now=now):
            raise self._lost()
        self._message.delivery_count = 1

    @repeatable
    def mark_as_run(self) -> None:
        """Give the role to a call that was enqueued before its task became a workflow."""
        properties = {**(self._message.properties or {}), ROLE: "run"}
        properties.pop("imported_from", None)  # it had no steps to lose
        with write_transaction(self.using):
            QuerySet(Message, using=self.using).filter(pk=self.run).update(properties=properties)

    @repeatable
    def load(self) -> list[Row]:
        """Return the steps, each followed by its children."""
        return self.steps.load(self.run)

    @repeatable
    def children(self, name: str) -> list[Row]:
        """Return the children of a step, in the order of the calls."""
        return self.steps.children(self.run, name)

    def is_cancelled(self) -> bool:
        """Return whether Cancelled is due. If so, discard the open children first."""
        is_cancelled = self.steps.is_cancelled(self._lease)
        if is_cancelled is None or self._message.delivery.is_lost:  # also set by the task's timeout
            raise self._lost()
        while is_cancelled and (children := self.steps.open_children(self.run)):
            if not Message.objects.db_manager(self.using).discard_many(children):
                break
        return is_cancelled

    def record(self, step: Row) -> Row:
        """Store a new step. In a transaction, call this last, because it locks the run."""
        with write_lock(self.using) as (_, now):
            if not self.steps.record(self._lease, step, now=now):
                raise self._lost()
        self._message.delivery_count = 1
        return step

    def record_end(self, step: Row, state: str, value: str) -> Row:
        """Store a new step that has ended, with its value or its error as JSON."""
        step = step._replace(state=state, value=value, finished_at=timing.now_ms())
        return self.retrying(partial(self.record, step), partial(self.find_recorded, step.name))

    def record_cancel(self, step: Row, *, spared: bool = False) -> Row | None:
        """If Cancelled is due, store and return the new step at which the run raises it.

        A step that is `spared` leaves it to a later one.
        """
        if not self.retrying(self.is_cancelled) or spared:
            return None
        return self.retrying(partial(self._cancel_at, step), partial(self.find_recorded, step.name))

    def _cancel_at(self, step: Row) -> Row:
        with write_transaction(self.using) as (_, now):
            self.steps.end(self.run, CANCEL, "done", now=now)
            return self.record(step._replace(state="cancelled", finished_at=now))

    def record_gather(self, step: Row, children: Children) -> Row:
        """Store a new step together with its children."""
        write = partial(self._store_gather, step, children)
        step = self.retrying(write, partial(self.find_recorded, step.name))
        children.announce()
        return step

    def _store_gather(self, step: Row, children: Children) -> Row:
        if not children:
            return self.record(step._replace(state="done", finished_at=step.started_at))
        with write_transaction(self.using) as (_, now):
            children.store(self.using, self.run, step.name, now=now)
            return self.record(step)

    @repeatable
    def renumber(self, step: Row) -> Row:
        """Store the new ordinal of an open gather; return it."""
        with write_transaction(self.using) as (_, now):
            self._hold(now)
            return self.steps.reach(self.run, step)

    def join(self, step: Row) -> Row:
        """End an open gather if all its children have ended; return it."""
        return self.retrying(partial(self._join, step), partial(self._find_ended, step.name))

    def _find_ended(self, name: str) -> Row | None:
        step = self.steps.find(self.run, name)
        return None if step is None or step.state == "open" else self.find_recorded(name)

    def _join(self, step: Row) -> Row:
        if step.redriven:
            self._redrive_children(step.name)
        self.is_cancelled()
        if self.steps.counts(self.run, step.name).open:
            return step
        with write_transaction(self.using) as (_, now):
            self._hold(now)
            self.steps.lock(self.run, step.name)
            counts = self.steps.counts(self.run, step.name)
            if counts.open:  # a child was redriven
                return step
            is_batch = step.name == BATCH
            state = "failed" if counts.failed and not is_batch else "done"
            # If every child has succeeded, the workflow must learn that, so that it can undo it.
            if (counts.failed or is_batch) and self.steps.is_cancelled(self._lease):
                state = "cancelled"
                self.steps.end(self.run, CANCEL, "done", now=now)
            self.steps.end(self.run, step.name, state, now=now)
        return step._replace(state=state)

    def _redrive_children(self, name: str) -> None:
        def redrive(ids: Sequence[int]) -> int:
            with write_transaction(self.using) as (_, now):
                self.steps.lock_messages([self.run, *ids])
                DeadLetter.objects.db_manager(self.using).redrive(ids)
                self.steps.adopt(ids)
                self._hold(now)
            return len(ids)

        children = self.steps.children(self.run, name)
        failed = [row.child or 0 for row in children if row.state == "failed"]
        change_ids(self.using, failed, redrive)
        with write_transaction(self.using) as (_, now):
            self._hold(now)
            self.steps.end(self.run, name, "open", now=0)

    @repeatable
    def wait(self, step: Row, due: Callable[[int], int] | None) -> Row:
        """Store a wait or a sleep, which is new if it has `due`; end it if it can; return it."""
        is_cancelled = self.is_cancelled()
        with write_transaction(self.using) as (_, now):
            step = step._replace(started_at=now, due=due(now)) if due else step
            step = self.steps.reach(self.run, step)
            if step.state == "open" and (is_cancelled or 0 < step.due <= now):
                state = "done" if step.kind == "sleep" else "timed_out"
                step = step._replace(state="cancelled" if is_cancelled else state)
                self.steps.end(self.run, step.name, step.state, now=now)
                if is_cancelled:
                    self.steps.end(self.run, CANCEL, "done", now=now)
            if due or step.state != "open":
                self._hold(now)
        return step

    def suspend(self, step: Row) -> None:
        """Settle the delivery: the run waits without a lease until the step can end."""
        self.retrying(partial(self._suspend, step), self._find_suspended)

    def _suspend(self, step: Row) -> bool:
        message = self._message
        with write_transaction(self.using) as (connection, now):
            if (state := self.steps.suspend(self._lease, step, now=now)) is None:
                raise self._lost()
            keep_newest_progress(connection, message, now=now)
            frees_others = message.line is not None or message.delivery.in_flight_limited
            if state != State.DEFERRED or frees_others:
                ring_after_commit(connection)
        message.state = state
        message.delivery.mark_settled(suspended=True)
        return True

    def _find_suspended(self) -> bool | None:
        if holds_lease(self._message):
            return None
        self._message.delivery.mark_settled(suspended=True)
        return True
