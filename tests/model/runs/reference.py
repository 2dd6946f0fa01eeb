"""Runs, batches and children in memory, written from the rules and not from the engine.

The engine wakes runs and discards children in a sweep, which may follow any operation. So the model
says which of these changes are allowed now, and which are due by the end of a sweep.
"""

import sys
from contextlib import suppress
from types import SimpleNamespace
from typing import Any

from django_mqlite import Reject
from django_mqlite.workflows import Call, Cancelled, StepFailed, StepOutcome, WaitTimeout
from tests.model.runs.nodes import UNFINISHED, Node, Record
from tests.model.runs.programs import Batch, Leaf, Stage, play_callback, play_leaf, play_run

MAX_ATTEMPTS = 2
LEASE = 150
FAILURE = StepOutcome(None, error="failed")
MEMBERS = "members"


def is_compensating() -> bool:
    return isinstance(sys.exception(), StepFailed | WaitTimeout | Cancelled)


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
            child = self.nodes[label] = Node(label, parent, step, is_doomed=parent.is_discarded)
            step.outcomes[child] = None

    def end(self, node: Node, state: str, result: str | None = None) -> None:
        node.state, node.result, node.lease, node.is_doomed = state, result, None, False
        if node.is_awaited:
            node.step.outcomes[node] = StepOutcome(0, result) if state == "completed" else FAILURE
            node.step.reasons[node] = result
            node.step.last_errors[node] = None if state == "gone" else node.last_error
            node.step.marks.pop(node, None)

    def claim(self, node: Node) -> object:
        assert node.state == "active"
        node.state, node.lease, node.locked_until = "locked", object(), self.now + LEASE
        node.attempts += 1
        node.was_started = True
        return node.lease

    def holds(self, node: Node, lease: object) -> bool:
        return node.lease is lease and self.now < node.locked_until

    def release(self, node: Node, *, crashes: bool = True) -> bool:
        if node.state != "locked":
            return False
        node.note_error("crash" if crashes else "error")
        if node.attempts >= MAX_ATTEMPTS:
            self.end(node, "dead_lettered", "MaxDeliveryCountExceeded")
        else:
            node.state, node.lease = "active", None
        return True

    def reject(self, node: Node, reason: str) -> None:
        node.note_error(reason)
        self.end(node, "dead_lettered", reason)

    def wake(self, node: Node) -> bool:
        if node.state != "waiting":
            return False
        node.state = "active"
        return True

    def discard(self, node: Node) -> bool:
        if node.state not in UNFINISHED:
            return False
        if node.state == "locked":
            node.note_error("Discarded")
        self.end(node, "dead_lettered", "Discarded")
        for child in node.open_children:
            child.is_doomed = child.step.state == "open"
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
        return self.purge(node) or self.delete(node, ("active", "waiting"))

    def redrive(self, node: Node) -> bool:
        if node.state != "dead_lettered":
            return False
        node.state, node.result, node.attempts = "active", None, 0
        is_counted = node.step and MEMBERS in node.parent.steps and not node.parent.is_discarded
        if is_counted or (node.step and node.step.state == "open"):
            node.step.outcomes[node] = None
        node.was_started |= node.is_workflow
        if (name := node.reopened) and node.steps[name].kind == "gather":
            node.steps[name].state, node.steps[name].is_redriven = "open", True
        elif name:
            del node.steps[name]
        return True

    # Runs

    def cancel(self, node: Node) -> bool:
        if node.has_ended or (MEMBERS in node.steps and node.steps[MEMBERS].state != "open"):
            return False
        is_new = self.request_cancel(node)
        return any([is_new, *map(self.cancel, self.started_runs(node))])

    def request_cancel(self, node: Node) -> bool:
        if node.cancel == "requested":
            return False
        node.cancel, node.must_notice = "requested", True
        for child in node.open_children:
            child.is_doomed |= node.is_cancelling and not child.was_started
        return True

    def started_runs(self, node: Node) -> list[Node]:
        children = node.open_children if node.is_cancelling else []
        return [child for child in children if child.is_workflow and not child.is_unstarted]

    def discard_unstarted(self, node: Node) -> None:
        for child in node.open_children:
            if node.is_cancelling and child.is_unstarted:
                self.discard(child)

    def send(self, node: Node, name: str, value: object) -> bool:
        if node.has_ended or name in node.early_events:
            return False
        if (step := node.steps.get(name)) is None:
            node.early_events[name] = value
        elif step.state == "open" and not node.is_cancelling:
            step.state, step.value = "done", value
        else:
            return False
        return True

    # The sweep

    def may_discard(self, node: Node) -> bool:
        return node.is_awaited and (
            node.parent.is_discarded or (node.parent.is_cancelling and node.is_unstarted)
        )

    def must_discard(self, node: Node) -> bool:
        return node.is_doomed and self.may_discard(node)

    def may_not_start(self, node: Node) -> bool:
        return self.may_discard(node) or self.has_discarded_ancestor(node)

    def must_not_start(self, node: Node) -> bool:
        is_cancelled = node.is_awaited and node.parent.is_cancelling and node.is_unstarted
        return is_cancelled or self.must_discard(node)

    def has_discarded_ancestor(self, node: Node) -> bool:
        parent = node.parent
        return node.is_awaited and (parent.is_discarded or self.has_discarded_ancestor(parent))

    def must_release(self, node: Node) -> bool:
        return node.state == "locked" and node.locked_until <= self.now

    def may_wake(self, node: Node) -> bool:
        return self.must_wake(node) or (node.state == "waiting" and node.cancel == "requested")

    def must_wake(self, node: Node) -> bool:
        if node.state != "waiting":
            return False
        step = node.waits_at
        if (node.must_notice and not self.awaits_last_attempts(node)) or step.state != "open":
            return True
        return not step.open_children if step.kind == "gather" else self.is_due(step)

    def awaits_last_attempts(self, node: Node) -> bool:
        is_passed_on = all(child.cancel for child in self.started_runs(node))
        return is_passed_on and any(child.is_in_last_attempt for child in node.open_children)

    def is_due(self, step: Record) -> bool:
        return step.due is not None and step.due <= self.now

    # A delivery

    def deliver(self, node: Node) -> None:
        node.was_retried |= node.was_interrupted and not node.is_workflow
        flow = ModelFlow(self, node)
        try:
            value = flow.play()
            flow.check_lease()
        except Interruption:
            pass
        except Reject as error:
            self.reject(node, error.reason)
        except ValueError:
            self.release(node, crashes=False)
        else:
            if flow.siblings and not (node.is_awaited and node.step.state == "open"):
                self.reject(node, "WorkflowError")
                return
            self.add_children(node.parent, node.step, flow.siblings)
            if flow.siblings:
                self.discard_unstarted(node.parent)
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
        self.node.owes_compensation = False
        try:
            return play_run(self, label)
        except StepFailed as error:
            failure, is_last = error, error.step == self.node.reopened
        self.node.owes_compensation = failure.__context__ is not None and is_last
        if is_last and failure.__context__ is None and self.node.cancel == "requested":
            self.node.steps[failure.step].state = "cancelled"
            with suppress(Cancelled):  # the programs treat it like the failure
                play_run(self, label)
            self.node.steps[failure.step].state = "failed"
        raise failure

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
        self.node.must_notice = False
        return self.node.cancel == "requested" and not is_compensating()

    def stop_children(self) -> None:
        self.model.discard_unstarted(self.node)
        for child in self.model.started_runs(self.node):
            if child.cancel is None:
                self.model.request_cancel(child)

    def suspend(self, step: Record) -> None:
        node = self.node
        node.state, node.waits_at, node.attempts, node.lease = "waiting", step, 0, None
        raise Interruption

    def stop(self, reason: str) -> None:
        """End the run with an error that the program cannot catch."""
        self.model.reject(self.node, reason)
        raise Interruption

    def step(self, name: str, function: Any, *args: Any, atomic: bool) -> object:
        if (step := self.node.steps.get(name)) is None:
            step = Record("step")
            if self.notices_cancel() and name != self.node.begun:
                state = "cancelled"
            else:
                self.node.begun = name
                was_interrupted = self.node.interrupted_step == name
                self.node.interrupted_step = None if atomic else name
                state = self.attempt(step, lambda: function(*args, atomic=atomic), was_interrupted)
            self.record(name, step, state)
        if step.state == "cancelled":
            raise Cancelled(name)
        if step.state == "failed":
            raise StepFailed(name, [FAILURE])
        return step.value

    atomic_step = step

    def attempt(self, step: Record, function: Any, was_interrupted: bool) -> str:
        written = len(self.model.effects)
        try:
            step.value = function()
        except (Reject, ValueError) as error:
            del self.model.effects[written:]
            if not was_interrupted:
                self.node.interrupted_step = None
            if isinstance(error, Reject) or self.node.attempts >= MAX_ATTEMPTS:
                if was_interrupted:
                    self.stop("InDoubt")
                return "failed"
            self.model.release(self.node, crashes=False)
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
        if is_batch and step.state == "done" and step.open_children:
            self.record(name, step, "open")
        if step.state == "open":
            self.node.is_shielded = is_compensating()
            self.redrive_children(step)
            self.stop_children()
            is_cancelled = self.notices_cancel()
            if is_cancelled and not is_batch:
                self.cancel_failed_runs(step)
            if step.open_children:
                self.suspend(step)
            failed = {
                c: step.reasons[c] for c, outcome in step.outcomes.items() if outcome == FAILURE
            }
            if not is_batch:
                self.stop_unless_certain(step, list(failed))
            if is_cancelled and (failed or is_batch):
                self.record(name, step, "cancelled")
            else:
                self.record(name, step, "failed" if failed and not is_batch else "done")
        if step.state == "cancelled":
            raise Cancelled(name, list(step.outcomes.values()))
        return step

    def cancel_failed_runs(self, step: Record) -> None:
        for child, outcome in list(step.outcomes.items()):
            has_failed = (outcome, child.state, child.result) == (
                FAILURE,
                "dead_lettered",
                "StepFailed",
            )
            if has_failed and child.reopened and not (child.cancel or child.is_halfway):
                last = child.steps[name := child.reopened]
                self.model.request_cancel(child)
                self.model.redrive(child)
                if not child.owes_compensation:
                    child.steps[name] = last
                    last.is_redriven = last.kind == "gather" and child.is_shielded

    def stop_unless_certain(self, step: Record, failed: list[Node]) -> None:
        halfway = [child for child in failed if child.is_halfway]
        in_doubt = [child for child in failed if not child.is_halfway and step.is_in_doubt(child)]
        step.marks |= dict.fromkeys(halfway, "halfway") | dict.fromkeys(in_doubt, "in doubt")
        if in_doubt:
            self.stop("InDoubt")
        if halfway:
            self.node.owes_compensation = True
            self.stop("StepFailed")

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
        if name not in node.steps or node.steps[name].state == "open":
            node.is_shielded = is_compensating()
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
