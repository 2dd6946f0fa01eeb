"""Resume a run that cannot know whether a step or a child has had its effect."""

import json
from collections.abc import Collection, Sequence
from typing import Any, Literal, get_args

from asgiref.sync import sync_to_async
from django.db import connections

from ..models import DeadLetter, Message
from ..store import for_connection
from ..task_backend import ReturnValueRefused
from ..task_backend.eager import resume_when_committed
from ..task_backend.from_messages import shared_backend
from ..transactions import write_transaction
from ..types import State
from ..utils.error_text import stored_failures
from ..utils.foreign_code import safe_repr
from ..verbs.support.decorator import verb
from .doubts import Doubt, doubts_of
from .events import run_of
from .models import Step
from .run_state import RunState
from .store import IN_DOUBT, STATE, Row, steps_of
from .validation import checked_name
from .values import encoded

Outcome = Literal["done", "failed", "retry"]

DECLARED_FAILED = json.dumps({"class": "Interrupted", "message": "the run was resumed as failed"})


def resume(
    run: Any,
    outcome: Outcome,
    value: Any = None,
    *,
    children: Collection[int] | None = None,
    step: str | None = None,
) -> bool:
    """Resume a run whose step is in doubt: as "done" with this value, as "failed", or to "retry".

    The outcome applies to all children in doubt, or to those with the ids in `children`; the run
    goes on once none is left. With `step`, only that step is affected, and "retry" also reopens it
    if it has failed and later steps have run. Returns False if there is nothing to resume. Raises
    TypeError or ValueError for an invalid argument, or if the run cannot be resumed yet.
    """
    if outcome not in get_args(Outcome):
        raise ValueError(f'outcome must be "done", "failed" or "retry", not {safe_repr(outcome)}')
    if value is not None and outcome != "done":
        raise ValueError(f'Only a step that is "done" has a value, not one resumed as "{outcome}".')
    if (message := run_of(run)) is None:
        return False
    using = str(message._state.db)
    message = Message.objects.using(using).filter(pk=message.pk).first() or message
    doubts = [
        doubt
        for doubt in doubts_of(message)
        if step in (None, doubt.step) and (children is None or doubt.child in children)
    ]
    if children is not None and (others := {*children} - {doubt.child for doubt in doubts}):
        raise ValueError(f"#{min(others)} is not a child in doubt of run #{message.pk}.")
    if doubts:
        is_resumed = store_outcome(using, message.pk, doubts, outcome, encode_value(message, value))
    else:
        may_reopen = step is not None and outcome == "retry"
        is_resumed = may_reopen and _reopen(using, message.pk, checked_name(step))
    if is_resumed:
        resume_when_committed(message)
    return is_resumed


async def aresume(
    run: Any,
    outcome: Outcome,
    value: Any = None,
    *,
    children: Collection[int] | None = None,
    step: str | None = None,
) -> bool:
    """Run resume() from a coroutine; the arguments, result and errors are the same."""
    return await sync_to_async(resume)(run, outcome, value, children=children, step=step)


def encode_value(run: Message, value: object) -> str:
    """Return the value of a step of this run as JSON. Raises TypeError."""
    typed = shared_backend(run.properties.get("backend", "default")).conversion.typed
    try:
        return encoded(value, typed=typed)
    except ReturnValueRefused as error:
        raise TypeError(f"The value cannot be stored: {error.description}") from error


@verb(retries=True)
def store_outcome(
    using: str, run: int, doubts: Sequence[Doubt], outcome: Outcome, value: str
) -> bool:
    """Do what resume() does, given the value as JSON; False unless all of these are in doubt."""
    children = [doubt.child for doubt in doubts if doubt.child]
    with write_transaction(using) as (_, now):
        letter = _locked(using, run, children)
        if letter is None or not {*doubts} <= {*(current := doubts_of(letter))}:
            return False
        if outcome == "failed":
            _check_stopped(using, children or [run])
        if children:
            _decide_children(using, children, outcome, value, now=now)
        if len({*doubts}) == len(current):
            _redrive(using, run, retries_children=False)
        if not children and outcome != "retry":  # after the redrive, which deletes a failed step
            _decide_step(using, run, doubts[0].step, outcome, value, now=now)
    return True


