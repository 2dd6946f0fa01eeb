"""Tell dead letters apart: runs that have ended or can be resumed, and children left behind."""

from collections.abc import Mapping, Sequence
from functools import cache
from typing import Any

from django.db import connections
from django.db.models import Case, Exists, Max, OuterRef, Q, QuerySet, When

from ...message.task_properties import REPLY_TO, workflow_role
from ...models import Message
from ...queue.support.batches import BATCH as QUERY_SIZE
from ...queue.support.conditions import HasId
from ...timing import epoch_ms
from ...types import UNFINISHED, State
from ..models import HasField, Step
from ..replaying.run_state import RunState
from ..store import BATCH, CANCEL, IN_DOUBT, STATE, steps_of

NO_CALLBACK = "django_mqlite.workflows.batches.end_of_batch"

MAX_FOLLOWED = 20
"""Maximum child workflows of a step that deleted_child() examines: each takes several queries."""

MAX_PREDICTED = 200
"""Maximum dead letters that can_redrive_any() examines, for the same reason."""

OUTCOMES = ("StepFailed", "WaitTimeout", "Cancelled")

FAILURES = (
    "MaxDeliveryCountExceeded", "NotRetried", "WorkflowError", "InstanceDoesNotExist", "Discarded",
    "TTLExpired", "InDoubt", "CostTooHigh",
)  # fmt: skip
"""The reasons of a dead letter that the workflow has not chosen as its end."""

ACCIDENTS = (
    "WorkerDied", "LeaseExpired", "LeaseReleased", "Interrupted", "TimeoutError", "JournalError",
    "UnknownTask", "UnknownType", "UnknownVersion", "WorkflowError", "OperationalError",
    "InterfaceError", "ConnectionError", "InDoubt",
)  # fmt: skip
"""The classes of the errors that end a run by accident, and not by its own decision."""

IS_DECIDED = Q(state="done") | Q(HasField(IN_DOUBT, "false"))
"""The condition that an operator has given the outcome of a child that is a dead letter."""


def reopened_steps(using: str, run: int) -> list[str]:
    """Return the names of the steps that a redrive of the run tries again."""
    steps = Step.objects.using(using).filter(run=run, position=0)
    last = steps.filter(ordinal=steps.aggregate(last=Max("ordinal"))["last"] or 0)
    reopened = last.filter(Q(state="failed") | Q(kind="gather", state="open"))
    return list(reopened.values_list("name", flat=True))


def without_due_time(using: str, due: Mapping[int, int]) -> set[int]:
    """Return the discarded runs that have to compensate, or whose time is only that of a step.

    Their wait may have ended meanwhile. If it has not, the replay suspends them again.
    """
    steps = Step.objects.using(using).filter(run__in=due, position=0)
    times = steps.filter(due__isnull=False).values_list("run", "due")
    cancelled = steps.filter(name=CANCEL, state="open").values_list("run", flat=True)
    return {*cancelled, *(run for run, at in times if epoch_ms(at) == due[run])}


def has_ended(using: str, run: int) -> bool:
    """Return whether the run is a dead letter that a redrive would lead to the same end."""
    reasons = Message.unscoped.using(using).filter(pk=run).values_list("dead_letter_reason")
    (reason,) = reasons.first() or (None,)
    return reason is not None and reason not in FAILURES and not reopened_steps(using, run)


def deleted_child(using: str, run: int, names: Sequence[str] | None = None) -> int | None:
    """Return a deleted descendant without which a failed step cannot succeed, or None.

    It is not enqueued again, because it may have succeeded in a retry of its own. By default, the
    steps are those that a redrive of the run tries again.
    """
    steps = Step.objects.using(using).filter(run=run, state="failed")
    names = reopened_steps(using, run) if names is None else names
    ended = list(steps.filter(name__in=names, position=0).values_list("name", flat=True))
    children = steps.filter(name__in=ended, position__gt=0).values_list("child", flat=True)
    if id := children.exclude(Exists(Message.unscoped.filter(pk=OuterRef("child")))).first():
        return id
    runs = children.filter(HasField("reason", "StepFailed"))[:MAX_FOLLOWED]
    return next(filter(None, (deleted_child(using, id) for id in runs if id)), None)


def has_cancel_request(using: str, run: int) -> bool:
    """Return whether the run was asked to cancel, and has yet to raise Cancelled."""
    return Step.objects.using(using).filter(pk=(run, CANCEL, 0), state="open").exists()


