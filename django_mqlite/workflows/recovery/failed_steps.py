"""Find the step whose failure has ended a run, and whether someone intended that failure."""

import json
from collections.abc import Collection, Iterable, Iterator
from dataclasses import dataclass, field

from django.db import connections

from ...models import Message
from ...queue.support.batches import BATCH as QUERY_SIZE
from ...queue.support.conditions import among
from ...types import State
from ...utils.blame import EXPECTED, FAULTS
from ...utils.error_text import last_failure
from ..models import Step
from ..store import Row, steps_of
from .redrives import OUTCOMES

REJECTED, CANCELLED, CHILD_DELETED = "rejected", "cancelled", "child_deleted"
"""The obstacles to repeating a step, named as in BulkCount."""

COLUMNS = (
    "state", "content_type", "properties", "reply_to", "errors", "dead_letter_reason",
    "dead_letter_description", "queue", "unique_key",
)  # fmt: skip


@dataclass(slots=True)
class FailedStep:
    """The step that has ended a run, with its children as they are now."""

    name: str
    obstacles: set[str] = field(default_factory=set)
    """Those of the step itself, of each of its children, and of their failed steps."""
    workflows: list[int] = field(default_factory=list)
    """The children that have failed with an exception of `flow`, which a retry may raise again."""


def fatal_step(run: Message) -> Row | None:
    """Return the step whose StepFailed has made the run a dead letter, or None."""
    if run.dead_letter_reason != "StepFailed":
        return None
    using = str(run._state.db)
    failed = Step.objects.using(using).filter(run=run.pk, position=0, state="failed")
    for name in failed.values_list("name", flat=True):
        if _is_fatal(name, run):
            return steps_of(connections[using]).find(run.pk, name)
    return None


def _is_fatal(name: str, run: Message) -> bool:
    if "step" in (last := last_failure(run.errors)):
        return bool(name == last["step"])
    # Up to 0.8.0, only the text named the step.
    return (run.dead_letter_description or "").startswith(f"step {name!r} failed")


def was_rejected(run: Message) -> bool:
    """Return whether a Reject has failed the run's fatal step, or any call below that step."""
    step = failed_steps(str(run._state.db), [run]).get(run.pk)
    return step is not None and REJECTED in step.obstacles


def obstacle_of(letter: Message) -> str | None:
    """Return REJECTED or CANCELLED if the reason of the dead letter is a decision."""
    if letter.dead_letter_reason in ("Cancelled", "Discarded"):
        return CANCELLED
    return None if letter.dead_letter_reason in (*FAULTS, *OUTCOMES) else REJECTED


def load_calls(using: str, ids: Collection[int]) -> Iterator[Message]:
    """Yield the messages with the columns that explain a failure."""
    messages, ordered = Message.unscoped.using(using).only(*COLUMNS), sorted(ids)
    for start in range(0, len(ordered), QUERY_SIZE):
        yield from among(messages, ordered[start : start + QUERY_SIZE])


def failed_steps(using: str, letters: Iterable[Message]) -> dict[int, FailedStep]:
    """Return the fatal step of each run that has one. The queries do not depend on their number."""
    runs = {run.pk: run for run in letters if run.dead_letter_reason == "StepFailed"}
    steps: dict[int, FailedStep] = {}
    parents: dict[int, int] = {}
    for run, name, child, value in _failed_rows(using, list(runs)):
        if not _is_fatal(name, runs[run]):
            continue
        if child:
            parents[child] = run
        else:
            is_rejected = EXPECTED in json.loads(value or "{}")
            steps[run] = FailedStep(name, {REJECTED} if is_rejected else set())
    if children := {child: steps[run] for child, run in parents.items() if run in steps}:
        _add_children(using, children)
    return steps


def _failed_rows(using: str, runs: list[int]) -> Iterator[tuple[int, str, int | None, str | None]]:
    for start in range(0, len(runs), QUERY_SIZE):
        rows = Step.objects.using(using).filter(run__in=runs[start : start + QUERY_SIZE])
        yield from rows.filter(state="failed").values_list("run", "name", "child", "value")


def _add_children(using: str, steps: dict[int, FailedStep]) -> None:
    """Add the failures of the children to their steps, which are given by the children's ids."""
    deleted, workflows = set(steps), []
    for child in load_calls(using, steps):
        deleted.remove(child.pk)
        if child.state != State.DEAD_LETTERED:  # it was retried by itself
            continue
        if obstacle := obstacle_of(child):
            steps[child.pk].obstacles.add(obstacle)
        if child.dead_letter_reason in OUTCOMES:
            steps[child.pk].workflows.append(child.pk)
            workflows.append(child)
    for id in deleted:
        steps[id].obstacles.add(CHILD_DELETED)
    for id, inner in failed_steps(using, workflows).items():
        steps[id].obstacles |= inner.obstacles
