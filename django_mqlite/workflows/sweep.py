"""The sweep: wake the runs whose step can end, and discard the children of stopped runs.

Triggers, send() and cancel() only mark rows as unseen. The sweep follows their commit, so it sees
what concurrent transactions have written. Nothing is counted, so nothing can drift.
"""

from collections.abc import Mapping, Sequence
from typing import Any

from django.db import connections

from ..operations.bulk import apply_to_ids
from ..operations.changes import DISCARD
from ..queue.support.decorator import operation
from ..transactions import one_statement, write_lock, write_transaction
from ..transactions.notifier import notify_after_commit
from ..transactions.outages import limited_waits
from .store import steps_of
from .store.common import Steps

PROMPT_BATCH = 250
"""Maximum rows that are swept right after a commit. The reaper sweeps the rest."""


@operation(retries=True)
def sweep(using: str, *, limit: int) -> int:
    """Check a batch of unseen rows; return the number of changes."""
    steps = steps_of(connections[using])
    if not steps.has_unseen():
        return 0
    count = after = 0
    with write_transaction(using) as (_, now):
        while unseen := steps.lock_unseen(after=after, limit=limit):
            count += _check(using, unseen, limit=limit, now=now)
            if count >= limit or len(unseen) < limit:
                break
            after = max(unseen.values())  # past stopped runs whose children are in use
    return count


@operation(retries=True)
def sweep_promptly(using: str, runs: Sequence[int]) -> None:
    """Sweep the rows of these runs, or wake the reapers if another transaction has them."""
    with limited_waits(using), write_transaction(using) as (connection, now):
        if unseen := steps_of(connection).lock_unseen_of(runs, limit=PROMPT_BATCH):
            _check(using, unseen, limit=PROMPT_BATCH, now=now)
        else:
            notify_after_commit(connection)


@operation(retries=True)
def wake_parents(using: str, children: Sequence[int]) -> None:
    """Wake the runs that have waited for these completed children, ahead of the sweep."""
    connection = connections[using]
    is_on_server = connection.vendor == "postgresql"
    with limited_waits(using):
        with one_statement(connection) if is_on_server else write_lock(using) as (_, now):
            can_go_on = steps_of(connection).wake_parents(children, now=now)
        if can_go_on:
            notify_after_commit(connection)


def _check(using: str, unseen: Mapping[Any, int], *, limit: int, now: int) -> int:
    """Act on locked rows, given with their runs; return the number of changes."""
    steps = steps_of(connections[using])
    count, handled = 0, set(unseen)
    for request in steps.requests(unseen):
        run = unseen[request]
        count += discard_unstarted(using, run, limit=max(limit - count, 0))
        if _may_discard_more(steps, run):
            handled.remove(request)
    if steps.wake(handled, now=now):
        notify_after_commit(connections[using])
    stopping = steps.stopping(unseen)
    # One row of each such run stays unseen until it has no open child.
    kept = {run: row for row, run in unseen.items() if run in stopping}
    count += steps.clear(handled.difference(kept.values()))
    if stopping:
        children = steps.lock_open_children(stopping, limit=limit)
        count += apply_to_ids(using, DISCARD, children)
    return count


def _may_discard_more(steps: Steps, run: int) -> bool:
    """Return whether a request to cancel has to stay unseen.

    That delays the run's delivery, which only child workflows need: it passes the request on to
    them. The last two queries may read every open child, so they wait until none is unstarted.
    """
    if steps.unstarted(run, limit=1):
        return True
    return steps.has_last_attempt(run) and not steps.started_runs(run, again=False)


def discard_unstarted(using: str, run: int, *, limit: int) -> int:
    """Discard children that a cancellation keeps from starting. Requires a write transaction."""
    children = steps_of(connections[using]).lock_unstarted(run, limit=limit)
    return apply_to_ids(using, DISCARD, children)
