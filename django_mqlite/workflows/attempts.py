"""Call the function of a step, and record its value or its final failure."""

import json
from collections.abc import Callable
from contextlib import suppress
from functools import partial

from django.db import transaction

from ..exceptions import NothingHasRun
from ..handlers import check_has_run
from ..logs import queue_and_task
from ..task_backend import ReturnValueRefused
from ..task_backend.from_messages import shared_backend
from ..task_backend.results import MqliteTaskContext
from ..task_backend.runner import encoded_value
from ..utils.error_text import describe_error
from ..verbs.delivery.under_lease import run_atomically
from .exceptions import WorkflowError
from .replay import Replay, logger
from .store import Row


class Attempts:
    """The attempts of a run's steps, which follow the retry options of its task."""

    def __init__(self, context: MqliteTaskContext, replay: Replay) -> None:
        self._message = context.message
        self._typed = shared_backend(context.task_result.backend).conversion.typed
        self._replay = replay
        self._journal = replay.journal

    def make(self, step: Row, function: Callable[[], object], *, atomic: bool) -> Row:
        """Run and record the step. Raise its error instead if the run has another attempt."""
        if self._message.delivery.is_worker_stopping:
            # Due in the past, so that another worker goes on at once.
            self._replay.suspend_if_open(step._replace(due=1))
        self._replay.begin(step)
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
        except (Exception, SystemExit) as error:
            if committed:  # the error is that of an on_commit() callback
                raise
            self._message.delivery_count = attempt  # a failed commit has not reset it
            if not self._journal.is_last_attempt(error):
                raise
            return self._journal.record_end(step, "failed", _as_json(error))
        try:
            return self._journal.record_end(step, "done", self._encoded(returned))
        except ReturnValueRefused as error:  # the work is done, so neither repeat nor undo it
            text = (
                "run #%s of %s: step %r returned a %s that cannot be stored; using it raises "
                "StepFailed"
            )
            logger.warning(
                text,
                self._journal.run,
                queue_and_task(self._journal.message),
                step.name,
                type(returned).__name__,
            )
            return self._journal.record_end(step, "unstored", _as_json(error))

    def _atomic_value_of(
        self, step: Row, function: Callable[[], object], committed: list[bool]
    ) -> str:
        transaction.on_commit(partial(committed.append, True), using=self._journal.using)
        value = self._encoded(self._call(step, function))
        if transaction.get_rollback(self._journal.using):
            raise transaction.TransactionManagementError(
                f"Step {step.name!r} returned, but its transaction is marked for "
                "rollback: catch database errors outside an inner atomic()."
            )
        return value

    def _call(self, step: Row, function: Callable[[], object]) -> object:
        try:
            value = function()
        finally:
            self._replay.raise_if_ending()
        try:
            check_has_run(value)
        except NothingHasRun:
            problem = "a coroutine or a generator: use async_to_sync(), or return a list."
            error = WorkflowError(f"Step {step.name!r} returned {problem}")
            raise self._replay.abort(error) from None
        return value

    def _encoded(self, value: object) -> str:
        """Return the value as JSON, with its types if that is the only way to store it."""
        if not self._typed:
            with suppress(ReturnValueRefused):
                return encoded_value(value, typed=False)
        return encoded_value(value, typed=True)


def _as_json(error: BaseException) -> str:
    details = describe_error(error)
    name = details.kind.rpartition(".")[2]
    return json.dumps({"class": name, "message": details.message, "traceback": details.traceback})
