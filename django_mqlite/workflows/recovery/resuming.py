"""Resume a run that cannot know whether a step or a child has had its effect."""

import json
from collections import defaultdict
from collections.abc import Collection, Sequence
from typing import Any, Literal, get_args

from asgiref.sync import sync_to_async
from django.db import connections

from ...models import DeadLetter, Message
from ...queue.support.batches import BATCH as QUERY_SIZE
from ...queue.support.conditions import among
from ...queue.support.decorator import operation
from ...store import for_connection
from ...task_backend.eager import resume_when_committed
from ...transactions import write_transaction
from ...types import State
from ...utils.foreign_code import safe_repr
from ..models import Step
from ..replaying.run_state import RunState
from ..runs import run_of
from ..store import IN_DOUBT, Row, steps_of
from ..validation import checked_name
from ..values import encoded_input
from .cancellation import is_too_late, store_cancel, without_failed_work
from .doubts import Doubt, amend_errors, doubts_of, halfway_runs, store_interruptions
from .failed_steps import fatal_step
from .redrives import deleted_child, has_cancel_request, has_ended

Outcome = Literal["done", "failed", "retry", "reopen"]

DECLARED_FAILED = json.dumps({"class": "Interrupted", "message": "the run was resumed as failed"})


class NotRedriven(ValueError):
    """A dead letter that has to run again was deleted, or a newer call has its unique key."""


def resume(
    run: Any,
    outcome: Outcome,
    value: Any = None,
    *,
    children: Collection[int] | None = None,
    step: str | None = None,
) -> bool:
    """Resume a run in doubt as "done", as "failed" or to "retry", or "reopen" its failed `step`.

    Work that is done returns `value`. The outcome applies to all children in doubt, or to those
    with the ids in `children`; the run goes on once none is left. With `step`, nothing happens
    unless that is the step in doubt.
    "reopen" retries the `step` whose failure has ended the run, although later steps have run.
    Returns False if there is nothing to resume. Raises TypeError or ValueError for an invalid
    argument, if the run cannot be resumed yet, or if a child that has to run again was deleted.
    """
    if outcome not in get_args(Outcome):
        allowed = '"done", "failed", "retry" or "reopen"'
        raise ValueError(f"outcome must be {allowed}, not {safe_repr(outcome)}")
    if outcome == "reopen" and (step is None or children is not None):
        raise ValueError('"reopen" needs the name of the step, and takes no children.')
    if value is not None and outcome != "done":
        raise ValueError(f'Only a step that is "done" has a value, not one resumed as "{outcome}".')
    if (message := run_of(run)) is None:
        return False
    using = str(message._state.db)
    if outcome == "reopen":
        is_resumed = _reopen(using, message.pk, checked_name(step))
    else:
        doubts = _chosen(using, message.pk, step, None if children is None else {*children})
        stored = encoded_input(message, value, "The value")
        is_resumed = store_outcome(using, message.pk, doubts, outcome, stored)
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


def _chosen(using: str, run: int, step: str | None, children: set[int] | None) -> list[Doubt]:
    letter = Message.unscoped.using(using).filter(pk=run).first()
    doubts = [
        doubt
        for doubt in (doubts_of(letter) if letter else ())
        if step in (None, doubt.step) and (children is None or doubt.child in children)
    ]
    if children and (others := children - {doubt.child for doubt in doubts}):
        raise ValueError(f"{safe_repr(others.pop())} is not a child in doubt of run #{run}.")
    return doubts


@operation(retries=True)
def store_outcome(
    using: str, run: int, doubts: Sequence[Doubt], outcome: Outcome, value: str
) -> bool:
    """Do what resume() does, given the value as JSON; False unless all of these are in doubt."""
    children = [doubt.child for doubt in doubts if doubt.child]
    with write_transaction(using) as (_, now):
        letter = _locked(using, run, children)
        if not (letter and doubts) or not {*doubts} <= {*(current := doubts_of(letter))}:
            return False
        if outcome == "failed":
            _check_stopped(using, {*children} or {run})
        for start in range(0, len(children), QUERY_SIZE):
            batch = children[start : start + QUERY_SIZE]
            _decide_children(using, run, batch, outcome, value, now=now)
        # The other children of a discarded run have not failed, so they run as after a redrive.
        # They also do if the run has failed again before it could pass a redrive on to them.
        is_redriven = Step.objects.using(using).filter(run=run, position=0, redriven=True).exists()
        retries_others = is_redriven or letter.dead_letter_reason == "Discarded"
        if len({*doubts}) == len(current):
            _go_on(using, run, retries_children=retries_others and outcome != "failed")
        if not children and outcome != "retry":  # after the redrive, which deletes a failed step
            _decide_step(using, run, doubts[0].step, outcome, value, now=now)
    return True


def _locked(using: str, run: int, children: Sequence[int] = ()) -> Message | None:
    """Lock the run, its ancestors and these children; return the run if it is a dead letter."""
    lock_runs(using, [run], children)
    return Message.unscoped.using(using).filter(pk=run, state=State.DEAD_LETTERED).first()


def lock_runs(using: str, runs: Sequence[int], children: Sequence[int] = ()) -> None:
    """Lock the runs, their ancestors and these children; first the unique keys, as in a redrive."""
    steps, keys = steps_of(connections[using]), defaultdict(list)
    ids = sorted({id for run in runs for id in (run, *steps.ancestors(run))})
    unique = among(Message.unscoped.using(using).filter(unique_key__isnull=False), ids)
    for queue, key in unique.values_list("queue", "unique_key"):
        keys[queue].append(str(key))
    for queue in sorted(keys):
        for_connection(steps.connection).duplicates.holders(queue, keys[queue])
    steps.lock_messages(sorted([*ids, *children]))


