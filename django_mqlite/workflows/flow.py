"""The first argument of a workflow: its methods are the steps."""
# ruff: noqa: PLW2901 - `step` is always the newest state of the step

import json
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from datetime import datetime
from functools import partial
from hashlib import sha256
from typing import Any

from django.tasks import Task

from .. import timing
from ..task_backend import Call
from ..task_backend.many import checked_calls
from ..task_backend.results import MqliteTaskContext
from ..task_backend.value_errors import Missing
from ..utils.loop_marks import without_mark
from ..utils.validation import checked_integer
from .exceptions import Cancelled, StepFailed, StepOutcome, WaitTimeout, WorkflowError
from .replaying.look_ahead import STAND_IN, unknown_version
from .replaying.replay import Replay
from .replaying.restarts import restart_with
from .steps.attempts import Attempts
from .steps.children import Children, listed
from .steps.gathers import check_same_calls, digests_of, join, record_gather
from .steps.waits import Event, deadline_of, event_of, record_wait
from .store import Row
from .validation import as_misuse, checked_events, checked_name
from .values import outcome_of, value_of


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

    def step[**P, R](
        self, name: str, function: Callable[P, R], /, *args: P.args, **kwargs: P.kwargs
    ) -> R:
        """Call the function at least once, and record and return its value.

        An exception fails the attempt. After the last attempt, or on Reject, raise StepFailed.
        """
        return self._step(name, function, args, kwargs, atomic=False)  # type: ignore[no-any-return]

    def atomic_step[**P, R](
        self, name: str, function: Callable[P, R], /, *args: P.args, **kwargs: P.kwargs
    ) -> R:
        """Run and record a step in one transaction, so that its writes happen exactly once."""
        return self._step(name, function, args, kwargs, atomic=True)  # type: ignore[no-any-return]

    def call[R](self, name: str, call: Call[R]) -> R:
        """Enqueue a task or a workflow, wait for it, and return its value. Raises StepFailed."""
        return self._gather(name, [call], "flow.call()")[0]  # type: ignore[no-any-return]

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

    def receive(
        self, name: str, *events: str, timeout: timing.Duration | datetime | None = None
    ) -> Event:
        """Wait for the oldest unread event with one of the names in `events`, and return it.

        `name` is that of the step. Raises WaitTimeout after `timeout`, a duration or a datetime.
        """
        return self._wait(name, "receive", timeout, events)  # type: ignore[no-any-return]

    def sleep(self, name: str, duration: timing.Duration | datetime) -> None:
        """Wait for a duration, or until a datetime."""
        self._wait(name, "sleep", duration)

    def restart(self, /, *args: Any, **kwargs: Any) -> Any:
        """Start the run afresh with these arguments; write `return flow.restart(…)`.

        The run forgets its steps, but keeps its id, its unique key and its unread events.
        """
        return self._replay.prepare_restart(partial(restart_with, self.context, args, kwargs))

    @contextmanager
    def shield(self) -> Iterator[None]:
        """Return a context manager that postpones a cancellation to the first step after it."""
        self._replay.shields.depth += 1
        try:
            yield
        finally:
            self._replay.shields.depth -= 1

    @without_mark
    def version(self, name: str, number: int, *, retired: bool = False) -> int:
        """Return `number`, or 1 if the run passed this point before the call was added.

        Code that does not reach this call postpones the run, unless the call was `retired`.
        """
        replay = self._replay
        if replay.look_ahead.is_active and name not in replay.history.recorded:
            return 1  # the run has passed this point
        with replay.reach(name, "version") as step:
            with as_misuse(name):
                number = checked_integer(number, "the version")
            if step.state == "open":
                own = 1 if replay.history.may_have_passed else number
                state = "done" if retired or own == 1 else "pinned"
                step = self._journal.record_end(step, state, str(own))
            elif int(step.value or 1) > number:
                replay.postpone(unknown_version(step, f"knows only version {number}"))
        replay.look_ahead.pass_version(replay.history, step, is_retired=retired)
        return int(step.value or 1)

    def idempotency_key(self, name: str) -> str:
        """Return a key for the named step that stays the same in every attempt, until a restart."""
        restarts = self._journal.state.restarts
        prefix = f":{restarts}:" if restarts else ""  # no name begins with a colon
        digest = sha256((prefix + checked_name(name)).encode()).hexdigest()
        return f"{self.context.message.idempotency_key}-{digest[:16]}"

    @without_mark
    def _step(self, name: str, function: Any, args: Any, kwargs: Any, *, atomic: bool) -> Any:
        if done := self._replay.pass_done(name, "step"):
            return self._value_of(done)
        if self._replay.skips(name, "step"):
            return STAND_IN
        with self._replay.reach(name, "step") as step:
            if step.state == "open":
                if isinstance(function, Task) or not callable(function):
                    raise WorkflowError(
                        f"Step {name!r} needs a function, not a value of type "
                        f"{type(function).__name__}: pass the function and then its arguments. "
                        "To run a task, use flow.call()."
                    )
                if self._replay.is_cancelled_at(step):
                    step = self._journal.record_cancel(step)
                else:
                    call = partial(function, *args, **kwargs)
                    step = self._attempts.make(step, call, atomic=atomic)
            if step.state == "failed":
                self._replay.failures.judge(step, [step])
            outcomes = _outcomes([step])
        return self._values(step, outcomes)[0]

    @without_mark
    def _gather(self, name: str, given: object, caller: str) -> list[Any]:
        replay = self._replay
        if replay.skips(name, "gather"):
            return [STAND_IN] * len(given if isinstance(given, list) else ())
        with replay.reach(name, "gather") as step:
            rows = replay.history.children.pop(name, [])
            with as_misuse(name):
                calls = checked_calls(given, caller)
            if name not in replay.history.recorded:
                step = self._start_children(step, calls, caller)
            elif step.state == "open":
                replay.prepare_wait(step)
                step, rows = self._join(replay.as_last(step), rows)
            replay.suspend_if_open(step)
            if rows or step.state == "done":
                check_same_calls(step, rows, calls)
            if step.state == "failed":
                replay.failures.judge(step, rows)
            outcomes = _outcomes(rows)
        if step.state == "refused":  # not recorded: every replay lacks the same value
            raise StepFailed(name, [StepOutcome(None, error=step.value)] * len(calls))
        return self._values(step, outcomes)

    def _join(self, step: Row, children: list[Row]) -> tuple[Row, list[Row]]:
        """End the gather if it can end; return it, and its children unless it stays open."""
        if children and all(row.state == "done" for row in children):
            return self._journal.record_success(step), children
        step = join(self._journal, step)
        return step, [] if step.state == "open" else self._journal.children(step.name)

    def _start_children(self, step: Row, calls: list[Call], caller: str) -> Row:
        if self._replay.is_cancelled_at(step):
            return self._journal.record_cancel(step)
        for call in calls:
            for value in (*call.args, *call.kwargs.values()):
                if isinstance(value, Missing):
                    return step._replace(state="refused", value=repr(value))
        self._replay.prepare_wait(step)
        with as_misuse(step.name):
            children = Children(calls, caller)
            return record_gather(self._journal, step._replace(value=digests_of(calls)), children)

    @without_mark
    def _wait(
        self,
        name: str,
        kind: str,
        limit: timing.Duration | datetime | None,
        events: Sequence[str] = (),
    ) -> Any:
        replay = self._replay
        if done := replay.pass_done(name, kind):
            return self._value_of(done)
        if replay.skips(name, kind):
            return STAND_IN
        with replay.reach(name, kind) as step:
            if step.state == "open":
                with as_misuse(name):
                    due = None if name in replay.history.recorded else deadline_of(limit, kind)
                    if kind == "receive":
                        step = step._replace(value=json.dumps(checked_events(events, name)))
                is_cancelled = replay.is_cancelled_at(step)
                replay.prepare_wait(step)
                step = record_wait(self._journal, step, due, is_cancelled=is_cancelled)
            if step.kind != kind:  # it has arrived since the steps were read
                raise WorkflowError(f"Step {name!r} has the name of an event: give it another.")
            replay.suspend_if_open(step)
            if (kind, step.state) == ("receive", "done"):
                return event_of(step)
            outcomes = _outcomes([step])
        return self._values(step, outcomes)[0]

    def _value_of(self, done: Row) -> Any:
        """Decode the value of a step. As in reach(), the workflow cannot catch an error."""
        try:
            return event_of(done) if done.kind == "receive" else value_of(done)
        except BaseException as error:  # noqa: BLE001 - the replay raises it
            raise self._replay.abort(error) from None

    def _values(self, step: Row, outcomes: list[StepOutcome]) -> list[Any]:
        """Return the values of a step that has ended, or raise its error, which can be caught."""
        if step.state != "done":
            self._replay.raised_at.add(step.name)
            self._replay.forget_restart()
        if step.state == "failed":
            self._replay.failures.add(step)
            raise self._replay.failures.error_of(step, outcomes)
        if step.state == "unstored":
            return [Missing(StepFailed(step.name, [outcome_of(step)]))]
        if step.state == "cancelled":
            raise Cancelled(step.name, outcomes)
        if step.state == "timed_out":
            raise WaitTimeout(step.name)
        return [outcome.value for outcome in outcomes]


def _outcomes(rows: list[Row]) -> list[StepOutcome]:
    """Decode the rows that contain the outcomes of a step that has ended."""
    return [outcome_of(row) for row in rows if row.state in ("done", "read", "failed")]
