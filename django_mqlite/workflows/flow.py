"""The first argument of a workflow: its methods are the steps."""
# ruff: noqa: PLW2901 - `step` is always the newest state of the step

import json
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from datetime import datetime
from functools import partial
from hashlib import sha256
from typing import Any, ParamSpec, TypeVar

from django.db import connections, transaction
from django.utils import timezone

from .. import timing
from ..exceptions import MessageTooLarge, NothingHasRun
from ..handlers import check_has_run, retries
from ..models import Queue
from ..task_backend import Call, ReturnValueRefused
from ..task_backend.compat import FrameworkInvalidTask
from ..task_backend.options import options_of
from ..task_backend.results import MqliteTaskContext, shared_backend
from ..task_backend.runner import encoded_value
from ..transactions import in_callers_transaction, write_transaction
from ..types import Abandonment
from ..utils.error_text import describe_error
from ..utils.foreign_code import safe_repr
from ..utils.validation import checked_integer, checked_text
from .children import Children, listed, outcome_of
from .exceptions import Cancelled, StepFailed, WaitTimeout, WorkflowError
from .journal import Journal
from .store import BATCH, CANCEL, Row

P = ParamSpec("P")
R = TypeVar("R")

MAX_STEPS = 10_000
"""Maximum steps of a run, because each delivery reads and replays all of them."""

MAX_NAME = 200


class Suspension(BaseException):
    """The end of a delivery, because the run waits at `step`. Workflows must not catch it."""

    def __init__(self, step: Row) -> None:
        self.step = step


class Abort(BaseException):
    """The end of a delivery that fails with `error`. Workflows must not catch it."""

    def __init__(self, error: BaseException) -> None:
        self.error = error


def checked_name(name: object) -> str:
    """Return the name of a step or an event. Raises TypeError or ValueError."""
    text = checked_text(name, "the name of a step", max_length=MAX_NAME)
    if text.startswith(":"):
        raise ValueError(f"the name of a step must not start with ':', as {text!r} does")
    return text


