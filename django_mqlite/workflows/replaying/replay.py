"""One delivery of a run: find its recorded steps, enforce the rules, and end the delivery."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from typing import NoReturn

from django.db import connections

from ...exceptions import Reject
from ...handlers.retries import postpone
from ...logs import queue_and_task
from ...transactions import in_callers_transaction
from ...utils.foreign_code import get_logger
from ..exceptions import Cancelled, StepFailed, UnknownVersion, WorkflowError
from ..journal import Journal
from ..steps.gathers import has_open_children
from ..store import STATE, Row
from ..validation import as_misuse, checked_name
from .failures import Failures
from .history import History
from .look_ahead import EndOfLookAhead, LookAhead, unknown_version
from .restarts import Restart
from .run_state import UNKNOWN_STEP
from .shields import OUTCOMES, WORK, Shields
from .try_blocks import CLEANUP, Block

logger = get_logger("django_mqlite.tasks")

MAX_STEPS = 10_000
"""Maximum steps of a run, because each delivery reads and replays all of them."""

UNUSED_RESTART = "The workflow itself must return the restart: write `return flow.restart(…)`."

AT_ONCE = Row(STATE, "state", "open", due=1)
"""A wait that is due in the past, so that the run goes on in a new delivery."""


class Suspension(BaseException):
    """The end of a delivery, because the run waits. Workflows must not catch it."""


class DeliveryAborted(BaseException):
    """The end of a delivery that has failed. Workflows must not catch it."""


class Replay:
    """The progress of a delivery through the workflow's function."""

    def __init__(self, journal: Journal) -> None:
        self.journal = journal
        self.history = History(journal.load(), journal.state)
        self.shields = Shields(Replay._call.__code__)
        self.failures = Failures(journal, self.shields)
        self.look_ahead = LookAhead(journal, self.shields)
        self.raised_at: set[str] = set()
        """The steps that have failed, timed out or been cancelled."""
        self._running: str | None = None
        self._waits_at: Row | None = None
        self._error: BaseException | None = None
        self._cancels_at: Row | None = None
        self._owes_restart = False

    def run(self, function: Callable[[], object]) -> object:
        """Run the workflow; return its value, suspend the run, or raise the error that ended it."""
        delivery = self.journal.message.delivery
        progress = delivery.progress
        progress.ignore_while(lambda: self.history.is_repeating and self.journal.had_progress)
        try:
            value = self._call_or_cancel(function)
        except Exception as error:
            delivery.raise_if_interrupted()
            self._check_versions(f"raises {type(error).__name__} before that call")
            self.failures.prepare_redrive(error, last=self.history.ordinal)
            raise
        finally:
            progress.ignore_while(None)
        if self.look_ahead.is_active:
            self._conclude_look_ahead()
        if self._error is not None:
            raise self._error
        if self._waits_at is None:
            delivery.raise_if_interrupted()
            if self._owes_restart and not isinstance(value, Restart):
                raise WorkflowError(UNUSED_RESTART)
            with suppress(Suspension):
                self._finish()
        if self._waits_at is not None:
            self.journal.suspend(self._waits_at)
        elif isinstance(value, Restart):
            self.journal.restart(value.body)
        return None if isinstance(value, Restart) else value

    def prepare_restart(self, encode: Callable[[], Restart]) -> Restart:
        """Return the value that the workflow has to return next. Errors fail the delivery."""
        self.raise_if_ending()
        if self._running is not None or self._owes_restart:
            raise self.abort(WorkflowError(UNUSED_RESTART))
        try:
            restart = encode()
        except WorkflowError as error:
            raise self.abort(error) from None
        self._owes_restart = True
        return restart

    def forget_restart(self) -> None:
        """Clear the pending restart if the error of a step interrupts its `return`."""
        if self._owes_restart and Block.FINALLY in self.shields.blocks():
            self._owes_restart = False

    def _call_or_cancel(self, function: Callable[[], object]) -> object:
        """Run the workflow. If it is cancelled and ignores a failure, raise Cancelled in its place.

        That is recorded if the workflow reacts, or if the step has failed in an earlier delivery.
        Otherwise, the run can still be resumed.
        """
        try:
            return self._call(function)
        except StepFailed as error:
            failure, step = error, self.failures.cancellable
            if not (step and step.name == error.step and self.journal.is_cancelled()):
                raise
        has_failed_earlier = self.history.recorded.get(step.name) == step
        self.history = History(self.journal.load(), self.journal.state)
        self.history.recorded[step.name] = step._replace(state="cancelled")
        self._cancels_at = step
        try:
            return self._call(function)
        except Cancelled:
            if self._cancels_at is None or has_failed_earlier:
                self._record_reaction()
                raise
        raise failure

    def _record_reaction(self) -> None:
        if self._cancels_at is not None:
            self.journal.record_cancel(self._cancels_at)
            self._cancels_at = None

    def _call(self, function: Callable[[], object]) -> object:
        try:
            value = function()
        except (Suspension, DeliveryAborted, EndOfLookAhead) as stop:
            if self._error is not None:
                _prepend_traceback(self._error, stop)
            return None
        except Exception:
            # The workflow may have replaced a DeliveryAborted, or missed a step that was skipped.
            if self._error is None and not self.look_ahead.is_active:
                raise
            return None
        finally:
            self.look_ahead.allow_writes()
        if self._waits_at is not None:
            raise WorkflowError(
                f"The workflow caught its suspension at step {self._waits_at.name!r} and "
                "returned: catch Exception instead of BaseException."
            )
        return value

    def _finish(self) -> None:
        """Check a run whose function has returned."""
        self._check_versions("returns without that call")
        self._record_reaction()
        self._await_unreached_children()
        if names := self.history.steps_ahead:
            warning = (
                f"The workflow returned before it reached the recorded step {min(names)!r}. Unless "
                "that step was removed, move every query that affects control flow into a step."
            )
            logger.warning(
                "run #%s of %s: %s", self.journal.run, queue_and_task(self.journal.message), warning
            )
            self.journal.update(warning=warning)

    def _await_unreached_children(self) -> None:
        for step in self.history.unreached():
            if (step.kind, step.state) == ("gather", "open") and self.journal.retrying(
                partial(has_open_children, self.journal, step)
            ):
                self.suspend_if_open(step)

    def pass_done(self, name: str, kind: str) -> Row | None:
        """Pass a step that has succeeded, and return it; None if the step needs reach().

        A long run spends most of each delivery here, and nothing can go wrong at such a step.
        """
        history = self.history
        step = history.recorded.get(name) if type(name) is str else None
        if step is None or step.state != "done" or step.kind != kind or name in history.reached:
            return None
        is_unusual = self.failures.is_pending or self.look_ahead.is_active
        if is_unusual or self._running or self._waits_at or self._error is not None:
            return None
        history.reached.add(name)
        return step

    def skips(self, name: str, kind: str) -> bool:
        """Return whether the step must not run yet, because the replay has to look ahead."""
        self.raise_if_ending()
        is_valid = self._running is None and isinstance(name, str)  # or else reach() reports it
        return is_valid and self.look_ahead.skips(self.history, name, kind)

    @contextmanager
    def reach(self, name: str, kind: str) -> Iterator[Row]:
        """Yield the recorded step, or a new open one. An exception in the block fails the attempt.

        Once the delivery is ending, no step runs. A step in a `finally` block therefore runs only
        at the real end.
        """
        self.raise_if_ending()
        try:
            self.journal.message.delivery.raise_if_interrupted()
            with as_misuse(name):
                name = checked_name(name)
            step = self._checked_step(name, kind)
            self._running = name
            yield step
        except Suspension, DeliveryAborted, EndOfLookAhead:
            raise
        except BaseException as error:  # noqa: BLE001 - run() raises it
            raise self.abort(error) from None
        finally:
            self._running = None

    def _checked_step(self, name: str, kind: str) -> Row:
        history = self.history
        recorded, has_begun = history.recorded.get(name), name in self.journal.state.begun
        self._check(name, kind)
        if not (recorded or has_begun):
            self._check_direction(name)
            if kind != "version":
                self._check_inserted(name)
        self.failures.reach(name, kind)
        if not recorded:
            self._record_reaction()
        return history.reach(name, kind)

    def _check_direction(self, name: str) -> None:
        """Keep an error between steps, which need not recur, from both undoing and doing work."""
        history, cleanup = self.history, self.journal.state.first_cleanup
        if cleanup and cleanup != name and cleanup not in history.reached:
            raise Reject(
                "Compensated",
                f"step {name!r} cannot start, because step {cleanup!r} has begun to undo this run",
            )
        if cleanup or (error := self.shields.own_error()) is None:
            return
        is_cleanup = bool(CLEANUP.intersection(self.shields.blocks()))
        if is_cleanup and history.has_work_ahead:
            raise error
        if (is_cleanup or history.steps_ahead) and not self.journal.is_last_attempt(error):
            raise error
        if is_cleanup:
            self.journal.update(first_cleanup=name)

    def _check_inserted(self, name: str) -> None:
        """Keep the failure of a step that new code has inserted from undoing later work."""
        history, later_steps = self.history, self.journal.state.after_new_step
        is_behind = bool(later_steps) and history.reached.isdisjoint(later_steps)
        if not self.shields.handles(OUTCOMES):
            if history.has_work_ahead and not is_behind:
                self.journal.update(after_new_step=tuple(sorted(history.since_work)))
        elif is_behind and self.shields.is_compensating():
            raise WorkflowError(
                f"Step {name!r} would compensate for a new step, although the run has already "
                f"reached step {later_steps[0]!r}: guard the new step with flow.version()."
            )

    def _check_versions(self, problem: str) -> None:
        """Postpone a run that ends without one of its versions, unless a new step made it end."""
        versions = self.history.unreached_versions()
        if versions and self.raised_at.isdisjoint(self.journal.state.safe_new_steps):
            self.postpone(unknown_version(versions[0], problem))

    def _conclude_look_ahead(self) -> None:
        """Postpone the run, or let its next delivery run the steps that this one has skipped."""
        if doubt := self.look_ahead.doubt:
            self.postpone(self._error if isinstance(self._error, UnknownVersion) else doubt)
        steps = (*self.journal.state.safe_new_steps, *self.look_ahead.skipped)
        self.journal.update(safe_new_steps=steps)
        self._waits_at = AT_ONCE

    def postpone(self, error: UnknownVersion) -> NoReturn:
        """End the delivery without counting it, so that a worker with newer code can take over."""
        self.journal.update(warning=str(error))
        self.journal.retrying(partial(postpone, self.journal.message))
        raise error

    def is_cancelled_at(self, step: Row) -> bool:
        """Return whether the run raises Cancelled at this open step. Its children end first."""
        if not self.journal.is_cancelled() or self.is_shielded(step):
            return False
        self._await_unreached_children()
        return True

    def is_shielded(self, step: Row) -> bool:
        """Return whether a cancellation has to wait for this step."""
        # If new code has put it ahead of finished work, no `except` block here would undo that.
        is_inserted = step.kind in WORK and self.history.has_work_ahead
        return step.name in self.history.begun or is_inserted or self.shields.cover(step.kind)

    def begin(self, step: Row, *, interrupted: tuple[str, ...]) -> None:
        """Store that the function of the step is about to be called."""
        begun = (*self._begun_ahead(), step.name)
        self.journal.update(begun=begun, interrupted=interrupted, ordinal=step.ordinal)

    def prepare_wait(self, step: Row) -> None:
        """Store what send(), cancel() and the sweep must know while the run waits at the step."""
        if UNKNOWN_STEP in self.journal.state.begun:
            self.journal.update(begun=self._begun_ahead())
        self.journal.update(is_shielded=self.is_shielded(step), is_receiving=step.kind == "receive")

    def _begun_ahead(self) -> tuple[str, ...]:
        return tuple(sorted(self.history.begun - self.history.reached))

    def as_last(self, step: Row) -> Row:
        """Return an open gather as the last step, which is the one that a redrive reopens."""
        if step.ordinal == self.history.ordinal:
            return step
        self.history.ordinal += 1  # new code has recorded a step ahead of it
        return self.journal.renumber(step._replace(ordinal=self.history.ordinal))

    def _check(self, name: str, kind: str) -> None:
        recorded = self.history.recorded.get(name)
        if self._running is not None:
            problem = f"is inside step {self._running!r}: move it to the workflow's own function"
        elif name in self.history.reached:
            problem = "is used twice: give each step its own name, in a loop such as f'mail-{pk}'"
        elif recorded and recorded.kind != kind:
            problem = f"is a {kind}, but was recorded as a {recorded.kind}: give it another name"
        elif name in self.history.early_events and kind != "wait":
            problem = f"is a {kind}, but the run has an event of that name: give it another name"
        elif not recorded and self.history.count >= MAX_STEPS:
            problem = f"exceeds the limit of {MAX_STEPS:,} steps: use gather() or restart()"
        elif not (recorded and recorded.state == "done") and _is_in_transaction():
            problem = "is inside a transaction: end that first, or use flow.atomic_step()"
        else:
            return
        raise WorkflowError(f"Step {name!r} {problem}.")

    def suspend_if_open(self, step: Row) -> None:
        """End the delivery unless the step has ended."""
        if step.state == "open":
            self._waits_at = step
            raise Suspension

    def abort(self, error: BaseException) -> DeliveryAborted:
        """Fail the delivery with the error; return the exception that unwinds the workflow."""
        self._error = error
        return DeliveryAborted()

    def raise_if_ending(self) -> None:
        """Raise the end of the delivery again, in case the project's code has caught it."""
        if self._error is not None:
            raise DeliveryAborted
        if self._waits_at is not None:
            raise Suspension
        self.look_ahead.raise_if_ended()


def _prepend_traceback(error: BaseException, stop: BaseException) -> None:
    """Make the traceback of the error begin with the workflow's line, which shows the step."""
    last = stop.__traceback__
    while last and last.tb_next:
        last = last.tb_next
    if last:
        last.tb_next = error.__traceback__
        error.with_traceback(stop.__traceback__)


def _is_in_transaction() -> bool:
    return any(
        connection.connection is not None and in_callers_transaction(connection.alias)
        for connection in connections.all(initialized_only=True)
    )
