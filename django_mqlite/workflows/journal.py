"""The writes of a run's delivery. Each is fenced by the lease, and raises LockLost without it."""

import json
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import cached_property, partial, wraps
from typing import Any, Concatenate

from django.db import Error, connections
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.models import QuerySet

from .. import timing
from ..exceptions import LockLost, MqliteError
from ..handlers import retries
from ..message.task_properties import STORES_STARTS, WORKFLOW_ROLE
from ..models import Message, Queue
from ..queue.delivery.logs import keep_logs
from ..queue.delivery.progress import keep_newest_progress
from ..queue.delivery.under_lease import holds_lease, retrying
from ..queue.limits.settles import change_limits, with_delay
from ..store import for_connection
from ..store.base.rules import MAX_UNCOUNTED_RETRIES
from ..task_backend.compat import AnyTask
from ..task_backend.from_messages import named_task
from ..task_backend.options import options_of
from ..task_backend.task_handlers import policy_of
from ..task_facts import task_facts
from ..transactions import write_lock, write_transaction
from ..transactions.notifier import notify_after_commit
from ..types import Abandonment, Lease, Outcome, State
from .exceptions import Cancelled
from .replaying.run_state import UNKNOWN_STEP, RunState
from .steps.inbox import oldest_event, renew_first_events
from .store import CANCEL, STATE, Row, Steps, steps_of


class JournalError(MqliteError):
    """The database failed while the steps of a run were read or written."""


@contextmanager
def retrying_database_errors() -> Iterator[None]:
    """Raise a database's error as one of the package, which `retry_on` need not name."""
    try:
        yield
    except Error as error:
        raise JournalError(f"{type(error).__name__}: {error}") from error


def repeatable[**P, T](
    method: Callable[Concatenate[Journal, P], T],
) -> Callable[Concatenate[Journal, P], T]:
    """Retry the method during an outage. It must be safe to repeat even if it has committed."""

    @wraps(method)
    def call(journal: Journal, /, *args: P.args, **kwargs: P.kwargs) -> T:
        return journal.retrying(partial(method, journal, *args, **kwargs))

    return call


