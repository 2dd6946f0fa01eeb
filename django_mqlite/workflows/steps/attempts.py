"""Call the function of a step, and record its value or its final failure."""

import json
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from functools import partial
from typing import Any, cast

from django.db import transaction

from ...exceptions import NothingHasRun
from ...extensions.base import ShutdownEvents
from ...handlers import check_has_run
from ...handlers.retries import IS_RETRIED
from ...logs import queue_and_task
from ...models import Message
from ...queue.delivery.late_returns import accept_late_return
from ...queue.delivery.state import Delivery
from ...queue.delivery.under_lease import run_atomically
from ...task_backend import ReturnValueRefused
from ...task_backend.from_messages import shared_backend
from ...task_backend.results import MqliteTaskContext
from ...utils.error_text import is_interruption, is_timeout, last_failure
from ...utils.loop_marks import call_with_mark
from ..exceptions import InDoubt, WorkflowError
from ..recovery.doubts import interrupted_steps
from ..replaying.replay import AT_ONCE, Replay, logger
from ..store import Row
from ..values import encoded, error_as_json, warn_of_unstored

_shutdowns: list[ShutdownEvents] = []


@contextmanager
def serving(worker: str, shutdown: ShutdownEvents) -> Iterator[None]:
    """Let the runs of this worker see its shutdown, so that they stop before their next step."""
    _shutdowns.append(shutdown)
    try:
        yield
    finally:
        _shutdowns.remove(shutdown)


def is_worker_stopping(run: Message) -> bool:
    return run.delivery.claim.is_in_worker and any(shutdown.requested for shutdown in _shutdowns)


def _restart_timeout(delivery: Delivery) -> None:
    """Give the code that follows the full timeout. Raises TimeoutError if it has expired."""
    if delivery.timer.timeout_ms is not None:
        if delivery.timer.is_overdue:
            raise delivery.timer.error()
        delivery.restart_timeout()


