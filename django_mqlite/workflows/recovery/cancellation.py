"""Cancel a run: store the request, and pass it on to the run's descendants."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from functools import partial

from django.db import connections

from ...models import DeadLetter, Message
from ...operations.bulk import Operation, apply_to_ids
from ...queue.support.batches import repeat_step
from ...queue.support.conditions import among
from ...queue.support.decorator import operation
from ...store import for_connection
from ...transactions import after_commit, write_transaction
from ..models import Step
from ..replaying.run_state import RunState
from ..store import BATCH, CANCEL, steps_of
from ..sweep import PROMPT_BATCH, discard_unstarted, sweep_promptly
from .redrives import has_ended, interrupted_runs, reopened_steps


def is_too_late(using: str, run: int) -> bool:
    """Return whether the run has failed for good, or is a batch whose callback has started."""
    members = Step.objects.using(using).filter(pk=(run, BATCH, 0))
    return has_ended(using, run) or members.exclude(state="open").exists()


@operation(retries=True)
def store_cancel(using: str, run: int) -> bool:
    """Do what cancel() does, given the run's sequence number.

    The request reaches the nearest descendants at once, and the others through stop_children().
    """
    with write_transaction(using) as (connection, now):
        if is_too_late(using, run):
            return False
        steps, runs, requested = steps_of(connection), [run], []
        unique = Message.unscoped.using(using).filter(pk=run, unique_key__isnull=False)
        for queue, key in unique.values_list("queue", "unique_key"):
            # An enqueue also locks the key before the message that holds it.
            for_connection(connection).duplicates.holders(queue, [str(key)])
            steps.free_unique_key(run)
        for id in runs:
            if steps.request_cancel(id, now=now):
                requested.append(id)
            runs += steps.started_runs(id, again=True)[: PROMPT_BATCH - len(runs)]
        if requested:
            after_commit(using, partial(sweep_promptly, using, requested))
    return bool(requested)


def stop_children(using: str, run: int) -> None:
    """If the run is being cancelled, discard its unstarted children, and cancel its workflows."""
    steps = steps_of(connections[using])

    def discard(size: int) -> int:
        with write_transaction(using):
            return discard_unstarted(using, run, limit=size)

    def request(connection: object, runs: Sequence[int], now: int) -> int:
        after_commit(using, partial(sweep_promptly, using, runs))
        return sum(steps.request_cancel(id, now=now) for id in runs)

    repeat_step(using, discard)
    apply_to_ids(using, Operation(change=request), steps.started_runs(run, again=False))


@contextmanager
def without_failed_work(using: str, run: int) -> Iterator[bool]:
    """Keep the redrive of a locked run from repeating a step that has failed or was discarded.

    Yields whether its failed children are a compensation or shielded, and so have to run again.
    """
    steps, state = steps_of(connections[using]), RunState.load(using, run)
    names = () if state.owes_compensation else reopened_steps(using, run)
    reopened = [steps.find(run, name) for name in names]
    yield state.owes_compensation or state.is_shielded
    for step in reopened:
        if step and step.kind != "gather":  # the redrive has deleted it
            steps.reach(run, step)
    if not (reopened or state.owes_compensation):
        state._replace(begun=()).store(using, run)  # a discard has ended the retries of this step


def cancel_failed_runs(using: str, run: int, children: Sequence[int]) -> None:
    """Resume and cancel the child workflows that had failed, so that they can compensate."""
    steps = steps_of(connections[using])

    def resume(connection: object, ids: Sequence[int], now: int) -> int:
        letters = among(DeadLetter.unscoped.using(using), ids)
        failed = letters.filter(dead_letter_reason="StepFailed").values_list("pk", flat=True)
        runs = [id for id in failed if reopened_steps(using, id) and not steps.find(id, CANCEL)]
        resumed = sorted({*runs} - {*interrupted_runs(using, runs)})
        for id in resumed:
            steps.lock_messages([run, id])
            steps.request_cancel(id, now=now)
            with without_failed_work(using, id) as compensates:
                DeadLetter.unscoped.db_manager(using).redrive([id])
                Step.objects.using(using).filter(run=id, redriven=True).update(redriven=compensates)
        return len(resumed)

    apply_to_ids(using, Operation(change=resume), children)