class Flow:
    """The steps of one run. `id` is the id of its result, and `context` is its TaskContext.

    Each delivery runs the workflow from its first line. A recorded step returns its value or raises
    its error without running again.
    """

    def __init__(self, context: MqliteTaskContext) -> None:
        self.context = context
        self.id: str = context.task_result.id
        self._message = context.message
        self._journal = Journal(context.message)
        self._recorded: dict[str, Row] = {}
        self._children: defaultdict[str, list[Row]] = defaultdict(list)
        for row in self._journal.steps.load(self._journal.run):
            if row.position:
                self._children[row.name].append(row)
            elif row.name not in (BATCH, CANCEL):
                self._recorded[row.name] = row
        self._last = self._ordinal = max([1, *(row.ordinal for row in self._recorded.values())])
        self._reached: set[str] = set()
        self._running: str | None = None
        self._stop: Suspension | Abort | None = None

    def step(self, name: str, function: Callable[P, R], /, *args: P.args, **kwargs: P.kwargs) -> R:
        """Call the function at least once, and record and return its value.

        An exception fails the attempt. After the last attempt, or on Reject, raise StepFailed.
        """
        return self._step(name, function, args, kwargs, atomic=False)  # type: ignore[no-any-return]

    def atomic_step(
        self, name: str, function: Callable[P, R], /, *args: P.args, **kwargs: P.kwargs
    ) -> R:
        """Run a step in one transaction with its record, so that it writes exactly once."""
        return self._step(name, function, args, kwargs, atomic=True)  # type: ignore[no-any-return]

    def call(self, name: str, call: Call) -> Any:
        """Enqueue a task or a workflow, wait for it, and return its value. Raises StepFailed."""
        return self.gather(name, [call])[0]

    def gather(self, name: str, calls: Iterable[Call]) -> list[Any]:
        """Enqueue the calls, wait until all have ended, and return their values in order.

        Raises StepFailed, with every outcome, if one of them has failed.
        """
        given = listed(calls)  # an iterator may run steps of its own
        with self._reaching(name, "gather") as step:
            if name not in self._recorded:
                step = self._cancelled(step) or self._start_children(step, given)
            elif step.state == "open":
                step = self._journal.join(step)
                if step.state != "open":
                    self._children[name] = self._journal.steps.children(self._journal.run, name)
            self._suspend_if_open(step)
            rows = [] if step.state == "cancelled" else self._children.pop(name, [])
            outcomes = list(map(outcome_of, rows))
        if step.state == "failed":
            raise StepFailed(name, outcomes)
        _raise_if_stopped(step)
        return [outcome.value for outcome in outcomes]

    def wait(self, name: str, timeout: timing.Duration | datetime | None = None) -> Any:
        """Wait for the event that send() delivers under this name, and return its value.

        Raises WaitTimeout after `timeout`, a duration or a datetime.
        """
        return self._wait(name, "wait", timeout)

    def sleep(self, name: str, duration: timing.Duration | datetime) -> None:
        """Wait for a duration, or until a datetime."""
        self._wait(name, "sleep", duration)

    def version(self, name: str, number: int) -> int:
        """Record and return `number`; return 1 for a run that got here before this call existed."""
        with self._reaching(name, "version") as step:
            if name not in self._recorded:
                with _as_misuse(name):
                    number = checked_integer(number, "the version")
                value = json.dumps(1 if self._is_replaying else number)
                step = self._record(step._replace(ordinal=0), "done", value)
            return int(step.value or 1)

    def idempotency_key(self, name: str) -> str:
        """Return a key for the step of this name that is the same in every attempt of this run."""
        return f"{self._message.idempotency_key}-{sha256(name.encode()).hexdigest()[:16]}"

    @property
    def _is_replaying(self) -> bool:
        """True if an earlier delivery got further than this one has."""
        return any(
            (row.ordinal == self._last or row.state == "open") and name not in self._reached
            for name, row in self._recorded.items()
        )

    @contextmanager
    def _reaching(self, name: str, kind: str) -> Iterator[Row]:
        """Yield the recorded step, or a new one. An exception in the block ends the delivery.

        Later steps raise the same again, so those in a `finally` block run only at the real end.
        """
        if self._stop is not None:
            raise self._stop
        try:
            self._check(name, kind)
            self._reached.add(name)
            self._running = name
            step = self._recorded.get(name) or Row(name, kind, "open", started_at=timing.now_ms())
            is_new = name not in self._recorded or (kind == "wait" and not step.ordinal)
            advances = is_new or step.state == "open"
            self._ordinal += is_new
            yield step._replace(ordinal=self._ordinal) if is_new else step
        except BaseException as error:  # noqa: BLE001 - _run() raises it
            self._stop = error if isinstance(error, Suspension | Abort) else Abort(error)
            raise self._stop from None
        finally:
            self._running = None
        if advances:  # the journal has reset the attempts
            self._message.delivery_count = 1

    def _check(self, name: str, kind: str) -> None:
        with _as_misuse(name):
            checked_name(name)
        recorded = self._recorded.get(name)
        if self._running is not None:
            problem = f"is inside step {self._running!r}: move it to the workflow's own function"
        elif name in self._reached:
            problem = "is used twice: give each step its own name, in a loop such as f'mail-{pk}'"
        elif recorded and recorded.kind != kind:
            problem = f"is a {kind}, but was recorded as a {recorded.kind}: give it another name"
        elif len(self._reached) >= MAX_STEPS:
            problem = f"exceeds the limit of {MAX_STEPS:,} steps: use gather() or another run"
        elif _is_in_transaction():
            problem = "is inside a transaction: end that first, or use flow.atomic_step()"
        else:
            return
        raise WorkflowError(f"Step {name!r} {problem}.")

    def _cancelled(self, step: Row) -> Row | None:
        return self._journal.record_cancel(step) if self._journal.is_cancelled() else None

    def _suspend_if_open(self, step: Row) -> None:
        if step.state == "open":
            raise Suspension(step)

    def _start_children(self, step: Row, calls: object) -> Row:
        with _as_misuse(step.name):
            return self._journal.record_gather(step, Children(calls, "gather()"))

    def _wait(self, name: str, kind: str, limit: timing.Duration | datetime | None) -> Any:
        with self._reaching(name, kind) as step:
            if step.state == "open" or not self._recorded[name].ordinal:
                with _as_misuse(name):
                    due = _deadline(limit, kind)
                step = self._journal.wait(step, due)
            if step.kind != kind:  # an event has arrived since the steps were read
                raise WorkflowError(f"Step {name!r} has the name of an event: give it another.")
            self._suspend_if_open(step)
            value = outcome_of(step).value if step.state == "done" else None
        _raise_if_stopped(step)
        return value

    def _step(self, name: str, function: Any, args: Any, kwargs: Any, *, atomic: bool) -> Any:
        with self._reaching(name, "step") as step:
            if step.state == "open":
                if not callable(function):
                    raise WorkflowError(
                        f"Step {name!r} needs a function, not {safe_repr(function)}. To run a "
                        "task, use flow.call()."
                    )
                run = partial(self._value_of, name, partial(function, *args, **kwargs))
                step = self._cancelled(step) or self._attempt(step, run, atomic=atomic)
            outcome = None if step.state == "cancelled" else outcome_of(step)
        if outcome is None:
            raise Cancelled(name)
        if not outcome.succeeded:
            raise StepFailed(name, [outcome])
        return outcome.value

    def _attempt(self, step: Row, run: Callable[[], str], *, atomic: bool) -> Row:
        """Run and record the step; record its failure only if the run has no attempt left."""
        using = self._journal.using
        committed: list[bool] = []
        try:
            if not atomic:
                value = run()
            else:
                with write_transaction(using):
                    transaction.on_commit(partial(committed.append, True), using=using)
                    return self._record(step, "done", run())
        except Exception as error:
            if committed or not self._is_last_attempt(error):
                raise
            details = describe_error(error)
            facts = {"class": details.kind.rpartition(".")[2], "message": details.message}
            return self._record(
                step, "failed", json.dumps(facts | {"traceback": details.traceback})
            )
        return self._record(step, "done", value)

    def _record(self, step: Row, state: str, value: str) -> Row:
        ended = step._replace(state=state, value=value, finished_at=timing.now_ms())
        try:
            return self._journal.record(ended)
        except Exception as error:  # noqa: BLE001 - it is not a failure of the step
            raise Abort(error) from None

    def _value_of(self, name: str, function: Callable[[], object]) -> str:
        """Call the function of a step, and return its value as JSON."""
        value = function()
        if self._stop is not None:  # the function has caught it
            raise self._stop
        try:
            check_has_run(value)
            typed = shared_backend(self.context.task_result.backend).conversion.typed
            return encoded_value(value, typed=typed)
        except NothingHasRun:
            problem = "returned a coroutine or a generator: use async_to_sync(), or return a list"
        except ReturnValueRefused as error:
            problem = (
                f"returned a value that cannot be stored, so return another: {error.description}"
            )
        raise Abort(WorkflowError(f"Step {name!r} {problem}"))

    def _is_last_attempt(self, error: Exception) -> bool:
        message, options = self._message, options_of(self.context.task_result.task)
        outcome = retries.outcome_of(
            error, retries.retry_policy(options.retry_on, options.give_up_on)
        )
        if not isinstance(outcome, Abandonment):
            return True
        limit = message.max_delivery_count
        limit = (
            limit
            or Queue.objects.using(self._journal.using).get(pk=message.queue).max_delivery_count
        )
        return outcome.counts and message.delivery_count >= limit

    def _run(self, function: Callable[[], object]) -> object:
        """Run the workflow for one delivery; return its value, or suspend the run."""
        try:
            value = function()
        except (Suspension, Abort):
            value = None
        else:
            if isinstance(self._stop, Suspension):
                raise WorkflowError(
                    f"The workflow caught its suspension at step {self._stop.step.name!r} and "
                    "returned: catch Exception instead of BaseException."
                )
        if isinstance(self._stop, Abort):
            raise self._stop.error
        if self._stop is not None:
            self._journal.suspend(self._stop.step)
        return value


