"""The writes of a run's delivery. Each is fenced by the lease, and raises LockLost without it."""

from collections.abc import Callable

from django.db import connections

from ..doorbell import ring_after_commit
from ..exceptions import LockLost
from ..models import DeadLetter, Message
from ..transactions import write_lock, write_transaction
from ..types import Lease, State
from ..verbs.progress import keep_newest_progress
from ..verbs.support.batches import change_ids
from .children import Children
from .store import BATCH, CANCEL, Row, Steps, steps_of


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

    def _lost(self) -> LockLost:
        return LockLost(self._lease.queue, self.run, "record a step of")

    def _hold(self, now: int) -> None:
        if not self.steps.hold(self._lease, now=now):
            raise self._lost()

    def is_cancelled(self) -> bool:
        """Return whether Cancelled is due. If so, discard the open children first."""
        is_cancelled = self.steps.is_cancelled(self._lease)
        if is_cancelled is None:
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
        return step

    def record_cancel(self, step: Row) -> Row:
        """Store the new step at which the run raises Cancelled."""
        with write_transaction(self.using) as (_, now):
            self.steps.end(self.run, CANCEL, "done", now=now)
            return self.record(step._replace(state="cancelled", finished_at=now))

    def record_gather(self, step: Row, children: Children) -> Row:
        """Store a new step together with its children."""
        if not children:
            return self.record(step._replace(state="done", finished_at=step.started_at))
        with write_transaction(self.using) as (_, now):
            children.store(self.using, self.run, step.name, now=now)
            self.record(step)
        children.announce()
        return step

    def join(self, step: Row) -> Row:
        """End an open gather if all its children have ended; return it."""
        if step.redriven:
            self._redrive_children(step.name)
        self.is_cancelled()
        with write_transaction(self.using) as (_, now):
            self._hold(now)
            self.steps.lock(self.run, step.name)
            counts = self.steps.counts(self.run, step.name)
            if counts.open:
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
        def redrive(ids: list[int]) -> int:
            with write_transaction(self.using) as (_, now):
                DeadLetter.objects.db_manager(self.using).redrive(ids)
                self.steps.adopt(ids)
                self._hold(now)
            return len(ids)

        children = self.steps.children(self.run, name)
        failed = [row.child or 0 for row in children if row.state == "failed"]
        change_ids(self.using, failed, lambda ids: redrive(list(ids)))
        with write_transaction(self.using) as (_, now):
            self._hold(now)
            self.steps.end(self.run, name, "open", now=0)

    def wait(self, step: Row, due: Callable[[int], int]) -> Row:
        """Store a wait or a sleep unless it exists, and end it if it can end; return it."""
        is_cancelled = self.is_cancelled()
        with write_transaction(self.using) as (_, now):
            step = self.steps.reach(self.run, step._replace(started_at=now, due=due(now)))
            if step.state == "open" and (is_cancelled or 0 < step.due <= now):
                state = "done" if step.kind == "sleep" else "timed_out"
                step = step._replace(state="cancelled" if is_cancelled else state)
                self.steps.end(self.run, step.name, step.state, now=now)
                if is_cancelled:
                    self.steps.end(self.run, CANCEL, "done", now=now)
            self._hold(now)
        return step

    def suspend(self, step: Row) -> None:
        """Settle the delivery: the run waits without a lease until the step can end."""
        message = self._message
        try:
            with write_transaction(self.using) as (connection, now):
                if (state := self.steps.suspend(self._lease, step, now=now)) is None:
                    raise self._lost()
                message.state = state  # before the commit, or the renewer sees a lost lease
                keep_newest_progress(connection, message, now=now)
                if state != State.DEFERRED or message.line is not None or message.in_flight_limited:
                    ring_after_commit(connection)
        except BaseException:
            message.state = State.LOCKED
            raise
        message.is_suspended = True
