"""Runs, batches and children in memory, written from the rules and not from the engine.

The engine wakes runs and discards children in a sweep, which may follow any operation. So the model
says which of these changes are allowed now, and which are due by the end of a sweep.
"""

import sys
from dataclasses import dataclass, field
from types import SimpleNamespace
from typing import Any

from django_mqlite import Reject
from django_mqlite.workflows import Call, Cancelled, StepFailed, StepOutcome, WaitTimeout
from tests.model.runs.programs import Batch, Leaf, Stage, play_callback, play_leaf, play_run

MAX_ATTEMPTS = 2
LEASE = 150
UNFINISHED = ("active", "locked", "waiting")
FAILURE = StepOutcome(None, error="failed")
MEMBERS = "members"


@dataclass(eq=False)
class Record:
    """A step. The `outcomes` of a gather are by child, and None while that is open."""

    kind: str
    state: str = "open"
    value: Any = None
    due: int | None = None
    outcomes: "dict[Node, StepOutcome | None]" = field(default_factory=dict)
    is_redriven: bool = False

    @property
    def open_children(self) -> "list[Node]":
        return [child for child, outcome in self.outcomes.items() if outcome is None]


@dataclass(eq=False)
class Node:
    """A message. `steps` are in the order in which the run has reached them."""

    label: str
    parent: "Node | None" = None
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

    @property
    def open_children(self) -> "list[Node]":
        return [child for step in self.steps.values() for child in step.open_children]

    @property
    def is_awaited(self) -> bool:
        return bool(self.step and self.step.outcomes[self] is None and self.parent.state != "gone")

    @property
    def is_stopping(self) -> bool:
        is_discarded = (self.state, self.result) == ("dead_lettered", "Discarded")
        return self.state != "gone" and (is_discarded or self.cancel == "requested")


def handles_failure(error: BaseException | None) -> bool:
    return error is not None and (
        isinstance(error, StepFailed | WaitTimeout) or handles_failure(error.__context__)
    )


class Interruption(BaseException):
    """The end of a delivery, because the run waits, has lost its lease, or has to retry."""


class Reference:
    def __init__(self) -> None:
        self.now = 0
        self.nodes: dict[str, Node] = {}
        self.effects: list[str] = []

    # Messages

    def start(self, label: str, members: list[Call] | None) -> None:
        node = self.nodes[label] = Node(label)
        if members is not None:
            node.waits_at = node.steps[MEMBERS] = Record("gather")
            node.state = "waiting"
            self.add_children(node, node.waits_at, members)

    def add_children(self, parent: Node, step: Record, calls: list[Call]) -> None:
        for call in calls:
            (label,) = call.args
            assert label not in self.nodes
            child = self.nodes[label] = Node(label, parent, step, is_doomed=parent.is_stopping)
            step.outcomes[child] = None

    def end(self, node: Node, state: str, result: str | None = None) -> None:
        node.state, node.result, node.lease, node.is_doomed = state, result, None, False
        if node.is_awaited:
            node.step.outcomes[node] = StepOutcome(0, result) if state == "completed" else FAILURE

    def claim(self, node: Node) -> object:
        assert node.state == "active"
        node.state, node.lease, node.locked_until = "locked", object(), self.now + LEASE
        node.attempts += 1
        return node.lease

    def holds(self, node: Node, lease: object) -> bool:
        return node.lease is lease and self.now < node.locked_until

    def release(self, node: Node) -> bool:
        if node.state != "locked":
            return False
        if node.attempts >= MAX_ATTEMPTS:
            self.end(node, "dead_lettered", "MaxDeliveryCountExceeded")
        else:
            node.state, node.lease = "active", None
        return True

    def wake(self, node: Node) -> bool:
        if node.state != "waiting":
            return False
        node.state = "active"
        return True

    def discard(self, node: Node) -> bool:
        if node.state not in UNFINISHED:
            return False
        self.end(node, "dead_lettered", "Discarded")
        for child in node.open_children:
            child.is_doomed = True
        return True

    def delete(self, node: Node, states: tuple[str, ...]) -> bool:
        if node.state not in states:
            return False
        self.end(node, "gone")
        return True

    def purge(self, node: Node) -> bool:
        if (node.state, node.result) == ("dead_lettered", "Discarded"):
            for child in node.open_children:
                self.discard(child)
        return self.delete(node, ("dead_lettered",))

    def prune(self, node: Node) -> bool:
        return self.delete(node, ("completed",))

    def delete_waiting(self, node: Node) -> bool:
        return self.delete(node, ("active", "waiting", "dead_lettered"))

    def redrive(self, node: Node) -> bool:
        if node.state != "dead_lettered":
            return False
        node.state, node.result, node.attempts = "active", None, 0
        if node.step and node.step.state == "open":
            node.step.outcomes[node] = None
        for name, last in list(node.steps.items())[-1:]:
            if last.kind == "gather" and last.state in ("open", "failed"):
                last.state, last.is_redriven = "open", True
            elif last.state == "failed":
                del node.steps[name]
        return True

    # Runs

    def cancel(self, node: Node) -> bool:
        if node.state not in UNFINISHED or node.cancel:
            return False
        node.cancel = "requested"
        for child in node.open_children:
            child.is_doomed = True
        return True

    def send(self, node: Node, name: str, value: object) -> bool:
        if node.state not in UNFINISHED or name in node.early_events:
            return False
        if (step := node.steps.get(name)) is None:
            node.early_events[name] = value
        elif step.state == "open" and node.cancel != "requested":
            step.state, step.value = "done", value
        else:
            return False
        return True

    # The sweep

    def may_discard(self, node: Node) -> bool:
        return node.is_awaited and node.parent.is_stopping

    def must_discard(self, node: Node) -> bool:
        return node.is_doomed and self.may_discard(node)

    def must_release(self, node: Node) -> bool:
        return node.state == "locked" and node.locked_until <= self.now

    def must_wake(self, node: Node) -> bool:
        if node.state != "waiting":
            return False
        step = node.waits_at
        if node.cancel == "requested" or step.state != "open":
            return True
        return not step.open_children if step.kind == "gather" else self.is_due(step)

    def is_due(self, step: Record) -> bool:
        return step.due is not None and step.due <= self.now

    # A delivery

    def deliver(self, node: Node) -> None:
        flow = ModelFlow(self, node)
        try:
            value = flow.play()
            flow.check_lease()
        except Interruption:
            pass
        except Reject as error:
            self.end(node, "dead_lettered", error.reason)
        except ValueError:
            self.release(node)
        else:
            if flow.siblings and not node.is_awaited:
                self.end(node, "dead_lettered", "WorkflowError")
                return
            self.add_children(node.parent, node.step, flow.siblings)
            self.end(node, "completed", value)


