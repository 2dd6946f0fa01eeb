"""Find the steps and children that are *in doubt*: they may have had their effect, or not.

Work is in doubt if an attempt was interrupted and none has succeeded. A later failure proves
nothing: the carrier may be down, or may refuse the parcel because it is already shipped.
A run that does not compensate has no work in doubt, but its child workflows may have some.
"""

import json
from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Any, NamedTuple

from django.db.models import Exists, OuterRef, Q, QuerySet

from ... import timing
from ...message.task_properties import workflow_role
from ...models import Message
from ...queue.support.batches import BATCH as QUERY_SIZE
from ...transactions import write_transaction
from ...types import State
from ...utils.error_text import is_timeout, last_failure, stored_failures
from ..journal import Journal
from ..models import HasField, Step
from ..replaying.run_state import RunState
from ..store import BATCH, IN_DOUBT, INTERRUPTION, STATE, Row
from .redrives import IS_DECIDED, has_begun_work, interrupted_runs, reopened_steps

INTERRUPTIONS = (
    "WorkerDied", "LeaseExpired", "LeaseReleased", "Interrupted", "Discarded", "InDoubt",
)  # fmt: skip
"""The classes of the errors that the package records for a delivery without an outcome."""

AFTER_RETURN = ("JournalError", "TransactionLeftOpen", "WorkflowError", "ReturnValueRefused")
"""The classes of the errors that fail a task although its function has returned."""

HALFWAY = "is_halfway"
"""A key beside IN_DOUBT. It is true for a child workflow that can be resumed."""

IS_IN_DOUBT = Q(HasField(IN_DOUBT, "true"), state="failed")
"""The condition that a run has stopped because of this child."""


class Doubt(NamedTuple):
    """A step that is in doubt, or one of the children of that step."""

    step: str
    child: int | None = None

    def __str__(self) -> str:
        return f"step {self.step!r}" + (f" (#{self.child})" if self.child else "")


def doubts_of(run: Message) -> list[Doubt]:
    """Return the step or the children that keep a dead letter from going on."""
    using = str(run._state.db)
    if run.state != State.DEAD_LETTERED or has_parent_moved_on(using, run.pk):
        return []
    rows, state = Step.objects.using(using).filter(run=run.pk), RunState.load(using, run.pk)
    if not state.compensates and run.dead_letter_reason != "InDoubt":  # 0.7.0 may have stored it
        return []
    recorded = rows.filter(name__in=state.begun, position=0).values_list("name", flat=True)
    if steps := interrupted_steps(state, run, {*state.begun} - {*recorded}):
        return [Doubt(steps[-1])]
    gathers = rows.filter(kind="gather", state="open").exclude(name=BATCH).values("name")
    failed = rows.filter(name__in=gathers, state="failed").order_by("child")
    # Only a delivery marks children. It may have crashed first, or a child may have failed since.
    unstarted = Message.unscoped.filter(pk=OuterRef("child"), errors__isnull=True)
    current = failed.filter(name__in=reopened_steps(using, run.pk))  # a deployment may remove one
    unmarked = current.exclude(IS_IN_DOUBT | IS_DECIDED).exclude(Exists(unstarted))
    errors = dict(unmarked.values_list("child", "value")[:QUERY_SIZE])
    children = failed.filter(IS_IN_DOUBT | Q(child__in=list(_interrupted(using, run.pk, errors))))
    return list(map(Doubt._make, children.values_list("name", "child")))


def has_parent_moved_on(using: str, run: int) -> bool:
    """Return whether the run is a child whose outcome its parent has already taken as final."""
    steps = Step.objects.using(using)
    own = steps.filter(child=run).exclude(name=BATCH)
    if (step := own.values_list("run", "name").first()) is None:
        return False
    has_ended = steps.filter(pk=(*step, 0)).exclude(state="open").exists()
    if has_ended and not RunState.load(using, step[0]).compensates:
        has_ended = has_parent_moved_on(using, step[0])  # a run above it may have compensated
    return has_ended or own.filter(IS_DECIDED).exists()


def halfway_runs(using: str, children: Sequence[int]) -> QuerySet[Message]:
    """Return those of a batch of children in doubt that are workflows, and can be resumed."""
    rows = Step.objects.using(using).filter(HasField(HALFWAY, "true"), child__in=children)
    return Message.unscoped.using(using).filter(pk__in=rows.values("child"))


def interrupted_steps(state: RunState, run: Message, begun: Collection[str]) -> tuple[str, ...]:
    """Return those of the steps, which have begun and not ended, that were interrupted."""
    names = state.interrupted
    if names is None:
        names = state.begun if _is_interruption(last_failure(run.errors)) else ()
    return tuple(name for name in names if name in begun and not name.startswith(":"))