class Journal:
    """The stored steps of the run that a claimed message is."""

    def __init__(self, message: Message, *, compensates: bool = True) -> None:
        self.message = message
        self._compensates = compensates
        self.state = RunState()
        self._knows_cancel = False
        self._decisions: dict[int, tuple[BaseException, Outcome]] = {}
        """The errors that the backoff function has judged, by id(), with their outcomes."""
        self._lease = Lease(message.queue, message.pk, message.claimed_token or "")
        self.run: int = message.pk
        self.using = str(message._state.db)

    @property
    def steps(self) -> Steps:
        return steps_of(connections[self.using])

    @cached_property
    def had_progress(self) -> bool:
        """True if an earlier delivery has set the progress, and no redrive has cleared it."""
        run = Message.unscoped.using(self.using).filter(pk=self.run, progress__isnull=False)
        return self.retrying(run.exists)

    def retrying[T](self, query: Callable[[], T], find: Callable[[], T | None] | None = None) -> T:
        """Run the query as `queue.delivery.under_lease.retrying()` does. Raises JournalError."""
        with retrying_database_errors():
            return retrying(self.message, query, find=find)

    def find_recorded(self, name: str) -> Row | None:
        """Return the step if a write whose reply was lost has stored it."""
        if not holds_lease(self.message):
            raise self._lost()
        if (step := self.steps.find(self.run, name)) is not None:
            self.message.delivery_count = 1
        return step

    def _lost(self) -> LockLost:
        return LockLost(self._lease.queue, self.run, "record a step of")

    def lock_and_reset(self, now: int) -> None:
        """Lock the run and reset its attempts. Call it only after progress, or retries go on."""
        if not self.steps.lock_and_reset(self._lease, now=now):
            raise self._lost()
        self.message.delivery_count = 1

    @repeatable
    def mark_as_run(self) -> None:
        """Give the role to a call that was enqueued before its task became a workflow."""
        properties = {**(self.message.properties or {}), WORKFLOW_ROLE: "run"}
        properties.pop("imported_from", None)  # it had no steps to lose
        with write_transaction(self.using):
            QuerySet(Message, using=self.using).filter(pk=self.run).update(properties=properties)

    def load(self) -> list[Row]:
        """Return the steps, each followed by its children. Read `state`, or store the first one."""
        rows = self.retrying(lambda: self.steps.load(self.run))
        if stored := next((row for row in rows if row.name == STATE), None):
            self.state = RunState.from_json(stored.value)
            self.update(owes_compensation=False, warning="", compensates=self._compensates)
        else:
            first = self._first_state([row for row in rows if row.ordinal > 1])
            self._save_state(first._replace(compensates=self._compensates))
        if self.state.own_limit is not None:
            self.message.max_delivery_count = self.state.own_limit
        return rows

    @repeatable
    def _first_state(self, steps: list[Row]) -> RunState:
        """Return the state of a new run, or of one that 0.2.0 has started."""
        if not steps and STORES_STARTS in self.message.properties:
            return RunState()
        message, progress = self.message, max((step.started_at for step in steps), default=0)
        times = [error.failed_at for error in task_facts(message).errors if error.failed_at]
        has_failed = any(timing.epoch_ms(at) >= progress for at in times)
        has_begun = has_failed or (message.errors is not None and message.uncounted_retries > 0)
        is_waiting = any(step.state == "open" for step in steps)
        begun = (UNKNOWN_STEP,) if has_begun and not is_waiting else ()
        return RunState(begun, is_shielded=is_waiting)

    def update(self, **changes: Any) -> None:
        """Store these fields of `state` if they have changed."""
        if (state := self.state._replace(**changes)) != self.state:
            self._save_state(state)

    def _save_state(self, state: RunState) -> None:
        self.save(state.as_row())
        self.state = state

    @repeatable
    def save(self, row: Row) -> Row:
        """Store or replace the row, without resetting the attempts; return it."""
        with write_lock(self.using) as (_, now):
            if not self.steps.save(self._lease, row, now=now):
                raise self._lost()
        return row

    @repeatable
    def children(self, name: str) -> list[Row]:
        """Return the children of a step, in the order of the calls."""
        return self.steps.children(self.run, name)

    @repeatable
    def is_cancelled(self) -> bool:
        """Return whether a request to cancel the run is open."""
        is_cancelled = self.steps.is_cancelled(self._lease)
        if is_cancelled is None or self.message.delivery.claim.is_lost:  # also set by a timeout
            raise self._lost()
        self._knows_cancel = is_cancelled
        return is_cancelled

    def retry_for(self, error: BaseException) -> Abandonment | None:
        """Return the retry that the run's options grant for this error, or None."""
        outcome = self._decision_for(error) or self._decide(error)
        return outcome if isinstance(outcome, Abandonment) else None

    def _decide(self, error: BaseException) -> Outcome:
        message, policy = self.message, policy_of(options_of(named_task(self.message)))
        if not retries.takes_exception(policy.backoff):  # only such a function can give up
            return retries.outcome_of(error, policy._replace(backoff=None), message=message)
        outcome = retries.outcome_of(error, policy, attempt=message.delivery_count, message=message)
        self._decisions[id(error)] = error, outcome
        return outcome

    def _decision_for(self, error: BaseException) -> Outcome | None:
        return self._decisions.get(id(error), (error, None))[1]

    def pause_for(self, error: BaseException, task: AnyTask) -> None:
        """Apply the pause that a step's last attempt requests: no settle will see its error."""
        if (retry := self.retry_for(error)) is None or retry.pause is None:
            return
        message = self.message
        policy = policy_of(options_of(task))._replace(decision=self._decision_for(error))
        outcome = retries.outcome_of(error, policy, attempt=message.delivery_count, message=message)
        if isinstance(outcome, Abandonment):
            self._pause(outcome)

    @repeatable
    def _pause(self, retry: Abandonment) -> None:
        with write_transaction(self.using) as (connection, now):
            for row in for_connection(connection).leases.held([self._lease]).values():
                change_limits(connection, [(row, with_delay(connection, row, retry))], now=now)

    def forget_decision(self, error: BaseException) -> None:
        """End a failure, so that it is a new one if a later step raises the same exception."""
        self._decisions.pop(id(error), None)

    def pass_on_decision(self, error: BaseException) -> None:
        """Give the worker the backoff function's answer to the error that ends the delivery."""
        self.message.delivery.ending.keep_decision(self._decision_for(error))

    @repeatable
    def attempts_left(self) -> int:
        """Return the number of attempts that may follow this one."""
        message, queues = self.message, Queue.objects.using(self.using)
        limit = message.max_delivery_count or queues.get(pk=message.queue).max_delivery_count
        return limit - message.delivery_count

    def is_last_attempt(self, error: BaseException) -> bool:
        """Return whether this error would make the run a dead letter."""
        if (retry := self.retry_for(error)) is None:
            return True
        run = Message.unscoped.using(self.using).filter(pk=self.run)
        used_up = run.filter(uncounted_retries__gte=MAX_UNCOUNTED_RETRIES)
        return self.attempts_left() <= 0 and (retry.counts or self.retrying(used_up.exists))

    def allow_extra_delivery(self) -> None:
        """Raise the run's limit, so that an interruption of this attempt does not end the run."""
        message = self.message
        self._store_limit(message.delivery_count + 1, own=message.max_delivery_count or 0)

    def restore_limit(self) -> None:
        """Undo allow_extra_delivery(), if this or an earlier delivery has called it."""
        if self.state.own_limit is not None:
            self._store_limit(self.state.own_limit, own=None)

    @repeatable
    def _store_limit(self, limit: int, *, own: int | None) -> None:
        state = self.state._replace(own_limit=own)
        with write_transaction(self.using):
            self.save(state.as_row())
            QuerySet(Message, using=self.using).filter(pk=self.run).update(max_delivery_count=limit)
        self.state = state

    def record(self, step: Row) -> Row:
        """Store a new step. In a transaction, call this last, because it locks the run."""
        with write_lock(self.using) as (_, now):
            if not self.steps.record(self._lease, step, now=now):
                raise self._lost()
        self.message.delivery_count = 1
        return step

    def record_end(self, step: Row, state: str, value: str) -> Row:
        """Store a new step that has ended, with its value or its error as JSON."""
        step = step._replace(state=state, value=value, finished_at=timing.now_ms())
        return self.retrying(partial(self.record, step), partial(self.find_recorded, step.name))

    @repeatable
    def record_success(self, gather: Row) -> Row:
        """End and return a gather whose children have all succeeded, which nothing can undo."""
        gather = gather._replace(state="done", finished_at=timing.now_ms())
        with write_lock(self.using) as (_, now):
            if not self.steps.finish(self._lease, gather, now=now):
                raise self._lost()
        self.message.delivery_count = 1
        return gather

    def record_cancel(self, step: Row) -> Row:
        """Store and return the step, new or failed, at which the run raises Cancelled."""

        def write() -> Row:
            with write_transaction(self.using) as (_, now):
                self.end_request(now)
                self.lock_and_reset(now)
                return self.save(step._replace(state="cancelled", finished_at=now))

        return self.retrying(write, partial(self.find_changed, step))

    def end_request(self, now: int) -> None:
        """Record that the run raises Cancelled, so that it can be cancelled again."""
        self.steps.end(self.run, CANCEL, "done", now=now)
        self._knows_cancel = False

    def find_changed(self, step: Row) -> Row | None:
        """Return the step if a write whose reply was lost has changed its state."""
        stored = self.steps.find(self.run, step.name)
        return self.find_recorded(step.name) if stored and stored.state != step.state else None

    @repeatable
    def renumber(self, step: Row) -> Row:
        """Store the new ordinal of an open gather; return it."""
        with write_transaction(self.using) as (_, now):
            self.lock_and_reset(now)
            return self.steps.reach(self.run, step)

    @repeatable
    def reopen(self, gather: Row) -> Row:
        """Make a gather wait for children that were redriven; return it."""
        with write_transaction(self.using) as (_, now):
            self.lock_and_reset(now)
            self.steps.end(self.run, gather.name, "open", now=0)
        return gather._replace(state="open")

    def suspend(self, step: Row) -> None:
        """Settle the delivery: the run waits without a lease until the step can end."""
        self.retrying(partial(self._suspend, step), self._find_suspended)

    def _suspend(self, step: Row) -> bool:
        message = self.message
        has_more = message.delivery.progress.newest or message.delivery.keeps_log
        is_one_write = step.kind != "receive" and not has_more
        with (write_lock if is_one_write else write_transaction)(self.using) as (connection, now):
            if step.kind == "receive":
                self.steps.lock_messages([self.run])  # so that this or a later sweep sees an event
                if oldest_event(self.steps, self.run, json.loads(step.value or "[]")):
                    step = step._replace(due=1)
            state = self.steps.suspend(self._lease, step, now=now, knows_cancel=self._knows_cancel)
            if state is None:
                raise self._lost()
            self._keep_progress_and_log(connection, now)
        return self._released(state)

    def restart(self, body: bytes) -> None:
        """Settle the delivery: the run forgets its steps, and starts again with this call.

        Raises Cancelled if a request to cancel has passed through a whole round without effect.
        """
        self.retrying(partial(self._restart, body), self._find_suspended)

    def _restart(self, body: bytes) -> bool:
        with write_transaction(self.using) as (connection, now):
            # Unlike the usual lock, this one waits for the transactions that are sending events.
            self.steps.lock_messages([self.run], to_delete=True)
            request = self.steps.find(self.run, CANCEL)
            requested_at = request.started_at if request and request.state == "open" else 0
            if requested_at and requested_at == self.state.carried_cancel_at:
                raise Cancelled("restart()")
            state = RunState(restarts=self.state.restarts + 1, carried_cancel_at=requested_at)
            if not self.steps.save(self._lease, state.as_row(), now=now):
                raise self._lost()
            self.steps.restart(self._lease, body, now=now)
            renew_first_events(self.steps, self.run)
            self._keep_progress_and_log(connection, now)
        return self._released(State.ACTIVE)

    def _keep_progress_and_log(self, connection: BaseDatabaseWrapper, now: int) -> None:
        keep_newest_progress(connection, self.message, now=now)
        if self.message.delivery.keeps_log:
            keep_logs(connection, [self.message], continues=True)

    def _released(self, state: str) -> bool:
        message = self.message
        frees_others = message.line is not None or message.delivery.claim.in_flight_limited
        if state != State.DEFERRED or frees_others:
            notify_after_commit(connections[self.using])
        message.state = state
        message.delivery.mark_settled(suspended=True)
        return True

    def _find_suspended(self) -> bool | None:
        if holds_lease(self.message):
            return None
        self.message.delivery.mark_settled(suspended=True)
        return True
