"""Cancel a run: store the request, and pass it on to the run's descendants."""

from collections.abc import Sequence
from functools import partial

from django.db import connections

from ...models import Message
from ...operations.bulk import Operation, apply_to_ids
from ...queue.support.batches import repeat_step
from ...queue.support.decorator import operation
from ...store import for_connection
from ...transactions import after_commit, write_transaction
from ..models import Step
from ..store import BATCH, steps_of
from ..sweep import PROMPT_BATCH, discard_unstarted, sweep_promptly
from .redrives import has_ended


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
        unique = Message.objects.using(using).filter(pk=run, unique_key__isnull=False)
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