def _raise_if_stopped(step: Row) -> None:
    if step.state == "cancelled":
        raise Cancelled(step.name)
    if step.state == "timed_out":
        raise WaitTimeout(step.name)


@contextmanager
def _as_misuse(name: object) -> Iterator[None]:
    """Turn an invalid argument into a WorkflowError, because a retry would not cure it."""
    try:
        yield
    except (TypeError, ValueError, MessageTooLarge, FrameworkInvalidTask) as error:
        raise WorkflowError(f"Step {safe_repr(name)} is invalid: {error}") from error


def _is_in_transaction() -> bool:
    return any(
        connection.connection is not None and in_callers_transaction(connection.alias)
        for connection in connections.all(initialized_only=True)
    )


def _deadline(limit: timing.Duration | datetime | None, kind: str) -> Callable[[int], int]:
    """Return the function from the present to the deadline, which is 0 for none."""
    if limit is None and kind == "wait":
        return lambda now: 0
    if isinstance(limit, datetime):
        at = timing.epoch_ms(limit if timezone.is_aware(limit) else timezone.make_aware(limit))
        return lambda now: min(max(at, 1), now + timing.MAX_DURATION_MS)
    duration = timing.milliseconds(limit, "the duration")  # type: ignore[arg-type]
    return lambda now: now + duration