class Attempts:
    """The attempts of a run's steps, which follow the retry options of its task."""

    def __init__(self, context: MqliteTaskContext, replay: Replay) -> None:
        self._message = context.message
        self._typed = shared_backend(context.task_result.backend).conversion.typed
        self._task = context.task_result.task
        self._replay = replay
        self._journal = replay.journal
        self._earlier = interrupted_steps(self._journal.state, self._message, replay.history.begun)
        """The steps that an earlier delivery has left interrupted."""

    def make(self, step: Row, function: Callable[[], object], *, atomic: bool) -> Row:
        """Run and record the step. Raise its error instead if the run has another attempt."""
        delivery = self._message.delivery
        if is_worker_stopping(self._message):
            self._replay.suspend_if_open(AT_ONCE)
        others = tuple(name for name in self._earlier if name != step.name)
        _restart_timeout(delivery)
        # An atomic step that is interrupted is rolled back.
        self._replay.begin(step, interrupted=others if atomic else (*others, step.name))
        restarts = self._journal.state.restarts
        delivery.code.enter_step(step.name, restarts=restarts)
        try:
            step = self._end_interrupted(step) or self._attempt(step, function, atomic=atomic)
        finally:
            delivery.code.enter_step(None, restarts=restarts)
        self._journal.restore_limit()
        if delivery.claim.is_lost:  # the step has ended after its timeout
            self._replay.suspend_if_open(AT_ONCE)
        return step

    def _end_interrupted(self, step: Row) -> Row | None:
        """Record and return a step whose last attempt was interrupted, unless the run compensates.

        Such an interruption would make the run a dead letter, so the last attempt gets an extra
        delivery, which arrives here.
        """
        journal = self._journal
        if journal.state.compensates:
            return None
        left = journal.attempts_left()
        if step.name in self._replay.history.begun:
            last = last_failure(self._message.errors)
            name = (last.get("class") or "Interrupted").rpartition(".")[2]
            text = last.get("message") or ""
            # The raised limit has kept a shutdown from counting the only attempt.
            was_only = is_interruption(last) and self._message.delivery_count == 1
            is_extra = (left < 0 or was_only) and journal.state.own_limit is not None
            if is_extra or (is_timeout(last) and not self._is_retried(last)):
                return self._record_failure(step, json.dumps({"class": name, "message": text}))
        if left <= 0:
            journal.allow_extra_delivery()
        return None

    def _is_retried(self, timeout: Mapping[str, Any]) -> bool:
        """Return the decision that a worker has stored with a timeout, or else make one."""
        if IS_RETRIED in timeout:
            return bool(timeout[IS_RETRIED])
        return self._journal.retry_for(TimeoutError(timeout["message"])) is not None

    def _attempt(self, step: Row, function: Callable[[], object], *, atomic: bool) -> Row:
        attempt = self._message.delivery_count
        committed: list[bool] = []
        try:
            if atomic:
                return run_atomically(
                    self._message,
                    partial(self._atomic_value_of, step, function, committed),
                    lambda value, now: self._journal.record_end(step, "done", value),
                    find=partial(self._journal.find_recorded, step.name),
                )
            returned = self._call(step, function)
        except (Exception, SystemExit) as error:  # noqa: BLE001 - _fail() raises or records it
            if committed:
                return self._despite_callback(step)
            self._message.delivery_count = attempt  # a failed commit has not reset it
            return self._fail(step, error)
        return self._record_value(step, returned)

    def _fail(self, step: Row, error: BaseException) -> Row:
        """Record the failure of the last attempt, unless an attempt was interrupted."""
        from ...worker.stop_signals import interrupt_if_stopped  # noqa: PLC0415 - only in workers

        delivery = self._message.delivery
        if delivery.timer.is_overdue or delivery.is_interrupted or interrupt_if_stopped(error):
            raise error
        _restart_timeout(delivery)
        self._journal.update(interrupted=self._earlier)
        if not self._journal.is_last_attempt(error):
            raise error
        self._journal.pause_for(error, self._task)
        if step.name in self._earlier and self._journal.state.compensates:
            raise InDoubt(step.name) from error
        self._journal.forget_decision(error)
        return self._record_failure(step, error_as_json(error), error)

    def _record_failure(self, step: Row, value: str, error: BaseException | None = None) -> Row:
        failed = self._journal.record_end(step, "failed", value)
        self._message.delivery.keep_log()  # the run may wait for a compensation before it fails
        # The workflow may catch StepFailed, whose traceback lacks the frames of the step anyway.
        text, run = "run #%s of %s: step %r has failed and is not retried", self._journal.run
        logger.warning(text, run, queue_and_task(self._message), step.name, exc_info=error)
        return failed

    def _despite_callback(self, step: Row) -> Row:
        """Return an atomic step that has committed, although an on_commit() callback has raised."""
        text = "run #%s of %s: an on_commit() callback of step %r failed; the step has succeeded"
        logger.exception(text, self._journal.run, queue_and_task(self._message), step.name)
        find = partial(self._journal.steps.find, self._journal.run, step.name)
        return cast(Row, self._journal.retrying(find))

    def _record_value(self, step: Row, value: object) -> Row:
        try:
            return self._journal.record_end(step, "done", encoded(value, typed=self._typed))
        except ReturnValueRefused as error:  # the work is done, so neither repeat nor undo it
            warn_of_unstored(self._message, f"step {step.name!r}", value)
            return self._journal.record_end(step, "unstored", error_as_json(error))

    def _atomic_value_of(
        self, step: Row, function: Callable[[], object], committed: list[bool]
    ) -> str:
        transaction.on_commit(partial(committed.append, True), using=self._journal.using)
        value = encoded(self._call(step, function), typed=self._typed)
        if transaction.get_rollback(self._journal.using):
            raise transaction.TransactionManagementError(
                f"Step {step.name!r} returned, but its transaction is marked for "
                "rollback: catch database errors outside an inner atomic()."
            )
        return value

    def _call(self, step: Row, function: Callable[[], object]) -> object:
        try:
            value = call_with_mark(function)
        finally:
            self._replay.raise_if_ending()
        self._message.delivery.raise_if_interrupted()
        if not accept_late_return(self._message):
            raise self._message.delivery.timer.error()
        _restart_timeout(self._message.delivery)
        try:
            check_has_run(value)
        except NothingHasRun:
            self._journal.update(interrupted=self._earlier)
            problem = "a coroutine or a generator: use async_to_sync(), or return a list."
            error = WorkflowError(f"Step {step.name!r} returned {problem}")
            raise self._replay.abort(error) from None
        return value
