"""The first argument of a workflow: its methods are the steps."""
# ruff: noqa: PLW2901 - `step` is always the newest state of the step

import sys
from collections.abc import Callable, Iterable
from datetime import datetime
from functools import partial
from hashlib import sha256
from typing import Any, ParamSpec, TypeVar

from django.utils import timezone

from .. import timing
from ..task_backend import Call
from ..task_backend.results import MqliteTaskContext
from ..task_backend.value_errors import InstanceDoesNotExist
from ..utils.validation import checked_integer
from .attempts import Attempts
from .children import Children, listed, outcome_of
from .exceptions import Cancelled, StepFailed, StepOutcome, WaitTimeout, WorkflowError
from .replay import Replay
from .store import Row
from .validation import as_misuse, checked_name

P = ParamSpec("P")
R = TypeVar("R")


class Flow:
    """The steps of one run. `id` is the id of its result, and `context` is its TaskContext.

    Each delivery runs the workflow from its first line. A recorded step returns its value or raises
    its error without running again.
    """

    def __init__(self, context: MqliteTaskContext, replay: Replay) -> None:
        self.context = context
        self.id: str = context.task_result.id
        self._replay = replay
        self._journal = replay.journal
        self._attempts = Attempts(context, replay)

    def step(self, name: str, function: Callable[P, R], /, *args: P.args, **kwargs: P.kwargs) -> R:
        """Call the function at least once, and record and return its value.

        An exception fails the attempt. After the last attempt, or on Reject, raise StepFailed.
        """
        return self._step(name, function, args, kwargs, atomic=False)  # type: ignore[no-any-return]

    def atomic_step(
        self, name: str, function: Callable[P, R], /, *args: P.args, **kwargs: P.kwargs
    ) -> R:
        """Run and record a step in one transaction, so that its writes happen exactly once."""
        return self._step(name, function, args, kwargs, atomic=True)  # type: ignore[no-any-return]

    def call(self, name: str, call: Call) -> Any:
        """Enqueue a task or a workflow, wait for it, and return its value. Raises StepFailed."""
        return self._gather(name, [call], "flow.call()")[0]

    def gather(self, name: str, calls: Iterable[Call]) -> list[Any]:
        """Enqueue the calls, wait until all have ended, and return their values in order.

        Raises StepFailed, with every outcome, if one of them has failed.
        """
        return self._gather(name, listed(calls), "flow.gather()")  # an iterator may run steps

    def wait(self, name: str, timeout: timing.Duration | datetime | None = None) -> Any:
        """Wait for the event that send() delivers under this name, and return its value.

        Raises WaitTimeout after `timeout`, a duration or a datetime.
        """
        return self._wait(name, "wait", timeout)

    def sleep(self, name: str, duration: timing.Duration | datetime) -> None:
        """Wait for a duration, or until a datetime."""
        self._wait(name, "sleep", duration)

    def version(self, name: str, number: int) -> int:
        """Return `number`, or 1 if the run passed this point before the call was added."""
        with self._replay.reach(name, "version") as step:
            if step.state == "open":
                with as_misuse(name):
                    number = checked_integer(number, "the version")
                value = str(1 if self._replay.is_behind else number)
                step = self._journal.record_end(step._replace(ordinal=0), "done", value)
        return int(step.value or 1)

    def idempotency_key(self, name: str) -> str:
        """Return a key for the named step that stays the same in every attempt of this run."""
        digest = sha256(checked_name(name).encode()).hexdigest()
        return f"{self.context.message.idempotency_key}-{digest[:16]}"

    def _step(self, name: str, function: Any, args: Any, kwargs: Any, *, atomic: bool) -> Any:
        with self._replay.reach(name, "step") as step:
            if step.state == "open":
                if not callable(function):
                    raise WorkflowError(
                        f"Step {name!r} needs a function, not a value of type "
                        f"{type(function).__name__}: pass the function and then its arguments. "
                        "To run a task, use flow.call()."
                    )
                cancelled = self._journal.record_cancel(step, spared=_is_compensating())
                step = cancelled or self._attempts.make(
                    step, partial(function, *args, **kwargs), atomic=atomic
                )
            outcomes = _outcomes(step, [step])
        return _values(step, outcomes)[0]

    def _gather(self, name: str, calls: object, caller: str) -> list[Any]:
        replay, journal = self._replay, self._journal
        with replay.reach(name, "gather") as step:
            rows = replay.children.pop(name, [])
            if name not in replay.recorded:
                with as_misuse(name):
                    step = journal.record_cancel(step) or journal.record_gather(
                        step, Children(calls, caller)
                    )
            elif step.state == "open":
                step = journal.join(replay.as_last(step))
                rows = [] if step.state == "open" else journal.children(step.name)
            replay.suspend_if_open(step)
            outcomes = _outcomes(step, rows)
        return _values(step, outcomes)

    def _wait(self, name: str, kind: str, limit: timing.Duration | datetime | None) -> Any:
        with self._replay.reach(name, kind) as step:
            if step.state == "open":
                with as_misuse(name):  # a duration that is computed may be negative in a replay
                    due = None if name in self._replay.recorded else _deadline(limit, kind)
                step = self._journal.wait(step, due)
            if step.kind != kind:  # it has arrived since the steps were read
                raise WorkflowError(f"Step {name!r} has the name of an event: give it another.")
            self._replay.suspend_if_open(step)
            outcomes = _outcomes(step, [step])
        return _values(step, outcomes)[0]


def _is_compensating() -> bool:
    """Return whether the workflow is handling a failure or a timeout, in `except` or `finally`."""
    error, seen = sys.exception(), set()
    while error is not None and id(error) not in seen:
        if isinstance(error, StepFailed | WaitTimeout):
            return True
        seen.add(id(error))
        error = error.__context__
    return False


def _outcomes(step: Row, rows: list[Row]) -> list[StepOutcome]:
    """Decode the rows that contain the outcomes of a step that has ended."""
    try:
        return [outcome_of(row) for row in rows if row.state in ("done", "failed")]
    except InstanceDoesNotExist as error:
        error.description = (
            f"Step {step.name!r} cannot be replayed: {error.description} Pass the key instead of "
            "an instance that may be deleted."
        )
        raise


def _values(step: Row, outcomes: list[StepOutcome]) -> list[Any]:
    """Return the values of a step that has ended, or raise its error, which can be caught."""
    if step.state == "failed":
        raise StepFailed(step.name, outcomes)
    if step.state == "cancelled":
        raise Cancelled(step.name, outcomes)
    if step.state == "timed_out":
        raise WaitTimeout(step.name)
    return [outcome.value for outcome in outcomes]


def _deadline(limit: timing.Duration | datetime | None, kind: str) -> Callable[[int], int]:
    """Return the function from the present to the deadline, which is 0 for none."""
    if limit is None and kind == "wait":
        return lambda now: 0
    if isinstance(limit, datetime):
        at = timing.epoch_ms(limit if timezone.is_aware(limit) else timezone.make_aware(limit))
        return lambda now: min(max(at, 1), now + timing.MAX_DURATION_MS)
    duration = timing.milliseconds(limit, "the duration")  # type: ignore[arg-type]
    return lambda now: now + duration
