"""Find the steps and children that are *in doubt*: they may have had their effect, or not.

That is so if an attempt was interrupted and none has succeeded. A later attempt that fails proves
nothing: it may fail because the carrier is down, or just because the parcel is already shipped.
"""

import json
import operator
from collections.abc import Collection, Iterator, Mapping, Sequence
from functools import reduce
from typing import Any, NamedTuple

from django.db.models import Q, TextField
from django.db.models.functions import Cast

from ..delivery import TIMED_OUT
from ..message.task_properties import WORKFLOW_ROLE
from ..models import Message
from ..types import State
from ..utils.error_text import stored_failures
from ..verbs.support.batches import BATCH as QUERY_SIZE
from .models import Step
from .redrives import interrupted_runs
from .run_state import RunState
from .store import BATCH, IN_DOUBT, STATE, Row

INTERRUPTIONS = (
    "WorkerDied", "LeaseExpired", "LeaseReleased", "Interrupted", "Discarded", "InDoubt",
)  # fmt: skip
"""The classes of the errors that the package records for a delivery without an outcome."""

AFTER_RETURN = ("JournalError", "TransactionLeftOpen", "WorkflowError", "ReturnValueRefused")
"""The classes of the errors that fail a task although its function has returned."""


class Doubt(NamedTuple):
    """A step that is in doubt, or one of the children of that step."""

    step: str
    child: int | None = None

    def __str__(self) -> str:
        return f"step {self.step!r}" + (f" (#{self.child})" if self.child else "")


def doubts_of(run: Message) -> list[Doubt]:
    """Return the step or the children that keep a dead letter from going on."""
    if run.state != State.DEAD_LETTERED:
        return []
    rows = Step.objects.using(run._state.db).filter(run=run.pk)
    stored = rows.filter(name=STATE, position=0).first()
    state = RunState.from_json(stored.value if stored else None)
    recorded = rows.filter(name__in=state.begun, position=0).values_list("name", flat=True)
    if steps := interrupted_steps(state, run, {*state.begun} - {*recorded}):
        return [Doubt(steps[-1])]
    gathers = rows.filter(kind="gather", state="open").exclude(name=BATCH).values("name")
    children = rows.filter(name__in=gathers, state="failed", value__contains=f'"{IN_DOUBT}": true')
    return list(map(Doubt._make, children.order_by("child").values_list("name", "child")))


def interrupted_steps(state: RunState, run: Message, begun: Collection[str]) -> tuple[str, ...]:
    """Return those of the steps, which have begun and not ended, that were interrupted."""
    names = state.interrupted
    if names is None:
        names = state.begun if any(map(_is_interruption, stored_failures(run.errors)[-1:])) else ()
    return tuple(name for name in names if name in begun and not name.startswith(":"))


def mark_children(using: str, run: int, failed: Sequence[Row]) -> tuple[list[int], list[int]]:
    """Mark the failed children that keep their step from ending. Requires a write transaction.

    Return the ids of the workflows that have stopped halfway, and those of the others.
    """
    halfway: list[int] = []
    others: list[int] = []
    for start in range(0, len(failed), QUERY_SIZE):
        rows = {row.child or 0: row for row in failed[start : start + QUERY_SIZE]}
        errors = {id: json.loads(row.value or "{}") for id, row in rows.items()}
        ids = [id for id, error in errors.items() if error.get(IN_DOUBT) is not False]
        halfway += (runs := interrupted_runs(using, ids))
        others += (found := sorted(_interrupted(using, {id: rows[id] for id in {*ids} - {*runs}})))
        for id in (*runs, *found):
            value = json.dumps(errors[id] | {IN_DOUBT: True, "is_halfway": id in runs})
            Step.objects.using(using).filter(run=run, child=id).update(value=value)
    return halfway, others


def _interrupted(using: str, rows: Mapping[int, Row]) -> Iterator[int]:
    """Yield the tasks that were interrupted, and the workflows that were discarded at work."""
    states = Step.objects.using(using).filter(run__in=list(rows), name=STATE, position=0)
    roles = Message.objects.using(using).filter(pk__in=list(rows)).values_list("pk", "properties")
    runs = {id: RunState() for id, properties in roles if _is_workflow(properties)}
    runs |= {id: RunState.from_json(value) for id, value in states.values_list("run", "value")}
    earlier = _last_interruptions(using, rows.keys() - runs.keys())
    for id, row in rows.items():
        error = json.loads(row.value or "{}")
        if id in runs:
            if error.get("reason") == "Discarded" and _has_worked(using, id, runs[id]):
                yield id
        elif error.get("is_halfway"):  # an operator has purged it, to give up on it
            continue
        elif error.get(IN_DOUBT) or _is_interruption(error) or earlier.get(id, 0) > row.due:
            yield id


def _is_workflow(properties: object) -> bool:
    return isinstance(properties, dict) and properties.get(WORKFLOW_ROLE) == "run"


def _has_worked(using: str, run: int, state: RunState) -> bool:
    gathers = Step.objects.using(using).filter(run=run, kind="gather")
    return bool(state.ordinal or state.restarts) or gathers.exists()


def _last_interruptions(using: str, ids: Collection[int]) -> dict[int, int]:
    """Return the time of each task's last interruption. Only likely matches are read."""
    texts = (Q(text__contains=text) for text in (*INTERRUPTIONS, *AFTER_RETURN, TIMED_OUT))
    tasks = Message.objects.using(using).filter(pk__in=list(ids))
    tasks = tasks.alias(text=Cast("errors", TextField())).filter(reduce(operator.or_, texts))
    return {
        id: error.get("failed_at", 0)
        for id, errors in tasks.values_list("pk", "errors").iterator()
        for error in stored_failures(errors)
        if _is_interruption(error)
    }


def _is_interruption(error: Mapping[str, Any]) -> bool:
    """Take an entry of a message's `errors`, whose class has a module, or the value of a child."""
    module, _, name = (error.get("class") or "").rpartition(".")
    if name == "TimeoutError":
        return TIMED_OUT in (error.get("message") or "")
    is_own = module.partition(".")[0] in ("", "django_mqlite")
    return is_own and name in (*INTERRUPTIONS, *AFTER_RETURN)