def record_interruption(child: Message) -> None:
    """Record that an earlier attempt was interrupted, if one was.

    The task's own `errors` do not suffice: only the last ones are kept, and it may be purged.
    """
    errors = filter(_is_interruption, stored_failures(child.errors))
    at = max((error.get("failed_at", 0) for error in errors), default=0)
    if not at:
        return
    using = str(child._state.db)
    steps = Step.objects.using(using)

    def mark() -> None:
        run = steps.filter(child=child.pk).exclude(name=BATCH).values_list("run", flat=True).first()
        known = steps.filter(run=run or 0, name=INTERRUPTION, position=child.pk)
        if run and not known.filter(started_at__gte=timing.moment(at)).exists():
            with write_transaction(using):
                store_interruptions(using, run, [child.pk], "pending", at=at)

    Journal(child).retrying(mark)


def store_interruptions(
    using: str, run: int, children: Sequence[int], state: str, *, at: int
) -> None:
    """Store or replace the rows INTERRUPTION of these children. Requires a write transaction."""
    steps, fields = Step.objects.using(using), {"run": run, "name": INTERRUPTION}
    steps.filter(**fields, position__in=children).delete()
    steps.bulk_create(
        Step(**fields, position=id, kind="interruption", state=state, started_at=timing.moment(at))
        for id in children
    )


def mark_children(using: str, run: int, failed: Sequence[Row]) -> tuple[list[int], list[int]]:
    """Mark the failed children that keep their step from ending. Requires a write transaction.

    Return the ids of the workflows that have stopped halfway, and those of the others.
    """
    halfway: list[int] = []
    others: list[int] = []
    for start in range(0, len(failed), QUERY_SIZE):
        errors = {row.child: row.value for row in failed[start : start + QUERY_SIZE]}
        ids = [id for id in errors if id and _error_of(errors[id]).get(IN_DOUBT) is not False]
        halfway += (runs := interrupted_runs(using, ids))
        errors = {id: errors[id] for id in {*ids} - {*runs}}
        others += (found := sorted(_interrupted(using, run, errors)))
        amend_errors(using, runs, {IN_DOUBT: True, HALFWAY: True})
        amend_errors(using, found, {IN_DOUBT: True, HALFWAY: False})
    return halfway, others


def amend_errors(using: str, children: Sequence[int], keys: Mapping[str, bool]) -> None:
    """Add keys to the values of a batch of failed children, most of which have the same error."""
    steps, by_error = Step.objects.using(using), defaultdict(list)
    for child, value in steps.filter(child__in=children).values_list("child", "value"):
        by_error[value].append(child)
    for value, ids in by_error.items():
        steps.filter(child__in=ids).update(value=json.dumps({**_error_of(value), **keys}))


def _error_of(value: str | None) -> Mapping[str, Any]:
    return dict(json.loads(value or "{}"))


def _interrupted(using: str, run: int, errors: Mapping[Any, str | None]) -> Iterator[int]:
    """Yield the tasks that were interrupted, and the workflows that were discarded at work."""
    states = Step.objects.using(using).filter(run__in=list(errors), name=STATE, position=0)
    roles = (
        Message.unscoped.using(using).filter(pk__in=list(errors)).values_list("pk", "properties")
    )
    runs = {id: RunState() for id, properties in roles if workflow_role(properties) == "run"}
    runs |= {id: RunState.from_json(value) for id, value in states.values_list("run", "value")}
    earlier = Step.objects.using(using).filter(
        run=run, name=INTERRUPTION, position__in=list(errors)
    )
    pending = set(earlier.filter(state="pending").values_list("position", flat=True))
    timeouts = _last_timeouts(using, errors)
    for id, value in errors.items():
        error = _error_of(value)
        if id in runs:
            is_discarded = error.get("reason") == "Discarded"
            if is_discarded and runs[id].compensates and has_begun_work(using, id, runs[id]):
                yield id
        elif error.get(HALFWAY):  # an operator has purged it, to give up on it
            continue
        elif id in pending or error.get(IN_DOUBT) or _is_interruption(timeouts.get(id, error)):
            yield id


def _last_timeouts(using: str, errors: Mapping[Any, str | None]) -> dict[int, Mapping[str, Any]]:
    """Query the last error of each child with a TimeoutError. The trigger copies only its text."""
    ids = [id for id, value in errors.items() if _error_of(value).get("class") == "TimeoutError"]
    rows = Message.unscoped.using(using).filter(pk__in=ids).values_list("pk", "errors")
    return {id: last_failure(stored) for id, stored in rows if stored}


def _is_interruption(error: Mapping[str, Any]) -> bool:
    """Return whether an entry of `errors`, or the value of a child, records an interruption."""
    module, _, name = (error.get("class") or "").rpartition(".")
    is_own = module.partition(".")[0] in ("", "django_mqlite")
    return is_timeout(error) or (is_own and name in (*INTERRUPTIONS, *AFTER_RETURN))