def _check_stopped(using: str, ids: Collection[int]) -> None:
    for cancellation in for_connection(connections[using]).cancellations.stored():
        if cancellation.id in ids:
            raise ValueError(
                f"#{cancellation.id} was discarded, but its code is still running and may yet "
                "succeed: try again when it has stopped."
            )


def _decide_step(
    using: str, run: int, name: str, outcome: Outcome, value: str, *, now: int
) -> None:
    steps, state = steps_of(connections[using]), RunState.load(using, run)
    value = value if outcome == "done" else DECLARED_FAILED
    steps.reach(run, Row(name, "step", outcome, state.ordinal, now, finished_at=now, value=value))
    state._replace(interrupted=()).store(using, run)


def _decide_children(
    using: str, run: int, ids: Sequence[int], outcome: Outcome, value: str, *, now: int
) -> None:
    if outcome == "retry":
        _redrive(using, ids)
        return
    rows = Step.objects.using(using).filter(child__in=ids)
    for child in halfway_runs(using, ids):
        if inner := doubts_of(child):
            raise ValueError(
                f"#{child.pk} is a workflow whose {inner[0]} is in doubt: resume #{child.pk}."
            )
    if outcome == "done":
        rows.update(state="done", value=value, finished_at=now)
    else:
        amend_errors(using, ids, {IN_DOUBT: False})
        store_interruptions(using, run, ids, "decided", at=now)


def _redrive(using: str, ids: Sequence[int]) -> None:
    if DeadLetter.unscoped.db_manager(using).redrive(ids, force=True) < len(ids):
        name = f"#{ids[0]}" if len(ids) == 1 else "One of the children"
        raise NotRedriven(
            f"{name} cannot run again: it has been deleted, or a newer call has its unique key."
        )


def _go_on(using: str, run: int, *, retries_children: bool) -> None:
    """Redrive the run, and the ancestors that have stopped with it."""
    _redrive(using, [run])
    if not retries_children:
        Step.objects.using(using).filter(run=run, redriven=True).update(redriven=False)
    if (parent := steps_of(connections[using]).parent(run)) and parent[2] == "open":
        letters = DeadLetter.unscoped.using(using).filter(pk=parent[0])
        letter = letters.filter(dead_letter_reason__in=("StepFailed", "InDoubt")).first()
        if letter and not doubts_of(letter):
            _go_on(using, letter.pk, retries_children=False)


@operation(retries=True)
def _reopen(using: str, run: int, name: str) -> bool:
    with write_transaction(using):
        letter = _locked(using, run)
        if letter is None or (step := fatal_step(letter)) is None or step.name != name:
            return False
        if would_only_cancel(using, run, name):
            return False
        if child := deleted_child(using, run, [name]):
            raise ValueError(
                f"Step {name!r} of run #{run} cannot run again, because its failed call #{child} "
                "was deleted. Enqueue a new run, which repeats every step."
            )
        repeat_step(using, run, name)
    return True


def would_only_cancel(using: str, run: int, name: str) -> bool:
    """Return whether a reopened run would react to a cancellation, after it has to the failure."""
    is_cancelled = has_cancel_request(using, run) and not RunState.load(using, run).is_shielded
    step = steps_of(connections[using]).find(run, name) if is_cancelled else None
    return step is not None and step.kind == "gather" and has_ended(using, run)


def repeat_step(using: str, run: int, name: str) -> None:
    """Make a failed step the last one, and redrive the locked run, which then tries it again.

    Raises NotRedriven, after which the transaction must be rolled back.
    """
    steps = steps_of(connections[using])
    rows = steps.load(run)
    step = next(row for row in rows if (row.name, row.position) == (name, 0))
    last = 1 + max(row.ordinal for row in rows)
    steps.reach(run, step._replace(ordinal=last))
    RunState.load(using, run)._replace(begun=(name,), ordinal=last).store(using, run)
    # Later versions belong to the handlers of its error, which the replay no longer enters.
    versions = Step.objects.using(using).filter(run=run, state="pinned")
    versions.filter(started_at__gte=step.finished_at or 0).update(state="done")
    _go_on(using, run, retries_children=True)


@operation(retries=True)
def cancel_and_resume(using: str, run: int) -> bool:
    """Do what cancel() does with `resume`, given the run's sequence number."""
    with write_transaction(using):
        is_requested = store_cancel(using, run)
        # A running run is not locked: its worker may hold that lock, and wait for the request.
        is_dead = DeadLetter.unscoped.using(using).filter(pk=run).exists()
        letter = _locked(using, run) if is_dead else None
        if letter is None or not can_cancel(letter):
            return is_requested
        with without_failed_work(using, run) as compensates:
            _go_on(using, run, retries_children=compensates)
    return True


def can_cancel(run: Message) -> bool:
    """Return whether cancel_and_resume() would have an effect without further help."""
    using = str(run._state.db)
    if run.state == State.COMPLETED or is_too_late(using, run.pk):
        return False
    if run.state == State.DEAD_LETTERED:
        return not (doubts_of(run) or "imported_from" in run.properties)
    steps = steps_of(connections[using])
    return not has_cancel_request(using, run.pk) or bool(steps.started_runs(run.pk, again=True))
