"""Celery's revoke(), which discards a task.

A task that cannot be discarded, because it is running or has not been sent yet, gets a *mark*. The
trigger of migration 0003 flags the next message of a marked task, the worker refuses it, and the
sweep then deletes the mark.
"""

from functools import partial
from typing import Any

from celery.utils.functional import maybe_list
from django.db import connections

from ...models import Message
from ...operations import changes
from ...queue.support.decorator import operation
from ...transactions import after_commit, write_transaction
from ...transactions.lock_waits import write_when_unlocked
from ...types import UNFINISHED, State
from ...utils.validation import checked_text
from .. import store
from ..callers import as_broker, replace_dropped_connection
from ..results.sweep import sweep
from ..runs import write
from ..sending.refusals import logging_refusal

REVOCATION_MS = 30 * 86_400_000
"""The time for which a mark applies to a retry, or to a task that follows another."""


def request_revocation(arguments: dict[str, Any]) -> list[str]:
    """Run Celery's command `revoke`; return the ids of its tasks."""
    ids = [checked_text(str(id), "task_id") for id in maybe_list(arguments["task_id"]) or ()]
    using, subject = Message.objects.database, "a revocation"

    def discard() -> None:
        replace_dropped_connection(connections[using])
        revoke(using, ids, terminate=arguments.get("terminate"))

    with logging_refusal(subject):
        write(partial(write_when_unlocked, using, discard, subject))
    return ids


@operation(retries=True)
def revoke(using: str, task_ids: list[str], *, terminate: bool | None) -> None:
    """Discard the waiting messages of the tasks, and with `terminate` the running ones too."""
    stoppable = [state for state in UNFINISHED if terminate or state != State.LOCKED]
    discarded = 0
    with write_transaction(using) as (connection, now):
        for task_id in task_ids:
            rows = store.Records(connection, now).messages(task_id)
            if ids := [id for id, state in rows if state in UNFINISHED]:
                discarded += (count := changes.discard(connection, ids, now, stoppable))
                if count == len(ids):
                    continue
            elif rows and max(rows)[1] == State.DEAD_LETTERED:  # a mark would hit its redrive
                continue
            store.Records(connection, now).put("revoked", task_id, str(now), REVOCATION_MS)
        if discarded:
            after_commit(using, partial(as_broker(sweep), using, limit=discarded))
