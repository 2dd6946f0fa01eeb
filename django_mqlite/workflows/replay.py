"""One delivery of a run: find its recorded steps, enforce the rules, and end the delivery."""

from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from django.db import connections

from .. import timing
from ..transactions import in_callers_transaction
from .exceptions import WorkflowError
from .journal import Journal
from .store import BATCH, CANCEL, Row
from .validation import as_misuse, checked_name

MAX_STEPS = 10_000
"""Maximum steps of a run, because each delivery reads and replays all of them."""


class Suspension(BaseException):
    """The end of a delivery, because the run waits. Workflows must not catch it."""


class Abort(BaseException):
    """The end of a delivery that has failed. Workflows must not catch it."""


class Replay:
    """The steps that earlier deliveries have `recorded`, and the progress of this one."""

    def __init__(self, journal: Journal) -> None:
        self.journal = journal
        self.recorded: dict[str, Row] = {}
        self.children: defaultdict[str, list[Row]] = defaultdict(list)
        self._early_events: set[str] = set()
        for row in journal.load():
            if row.position:
                self.children[row.name].append(row)
            elif row.kind == "wait" and not row.ordinal:
                self._early_events.add(row.name)
            elif row.name not in (BATCH, CANCEL):
                self.recorded[row.name] = row
        # The members of a batch have the ordinal 1.
        self._last = max([1, *(row.ordinal for row in self.recorded.values())])
        self._ordinal = self._last
        self._count = len(self.recorded)
        self._reached: set[str] = set()
        self._running: str | None = None
        self._waits_at: Row | None = None
        self._error: BaseException | None = None

    @property
    def is_behind(self) -> bool:
        """True if an earlier delivery got further than this one has."""
        return any(
            (row.ordinal == self._last or row.state == "open") and name not in self._reached
            for name, row in self.recorded.items()
        )

    def run(self, function: Callable[[], object]) -> object:
        """Run the workflow; return its value, suspend the run, or raise the error that ended it."""
        value = self._call(function)
        if self._error is not None:
            raise self._error
        if self._waits_at is not None:
            self.journal.suspend(self._waits_at)
        return value

    def _call(self, function: Callable[[], object]) -> object:
        try:
            value = function()
        except (Suspension, Abort) as stop:
            if self._error is not None:
                _prepend_traceback(self._error, stop)
            return None
        except Exception:
            if self._error is None:  # otherwise the workflow has replaced an Abort
                raise
            return None
        if self._waits_at is not None:
            raise WorkflowError(
                f"The workflow caught its suspension at step {self._waits_at.name!r} and "
                "returned: catch Exception instead of BaseException."
            )
        return value

    @contextmanager
    def reach(self, name: str, kind: str) -> Iterator[Row]:
        """Yield the recorded step, or a new open one. An exception in the block fails the attempt.

        Once the delivery is ending, no step runs. A step in a `finally` block therefore runs only
        at the real end.
        """
        self.raise_if_ending()
        try:
            with as_misuse(name):
                name = checked_name(name)
            self._check(name, kind)
            self._reached.add(name)
            self._running = name
            yield self.recorded.get(name) or self._new_step(name, kind)
        except (Suspension, Abort):
            raise
        except BaseException as error:  # noqa: BLE001 - run() raises it
            raise self.abort(error) from None
        finally:
            self._running = None

    def _new_step(self, name: str, kind: str) -> Row:
        self._count += 1
        self._ordinal += 1
        return Row(name, kind, "open", ordinal=self._ordinal, started_at=timing.now_ms())

    def as_last(self, step: Row) -> Row:
        """Return an open gather as the last step, which is the one that a redrive reopens."""
        if step.ordinal == self._ordinal:
            return step
        self._ordinal += 1  # new code has recorded a step ahead of it
        return self.journal.renumber(step._replace(ordinal=self._ordinal))

    def _check(self, name: str, kind: str) -> None:
        recorded = self.recorded.get(name)
        if self._running is not None:
            problem = f"is inside step {self._running!r}: move it to the workflow's own function"
        elif name in self._reached:
            problem = "is used twice: give each step its own name, in a loop such as f'mail-{pk}'"
        elif recorded and recorded.kind != kind:
            problem = f"is a {kind}, but was recorded as a {recorded.kind}: give it another name"
        elif name in self._early_events and kind != "wait":
            problem = f"is a {kind}, but the run has an event of that name: give it another name"
        elif not recorded and self._count >= MAX_STEPS:
            problem = f"exceeds the limit of {MAX_STEPS:,} steps: use gather() or another run"
        elif _is_in_transaction():
            problem = "is inside a transaction: end that first, or use flow.atomic_step()"
        else:
            return
        raise WorkflowError(f"Step {name!r} {problem}.")

    def suspend_if_open(self, step: Row) -> None:
        """End the delivery unless the step has ended."""
        if step.state == "open":
            self._waits_at = step
            raise Suspension

    def abort(self, error: BaseException) -> Abort:
        """Fail the delivery with the error; return the exception that unwinds the workflow."""
        self._error = error
        return Abort()

    def raise_if_ending(self) -> None:
        """Raise the end of the delivery again, in case the project's code has caught it."""
        if self._error is not None:
            raise Abort
        if self._waits_at is not None:
            raise Suspension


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
