"""The messages and steps of the model."""

from dataclasses import dataclass, field
from typing import Any

from django_mqlite.workflows import StepOutcome
from tests.model.runs.programs import Batch, Program, Stage

UNFINISHED = ("active", "locked", "waiting")

INTERRUPTIONS = ("crash", "Discarded", "InDoubt", "WorkflowError")


@dataclass(eq=False)
class Record:
    """A step. The `outcomes` of a gather are by child, and None while that is open."""

    kind: str
    state: str = "open"
    value: Any = None
    due: int | None = None
    outcomes: dict[Node, StepOutcome | None] = field(default_factory=dict)
    reasons: dict[Node, str | None] = field(default_factory=dict)
    last_errors: dict[Node, str | None] = field(default_factory=dict)
    marks: dict[Node, str] = field(default_factory=dict)
    """The children at which the run has stopped: "halfway" or "in doubt"."""
    is_redriven: bool = False

    def is_in_doubt(self, child: Node) -> bool:
        """Return whether a failed child that is not halfway may have had its effect."""
        if child.state == "gone":
            mark = self.marks.get(child)
            was_interrupted = child.was_retried or self.last_errors[child] in INTERRUPTIONS
            return mark == "in doubt" if mark else was_interrupted
        if child.is_workflow:
            return self.reasons[child] == "Discarded" and child.has_work
        return child.was_retried or self.last_errors[child] in INTERRUPTIONS

    @property
    def open_children(self) -> list[Node]:
        return [child for child, outcome in self.outcomes.items() if outcome is None]


@dataclass(eq=False)
class Node:
    """A message. `steps` are in the order in which the run has reached them."""

    label: str
    parent: Node | None = None
    step: Record | None = None
    state: str = "active"
    result: str | None = None
    """The return value, or the reason of a dead letter."""
    attempts: int = 0
    lease: object = None
    locked_until: int = 0
    steps: dict[str, Record] = field(default_factory=dict)
    early_events: dict[str, Any] = field(default_factory=dict)
    versions: set[str] = field(default_factory=set)
    cancel: str | None = None
    waits_at: Record | None = None
    is_doomed: bool = False
    """True if the run was stopped while this child was open, so that a sweep must discard it."""
    was_started: bool = False
    """True once the message has been claimed; for a workflow, also after a redrive."""
    begun: str | None = None
    """The step whose function was called last."""
    is_shielded: bool = False
    owes_compensation: bool = False
    last_error: str | None = None
    """The end of the last failed delivery: "crash", "error", or the reason of a dead letter."""
    was_interrupted: bool = False
    was_retried: bool = False
    """True for a task that was delivered after an interruption."""
    interrupted_step: str | None = None
    """The step with an attempt that has neither returned nor raised."""
    must_notice: bool = False
    """True from a request to cancel until the run has seen it."""

    @property
    def is_workflow(self) -> bool:
        return isinstance(Stage.specs[self.label], Program)

    @property
    def is_member(self) -> bool:
        return isinstance(Stage.specs[self.parent.label], Batch) and not self.is_workflow

    @property
    def is_unstarted(self) -> bool:
        return self.state == "active" and (self.is_member or not self.was_started)

    @property
    def is_in_last_attempt(self) -> bool:
        """True for a running task of a batch that is being cancelled."""
        is_running = self.state == "locked" and self.is_awaited
        return is_running and self.is_member and self.parent.is_cancelling

    @property
    def reopened(self) -> str | None:
        """The step that a redrive tries again."""
        name, last = next(reversed(self.steps.items()), (None, None))
        if last is None or (self.begun and self.begun not in self.steps):
            return None
        return (
            name
            if last.state == "failed" or (last.kind, last.state) == ("gather", "open")
            else None
        )

    @property
    def has_ended(self) -> bool:
        if self.state != "dead_lettered":
            return self.state not in UNFINISHED
        accidents = ("Discarded", "MaxDeliveryCountExceeded", "InDoubt")
        return self.result not in accidents and not self.reopened

    @property
    def has_work(self) -> bool:
        return bool(self.begun) or any(step.kind == "gather" for step in self.steps.values())

    @property
    def is_halfway(self) -> bool:
        is_dead = self.state == "dead_lettered" and self.result != "Discarded"
        has_crashed = self.last_error in ("crash", "InDoubt")
        is_in_doubt = self.interrupted_step not in (None, *self.steps)
        return is_dead and (
            self.owes_compensation or is_in_doubt or (has_crashed and self.has_work)
        )

    def note_error(self, kind: str) -> None:
        self.last_error = kind
        self.was_interrupted |= kind in INTERRUPTIONS

    @property
    def open_children(self) -> list[Node]:
        return [child for step in self.steps.values() for child in step.open_children]

    @property
    def is_awaited(self) -> bool:
        return bool(self.step and self.step.outcomes[self] is None and self.parent.state != "gone")

    @property
    def is_discarded(self) -> bool:
        return (self.state, self.result) == ("dead_lettered", "Discarded")

    @property
    def is_cancelling(self) -> bool:
        return self.cancel == "requested" and not self.is_shielded