def _locked(using: str, run: int, children: Sequence[int] = ()) -> Message | None:
    """Lock the run, its ancestors and these children; return the run if it is a dead letter."""
    steps, ids = steps_of(connections[using]), [run]
    while parent := steps.parent(ids[-1]):
        ids.append(parent[0])
    steps.lock_messages(sorted([*ids, *children]))
    return Message.objects.using(using).filter(pk=run, state=State.DEAD_LETTERED).first()


def _check_stopped(using: str, ids: Collection[int]) -> None:
    for hold in for_connection(connections[using]).holds.stored():
        if hold.id in ids:
            raise ValueError(
                f"#{hold.id} was discarded, but its code is still running and may yet succeed: "
                "try again when it has stopped."
            )


def _decide_step(
    using: str, run: int, name: str, outcome: Outcome, value: str, *, now: int
) -> None:
    steps = steps_of(connections[using])
    stored = steps.find(run, STATE)
    state = RunState.from_json(stored.value if stored else None)
    value = value if outcome == "done" else DECLARED_FAILED
    steps.reach(run, Row(name, "step", outcome, state.ordinal, now, finished_at=now, value=value))
    _store_state(using, run, state._replace(interrupted=()))


def _decide_children(
    using: str, ids: Sequence[int], outcome: Outcome, value: str, *, now: int
) -> None:
    if outcome == "retry":
        for id in ids:
            _redrive(using, id, retries_children=True)
        return
    for id in ids:
        row = Step.objects.using(using).filter(child=id)
        child = Message.objects.using(using).filter(pk=id).first()
        if child and child.dead_letter_reason != "Discarded" and (inner := doubts_of(child)):
            raise ValueError(f"#{id} is a workflow whose {inner[0]} is in doubt: resume #{id}.")
        if outcome == "done":
            row.update(state="done", value=value, finished_at=now)
        else:
            error = json.loads(row.get().value or "{}") | {IN_DOUBT: False}
            times = [e.get("failed_at", 0) for e in stored_failures(child and child.errors)]
            row.update(value=json.dumps(error), due=max(times, default=0))


def _redrive(using: str, id: int, *, retries_children: bool) -> None:
    """Redrive the message, and the ancestors that have stopped only because of their children."""
    steps = steps_of(connections[using])
    if not DeadLetter.objects.db_manager(using).redrive([id], force=True):
        raise ValueError(
            f"#{id} cannot run again: it has been deleted, or a newer call has its unique key."
        )
    if retries_children:
        return
    Step.objects.using(using).filter(run=id, position=0, redriven=True).update(redriven=False)
    if (parent := steps.parent(id)) and parent[2] == "open":
        letters = DeadLetter.objects.using(using).filter(pk=parent[0])
        letter = letters.filter(dead_letter_reason__in=("StepFailed", "InDoubt")).first()
        if letter and not doubts_of(letter):
            _redrive(using, letter.pk, retries_children=False)


@verb(retries=True)
def _reopen(using: str, run: int, name: str) -> bool:
    """Make a failed step the last one, and redrive the run, which then tries that step again."""
    with write_transaction(using) as (connection, _):
        steps = steps_of(connection)
        if _locked(using, run) is None:
            return False
        if (step := steps.find(run, name)) is None or step.state != "failed":
            return False
        stored = steps.find(run, STATE)
        state = RunState.from_json(stored.value if stored else None)
        last = 1 + max(row.ordinal for row in steps.load(run))
        steps.reach(run, step._replace(ordinal=last))
        _store_state(using, run, state._replace(begun=(name,), ordinal=last))
        versions = Step.objects.using(using).filter(run=run, state="pinned")
        versions.filter(started_at__gte=step.finished_at).update(state="done")
        _redrive(using, run, retries_children=True)
    return True


def _store_state(using: str, run: int, state: RunState) -> None:
    row = state.as_row()
    stored = Step.objects.using(using).filter(pk=(run, STATE, 0))
    stored.update(value=row.value, ordinal=row.ordinal)
