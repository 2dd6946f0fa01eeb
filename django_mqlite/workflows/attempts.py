"""Call the function of a step, and record its value or its final failure."""

import json
from collections.abc import Callable
from functools import partial

from django.db import transaction

from ..exceptions import NothingHasRun
from ..handlers import check_has_run, retries
from ..models import Message, Queue
from ..store.rules import MAX_UNCOUNTED_RETRIES
from ..task_backend.options import options_of
from ..task_backend.results import MqliteTaskContext, shared_backend
from ..task_backend.runner import encoded_value
from ..types import Abandonment
from ..utils.error_text import describe_error
from ..verbs.under_lease import run_atomically
from .exceptions import WorkflowError
from .replay import Replay
from .store import Row


class Attempts:
    """The attempts of a run's steps, which follow the retry options of its task."""

    def __init__(self, context: MqliteTaskContext, replay: Replay) -> None:
        self._message = context.message
        self._task = context.task_result.task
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
            value = self._value_of(step, function)
        except (Exception, SystemExit) as error:
            if committed:  # the error is that of an on_commit() callback
                raise
            self._message.delivery_count = attempt  # a failed commit has not reset it
            if not self._journal.retrying(partial(self._is_last, error)):
                raise
            return self._journal.record_end(step, "failed", _as_json(error))
        return self._journal.record_end(step, "done", value)

    def _atomic_value_of(
        self, step: Row, function: Callable[[], object], committed: list[bool]
    ) -> str:
        transaction.on_commit(partial(committed.append, True), using=self._journal.using)
        value = self._value_of(step, function)
        if transaction.get_rollback(self._journal.using):
            raise transaction.TransactionManagementError(
                f"Step {step.name!r} returned, but its transaction is marked for "
                "rollback: catch database errors outside an inner atomic()."
            )
        return value

    def _value_of(self, step: Row, function: Callable[[], object]) -> str:
        """Call the function, and return its value as JSON."""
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
        return encoded_value(value, typed=self._typed)

    def _is_last(self, error: BaseException) -> bool:
        message, options = self._message, options_of(self._task)
        policy = retries.retry_policy(options.retry_on, options.give_up_on)
        outcome = retries.outcome_of(error, policy)
        if not isinstance(outcome, Abandonment):
            return True
        queues = Queue.objects.using(self._journal.using)
        limit = message.max_delivery_count or queues.get(pk=message.queue).max_delivery_count
        return message.delivery_count >= limit and (outcome.counts or self._counts_anyway())

    def _counts_anyway(self) -> bool:
        """Return whether the run has used up its uncounted retries."""
        run = Message.objects.using(self._journal.using).filter(pk=self._journal.run)
        return run.filter(uncounted_retries__gte=MAX_UNCOUNTED_RETRIES).exists()


def _as_json(error: BaseException) -> str:
    details = describe_error(error)
    name = details.kind.rpartition(".")[2]
    return json.dumps({"class": name, "message": details.message, "traceback": details.traceback})