def interrupted_runs(using: str, ids: Sequence[int]) -> list[int]:
    """Return the dead letters that are runs whose work is neither finished nor compensated."""
    steps, runs = Step.objects.using(using).filter(position=0), set[int]()
    for start in range(0, len(ids), QUERY_SIZE):
        rows = steps.filter(run__in=ids[start : start + QUERY_SIZE], name=STATE)
        states = dict(rows.values_list("run", "value"))
        letters = _dead_letters(using, list(states))
        letters = letters.exclude(dead_letter_reason="Discarded")
        for run, error_class in letters.values_list("pk", "error_class"):
            state = RunState.from_json(states[run])
            has_worked = error_class in ACCIDENTS and has_begun_work(using, run, state)
            recorded = steps.filter(run=run, name__in=state.interrupted or ())
            is_in_doubt = recorded.count() < len(state.interrupted or ())
            if state.compensates and (state.owes_compensation or has_worked or is_in_doubt):
                runs.add(run)
    return sorted(runs)


def has_begun_work(using: str, run: int, state: RunState) -> bool:
    """Return whether the run has called the function of a step, or enqueued a child."""
    gathers = Step.objects.using(using).filter(run=run, position=0, kind="gather")
    return bool(state.ordinal or state.restarts) or gathers.exists()


def prepare_redrive(using: str, ids: Sequence[int], *, in_place: bool) -> list[int]:
    """Return the runs that have ended, and the children whose run has moved on. Await the others.

    Requires a write transaction, in which the runs stay locked.
    """
    ended, children = _ended_and_children(using, ids, in_place=in_place)
    return ended + (_await_again(using, ids, children, in_place=in_place) if children else [])


def can_redrive_any(using: str, ids: Sequence[int]) -> bool:
    """Return False if prepare_redrive() would return all of the ids, and they are few."""
    if len(ids) > MAX_PREDICTED:
        return True
    ended, children = _ended_and_children(using, ids, in_place=True)
    if len(ended) + len(children) < len(ids):
        return True
    family = Family(using, ids)
    return not all(family.left_behind([child]) for child in children)


def _ended_and_children(
    using: str, ids: Sequence[int], *, in_place: bool
) -> tuple[list[int], list[int]]:
    letters = _dead_letters(using, ids).filter(
        Q(reply_to__startswith=REPLY_TO) | Q(dead_letter_reason__in=OUTCOMES)
    )
    ended, children = [], []
    for id, properties, reason, reply_to in letters.values_list(
        "pk", "properties", "dead_letter_reason", "reply_to"
    ):
        role = workflow_role(properties)
        is_outcome = in_place and role in ("run", "batch") and reason in OUTCOMES
        if is_outcome and (has_ended(using, id) or deleted_child(using, id)):
            ended.append(id)  # under other code, a replay could ship a refunded order
        elif role and (reply_to or "").startswith(REPLY_TO):
            children.append(id)
    return ended, children


def reopen_members(using: str, children: Mapping[int, int]) -> None:
    """Count the redriven members of batches as pending, so that their next outcome is recorded.

    The trigger does that only until the batch has ended. A discarded batch is left out, because the
    sweep would discard its pending members. `children` has the new ids by the old.
    Requires a write transaction.
    """
    rows = Step.objects.using(using).filter(child__in=children, name=BATCH)
    members = dict(rows.filter(state="failed").values_list("child", "run"))
    if moved := [When(child=id, then=children[id]) for id in members if id and children[id] != id]:
        rows.filter(child__in=members).update(child=Case(*moved))
    if members:
        letters = _dead_letters(using, [*{*members.values()}])
        stopped = {*letters.filter(dead_letter_reason="Discarded").values_list("pk", flat=True)}
        ids = [children[child] for child, run in members.items() if child and run not in stopped]
        steps_of(connections[using]).sync_redriven(ids)


def _dead_letters(using: str, ids: Sequence[int]) -> QuerySet[Message]:
    """Select by id. With `state = …`, PostgreSQL might read the index of all dead letters."""
    others = [state for state in State if state != State.DEAD_LETTERED]
    return Message.unscoped.using(using).filter(HasId(ids)).exclude(state__in=others)


