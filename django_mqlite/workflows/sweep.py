"""The sweep: wake the runs whose step can end, and discard the children of stopped runs.

Triggers, send() and cancel() only mark rows as unseen. The sweep follows their commit, so it sees
what concurrent transactions have written. Nothing is counted, so nothing can drift.
"""

from collections.abc import Sequence

from django.db import connections

from ..doorbell import ring_after_commit
from ..models import Message
from ..transactions import write_transaction
from ..verbs.support.decorator import verb
from .store import steps_of

PROMPT_BATCH = 250
"""Maximum rows that are swept right after a commit. The reaper sweeps the rest."""


@verb(retries=True)
def sweep(using: str, *, limit: int, runs: Sequence[int] | None = None) -> int:
    """Check at most `limit` unseen rows, of `runs` or of all; return the number of changes."""
    steps = steps_of(connections[using])
    if runs is None and not steps.has_unseen():
        return 0
    with write_transaction(using) as (connection, now):
        if not (unseen := steps.lock_unseen(runs, limit=limit)):
            return 0
        if steps.wake(unseen, now=now):
            ring_after_commit(connection)
        stopping = steps.stopping(unseen)
        # One row of each such run stays unseen until it has no open child.
        kept = {run: row for row, run in unseen.items() if run in stopping}
        count = steps.clear(unseen.keys() - kept.values())
        if stopping:
            children = steps.lock_open_children(stopping, limit=limit)
            count += Message.objects.db_manager(using).discard_many(children)
    return count


def sweep_promptly(using: str, runs: Sequence[int]) -> None:
    """Sweep the rows of these runs, or wake the reapers if another transaction has them."""
    if not sweep(using, limit=PROMPT_BATCH, runs=runs):
        ring_after_commit(connections[using])
