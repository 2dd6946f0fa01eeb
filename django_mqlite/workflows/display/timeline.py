"""Read the steps of a run for people: in order, and with only a few of their children."""

import json
from collections import defaultdict
from collections.abc import Callable, Iterable
from typing import Any

from django.db.models import Case, Count, F, Q, QuerySet, TextField, When, Window
from django.db.models.expressions import RawSQL
from django.db.models.functions import RowNumber

from ...message.typed_json import plain_value
from ...models import Message
from ...queue.support.conditions import among
from ...types import UNFINISHED, State
from ..models import Step
from ..recovery.doubts import IS_IN_DOUBT
from ..recovery.redrives import OUTCOMES, deleted_child, reopened_steps
from ..replaying.run_state import RunState
from ..store import EVENT, IN_DOUBT, STATE, Counts
from ..store.sql import CURRENT_STATE
from ..values import unstored_cause, unstored_class

type Quote = Callable[[str], str]
"""A function that shows or hides the name of a step or an event."""

FIRST_CHILDREN = 5
"""The number of children that are shown with their step."""

MAX_LISTED = 100
"""Maximum children in doubt that are named at once."""

CHILD_ORDER = (
    Case(
        When(IS_IN_DOUBT, current_state="failed", then=-1),
        When(current_state="failed", then=0),
        When(current_state="open", then=1),
        default=2,
    ),
    F("position"),
)


class Timeline:
    """The steps of the run with this sequence number."""

    def __init__(self, using: str, run: int) -> None:
        self._run = run
        current_state = RawSQL(CURRENT_STATE, [], TextField())  # noqa: S611
        self._table = Step.objects.using(using).alias(current_state=current_state)
        self._rows = self._table.filter(run=run)

    def steps(self) -> QuerySet[Step]:
        """Return the versions, the steps in the order of the run, and then what it has yet to read.

        A request to cancel is left out once a step has raised Cancelled.
        """
        part = Case(When(kind="version", then=0), When(ordinal=0, then=2), default=1)
        steps = self._rows.filter(Q(position=0) | Q(kind="event", value__isnull=False))
        steps = steps.exclude(kind="cancel", state="done").exclude(Q(name=STATE) | Q(state="read"))
        return steps.order_by(part, "ordinal", "started_at", "position", "name")

    def state(self) -> RunState:
        """Return the facts that the steps do not show."""
        return RunState.load(self._rows.db, self._run)

    def reached(self) -> QuerySet[Step]:
        """Return the steps that the run has reached, the last one first, without their values."""
        steps = self._rows.filter(position=0, ordinal__gt=0).exclude(name=STATE)
        return steps.defer("value").order_by("-ordinal")

    def children(self, name: str) -> QuerySet[Step]:
        """Return the children of a step: those that failed, those that are open, and the rest."""
        return self._rows.filter(name=name, position__gt=0, kind="child").order_by(*CHILD_ORDER)

    def after_retries(self, children: Iterable[Step]) -> list[Step]:
        """Return the children; each that was retried by itself has the outcome of that retry."""
        children = list(children)
        failed = {row.child: row for row in children if row.child and row.state == "failed"}
        calls = Message.unscoped.using(self._rows.db).only("state", "result", "finished_at")
        for call in among(calls.exclude(state=State.DEAD_LETTERED), failed) if failed else ():
            row = failed[call.pk]
            row.state = "done" if call.state == State.COMPLETED else "open"
            row.value, row.finished_at = json.dumps(call.result), call.finished_at
        return children

    def counts(self, steps: list[Step]) -> dict[str, Counts]:
        """Count the children of each step that has some, as they are now."""
        counts = {s: Count("position", filter=Q(current_state=s)) for s in Counts._fields}
        rows = self._children_of(steps).values("name").annotate(**counts)
        return {name: Counts(*numbers) for name, *numbers in rows.values_list("name", *counts)}

    def first_children(self, steps: list[Step]) -> dict[str, list[Step]]:
        """Return the first children of each step. Their values are read after the sort."""
        index = Window(RowNumber(), partition_by="name", order_by=CHILD_ORDER)
        first = self._children_of(steps).annotate(place=index).filter(place__lte=FIRST_CHILDREN)
        rows = self._table.filter(child__in=[*first.values_list("child", flat=True)])
        children = defaultdict(list)
        for child in self.after_retries(rows.order_by(*CHILD_ORDER)):
            children[child.name].append(child)
        return children

    def _children_of(self, steps: list[Step]) -> QuerySet[Step]:
        names = [step.name for step in steps if step.kind == "gather"]
        return self._rows.filter(name__in=names, position__gt=0)


def parent_of(message: Message) -> Step | None:
    """Return the row that a child has in its run, or None."""
    return Step.objects.using(message._state.db).filter(child=message.pk).defer("value").first()


def name_of(step: Step) -> str:
    """Return the name of a step or an unread event."""
    return step.name.removeprefix(EVENT)


def awaited_events(step: Step) -> list[str]:
    """Return the names of the events that would end the step."""
    if step.state != "open" or step.kind not in ("wait", "receive"):
        return []
    return [step.name] if step.kind == "wait" else list(json.loads(step.value or "[]"))


def status_of(step: Step, run: Message, children: Counts | None = None) -> str:
    """Return the state of a step, or a word for what that state means in this run."""
    if step.state == "failed" and children and not children.failed:
        return "retried"
    if step.kind in ("wait", "event") and not step.ordinal:
        return "early"
    if step.position and step.state == "failed" and _is_in_doubt(step):
        return "in_doubt"
    if step.state != "open":
        return "done" if step.state in ("pinned", "unstored") else step.state
    if step.kind == "cancel" and run.state == State.DEAD_LETTERED and can_resume(run):
        return "requested"
    if step.kind != "child" and run.state not in UNFINISHED:
        return "stopped"
    return {"child": "pending", "cancel": "requested"}.get(step.kind, "waiting")


def _is_in_doubt(child: Step) -> bool:
    gather = Step.objects.using(child._state.db).filter(pk=(child.run, child.name, 0), state="open")
    return json.loads(child.value or "{}").get(IN_DOUBT) is True and gather.exists()


def can_resume(run: Message) -> bool:
    """Return False if a redrive would replay the recorded failure, timeout or cancellation."""
    using = str(run._state.db)
    if run.dead_letter_reason in OUTCOMES:
        return bool(reopened_steps(using, run.pk)) and not deleted_child(using, run.pk)
    return "imported_from" not in run.properties


def outcome_of(step: Step, quote: Quote = str) -> tuple[Any, dict[str, str] | None]:
    """Return the stored value, and the error's `class`, `message` and `traceback` or None."""
    document = json.loads(step.value or "null")
    if step.kind == "gather" or step.state not in ("done", "pinned", "failed", "unstored"):
        return None, None
    if step.kind == "receive":
        return {name: plain_value(value) for name, value in document.items()}, None
    if step.state == "done" and step.child and (cause := unstored_cause(document)):
        return None, {"class": unstored_class(cause), "message": cause, "traceback": ""}
    if step.state in ("done", "pinned"):
        return document, None
    reason = document.get("reason")
    is_general = reason in (None, "MaxDeliveryCountExceeded", "NotRetried")
    kind = (is_general and document.get("class")) or (reason and quote(reason))
    return None, {
        "class": kind,
        **{key: document.get(key) or "" for key in ("message", "traceback")},
    }