def _await_again(
    using: str, ids: Sequence[int], children: list[int], *, in_place: bool
) -> list[int]:
    family = Family(using, ids)
    family.lock(children)
    if not in_place:  # no run would learn the outcome of the copy
        return [child for child in children if not family.is_independent(child)]
    awaited = set(filter(family.is_awaited, children))
    for run, name in filter(None, set(map(family.step_of, awaited))):
        failed = Step.objects.using(using).filter(pk=(run, name, 0), state="failed")
        failed.update(state="open", finished_at=None)
    return family.left_behind([child for child in children if child not in awaited])


class Family:
    """The ancestors of dead letters, given the ids of all that are `redriven` together."""

    def __init__(self, using: str, redriven: Sequence[int] = ()) -> None:
        self._using, self._redriven = using, set(redriven)
        self._steps = steps_of(connections[using])
        self._decisions: dict[Any, str | None] = {}
        self._parent, self._find = cache(self._steps.parent), cache(self._steps.find)
        self._reopened = cache(lambda run: reopened_steps(using, run))
        runs = Message.unscoped.using(using).only(
            "state", "subject", "reply_to", "dead_letter_reason"
        )
        self._run = cache(lambda run: runs.filter(pk=run).first())

    def _decision(self, child: int) -> str | None:
        """Return "done" or "failed" if an operator has resumed the child's run with that."""
        if child not in self._decisions:
            ids = {child, *self._redriven} - self._decisions.keys()
            rows = Step.objects.using(self._using).filter(child__in=ids)
            rows = rows.filter(IS_DECIDED)
            self._decisions |= dict.fromkeys(ids) | dict(rows.values_list("child", "state"))
        return self._decisions[child]

    def step_of(self, child: int) -> tuple[int, str] | None:
        """Return the run and the step of a child, or None if the run was deleted."""
        parent = self._parent(child)
        return parent[:2] if parent else None

    def lock(self, children: Sequence[int]) -> None:
        """Lock the dead letters and their ancestors, so that none of those ends a step."""
        ids, generation = set(self._redriven), set(children)
        while generation := {step[0] for step in map(self.step_of, generation) if step}:
            ids |= generation
        self._steps.lock_messages(sorted(ids))

    def left_behind(self, children: Sequence[int]) -> list[int]:
        """Return the children whose redrive would do work that their run no longer expects."""
        others = [id for id in children if not (self.is_awaited(id) or self.is_independent(id))]
        undecided = [id for id in others if not self._decision(id)]
        compensating = set(filter(self._only_compensates, interrupted_runs(self._using, undecided)))
        return [id for id in others if id not in compensating]

    def is_awaited(self, child: int, *, stays_dead: bool = False) -> bool:
        """Return whether every ancestor will learn a new outcome before it acts on the old one."""
        step = self.step_of(child)
        if step is None or (run := self._run(step[0])) is None or self._is_cancelling(run.pk):
            return False
        decision = self._decision(child)
        if decision == "done" or (decision and run.state in UNFINISHED):
            return False
        if run.state in UNFINISHED:
            row = self._find(*step)
            return bool(row and row.state == "open" and (row.redriven or not stays_dead))
        if run.state == State.COMPLETED or step[1] not in self._reopened(run.pk):
            return False
        stays_dead = run.pk not in self._redriven
        if stays_dead and run.dead_letter_reason == "Discarded":
            return False
        is_root = not (run.reply_to or "").startswith(REPLY_TO) or self.is_independent(run.pk)
        return is_root or self.is_awaited(run.pk, stays_dead=stays_dead)

    def is_independent(self, child: int) -> bool:
        """Return whether the child belongs to a batch that has no callback and was not stopped."""
        step = self.step_of(child)
        run = self._run(step[0]) if step else None
        return run is not None and self.has_independent_members(run)

    def has_independent_members(self, run: Message) -> bool:
        """Return whether the run is such a batch."""
        is_stopped = run.state == State.DEAD_LETTERED or self._is_cancelling(run.pk)
        return run.subject == NO_CALLBACK and not is_stopped

    def _only_compensates(self, run: int) -> bool:
        """Return whether an interrupted run would start no new work if it were resumed."""
        return self._state(run).owes_compensation or self._find(run, CANCEL) is not None

    def _is_cancelling(self, run: int) -> bool:
        request = self._find(run, CANCEL)
        return bool(request and request.state == "open" and not self._state(run).is_shielded)

    def _state(self, run: int) -> RunState:
        row = self._find(run, STATE)
        return RunState.from_json(row.value if row else None)