class ModelFlow:
    """The Flow of a run, and the batch of a member."""

    def __init__(self, model: Reference, node: Node) -> None:
        self.model, self.node = model, node
        self.siblings: list[Call] = []
        self.add = self.siblings.extend

    def play(self) -> str:
        label = self.node.label
        match Stage.specs[label]:
            case Leaf():
                return play_leaf(self, label)
            case Batch():
                outcomes = list(self.join(MEMBERS, is_batch=True).outcomes.values())
                failed = outcomes.count(FAILURE)
                counts = {"succeeded": len(outcomes) - failed, "failed": failed}
                return play_callback(SimpleNamespace(**counts, outcomes=lambda: outcomes), label)
        return play_run(self, label)

    def check_lease(self) -> None:
        if self.node.state != "locked":
            raise Interruption

    def record(self, name: str, step: Record, state: str) -> Record:
        self.check_lease()
        self.node.steps[name], self.node.attempts, step.state = step, 1, state
        if state == "cancelled":
            self.node.cancel = "raised"
        return step

    def notices_cancel(self) -> bool:
        if self.node.cancel != "requested":
            return False
        for child in self.node.open_children:
            self.model.discard(child)
        return True

    def suspend(self, step: Record) -> None:
        node = self.node
        node.state, node.waits_at, node.attempts, node.lease = "waiting", step, 0, None
        raise Interruption

    def step(self, name: str, function: Any, *args: Any, **kwargs: Any) -> object:
        if (step := self.node.steps.get(name)) is None:
            step = Record("step")
            if self.notices_cancel() and not handles_failure(sys.exception()):
                state = "cancelled"
            else:
                state = self.attempt(step, lambda: function(*args, **kwargs))
            self.record(name, step, state)
        if step.state == "cancelled":
            raise Cancelled(name)
        if step.state == "failed":
            raise StepFailed(name, [FAILURE])
        return step.value

    atomic_step = step

    def attempt(self, step: Record, function: Any) -> str:
        written = len(self.model.effects)
        try:
            step.value = function()
        except (Reject, ValueError) as error:
            del self.model.effects[written:]
            if isinstance(error, Reject) or self.node.attempts >= MAX_ATTEMPTS:
                return "failed"
            self.model.release(self.node)
            raise Interruption from None
        return "done"

    def version(self, name: str, number: int) -> int:
        if name not in self.node.versions:
            self.node.versions.add(name)
            self.node.attempts = 1
        return number

    def gather(self, name: str, calls: list[Call]) -> list[object]:
        if name not in self.node.steps:
            state = "cancelled" if self.notices_cancel() else "open"
            step = self.record(name, Record("gather"), state)
            if state == "open":
                self.model.add_children(self.node, step, calls)
        step = self.join(name, is_batch=False)
        if step.state == "failed":
            raise StepFailed(name, list(step.outcomes.values()))
        return [outcome.value for outcome in step.outcomes.values()]

    def join(self, name: str, *, is_batch: bool) -> Record:
        step = self.node.steps[name]
        if step.state == "open":
            self.redrive_children(step)
            is_cancelled = self.notices_cancel()
            if step.open_children:
                self.suspend(step)
            has_failed = FAILURE in step.outcomes.values()
            if is_cancelled and (has_failed or is_batch):
                self.record(name, step, "cancelled")
            else:
                self.record(name, step, "failed" if has_failed and not is_batch else "done")
        if step.state == "cancelled":
            raise Cancelled(name, list(step.outcomes.values()))
        return step

    def redrive_children(self, step: Record) -> None:
        for child, outcome in step.outcomes.items() if step.is_redriven else ():
            if outcome == FAILURE and child.state == "completed":
                step.outcomes[child] = StepOutcome(0, child.result)
            elif outcome == FAILURE and child.state != "gone":
                self.model.redrive(child)
                step.outcomes[child] = None
        step.is_redriven = False

    def wait(self, name: str, timeout: int | None, kind: str = "wait") -> object:
        node = self.node
        if name not in node.steps:
            step = Record(kind, due=None if timeout is None else self.model.now + timeout)
            step.value = node.early_events.get(name)
            self.record(name, step, "done" if name in node.early_events else "open")
        step = node.steps[name]
        if step.state == "open":
            if self.notices_cancel():
                self.record(name, step, "cancelled")
            elif self.model.is_due(step):
                self.record(name, step, "timed_out" if kind == "wait" else "done")
            else:
                self.suspend(step)
        if step.state == "cancelled":
            raise Cancelled(name)
        if step.state == "timed_out":
            raise WaitTimeout(name)
        return step.value

    def sleep(self, name: str, duration: int) -> None:
        self.wait(name, duration, "sleep")
