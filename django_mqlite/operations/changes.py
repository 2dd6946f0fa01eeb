"""The table of the operations on selected messages, which `bulk.py` applies.

retrying() in `dead_letters.py` and rescheduling() in `reschedule.py` return those with options.
"""

from collections.abc import Collection, Sequence
from dataclasses import replace
from functools import partial

from django.db import connections
from django.db.backends.base.base import BaseDatabaseWrapper

from .. import signals
from ..extensions.app_hooks import workflow_hooks
from ..extensions.base import FailedTask
from ..queue.support.base import get_model
from ..queue.support.conditions import HasId
from ..queue.support.decorator import operation
from ..queue.support.message_ids import sequence_number, sequence_numbers
from ..queue.support.references import referenced
from ..signals import send_count_after_commit, send_dead_letter_now
from ..store import for_connection
from ..transactions import after_commit, write_transaction
from ..transactions.notifier import notify_after_commit
from ..types import UNFINISHED, BulkCount, State
from ..utils.foreign_code import run_guarded
from ..utils.validation import optional_text
from .bulk import DEAD, DISCARDED, Operation, apply_to_ids, select
from .discard_log import Discarded, summarizing_discards
from .reschedule import WAITING
from .store.changes import changes_store

SLOW_BATCH = 100
"""Maximum messages in one transaction of an operation that takes one message at a time."""


def discard(
    connection: BaseDatabaseWrapper,
    ids: Sequence[int],
    now: int,
    states: Collection[str] = UNFINISHED,
) -> int:
    """Discard those of the messages that are in one of `states`; return their number."""
    discarded = changes_store(connection).discard(ids, states, now=now)
    if discarded:
        with summarizing_discards(connection.alias) as summary:
            summary.add_after_commit(discarded)
        after_commit(connection.alias, partial(_send_discarded, connection.alias, discarded))
        notify_after_commit(connection)
    return len(discarded)


def _send_discarded(using: str, discarded: Sequence[Discarded]) -> None:
    sender = get_model("Message")
    for message, text in discarded:
        failed = FailedTask(
            using, message.id, DISCARDED, text, is_expected=True, is_summarized=True
        )
        run_guarded(partial(send_dead_letter_now, message, failed, sender=sender))


def _activate(connection: BaseDatabaseWrapper, ids: Sequence[int], now: int) -> int:
    if count := changes_store(connection).activate(ids, now=now):
        notify_after_commit(connection)
    return count


def _run_now(connection: BaseDatabaseWrapper, ids: Sequence[int], now: int) -> int:
    if count := sum(for_connection(connection).sweeps.run_now(id, now=now) for id in ids):
        notify_after_commit(connection)
    return count


def _cancel(connection: BaseDatabaseWrapper, ids: Sequence[int], now: int) -> BulkCount:
    kept = _referenced(connection.alias, ids)
    cancel = partial(changes_store(connection).cancel, queue=None)
    return kept.plus(sum(cancel(id) for id in ids if id not in kept.referenced))


def _referenced(using: str, ids: Sequence[int]) -> BulkCount:
    return BulkCount(referenced=sorted(referenced(connections[using], ids)))


def _before_deleting(using: str, ids: Sequence[int]) -> None:
    workflow_hooks().before_purge(using, ids)


def _lock_to_delete(connection: BaseDatabaseWrapper, ids: Sequence[int]) -> None:
    for_connection(connection).lookup.lock_messages(ids, to_delete=True)


def _delete(connection: BaseDatabaseWrapper, ids: Sequence[int], now: int) -> BulkCount:
    kept = _referenced(connection.alias, ids)
    deletable = sorted(set(ids).difference(kept.referenced))
    workflow_hooks().on_purge(connection.alias, deletable)
    return kept.plus(changes_store(connection).delete(deletable))


def _purge(
    connection: BaseDatabaseWrapper, ids: Sequence[int], now: int, *, are_dead: bool = False
) -> BulkCount:
    count = _delete(connection, ids, now)
    sender = get_model("DeadLetter") if are_dead else get_model("Message")
    send_count_after_commit(connection.alias, signals.messages_purged, sender, int(count))
    if count and not are_dead:  # the next message of a group may be its head now
        notify_after_commit(connection)
    return count


DISCARD = Operation(states=UNFINISHED, newest_first=True, change=discard)
ACTIVATE = Operation(states=(State.DEFERRED,), change=_activate)
RUN_NOW = Operation(states=(State.SCHEDULED,), batch=SLOW_BATCH, change=_run_now)
CANCEL = Operation(
    states=(State.SCHEDULED,),
    newest_first=True,
    batch=SLOW_BATCH,
    lock=_lock_to_delete,
    change=_cancel,
)
DELETE = Operation(
    states=(*WAITING, *DEAD, State.COMPLETED),
    skips_running=True,
    newest_first=True,
    check=_referenced,
    prepare=_before_deleting,
    lock=_lock_to_delete,
    change=_purge,
)
EMPTY = replace(DELETE, states=(*WAITING, *DEAD))
PURGE = replace(DELETE, states=DEAD, skips_running=False, change=partial(_purge, are_dead=True))
PRUNE = replace(DELETE, states=(State.COMPLETED,), skips_running=False, change=_delete)


def deleting(model: type) -> Operation:
    """Return the deletion for a query set of this model, whose signal names the model."""
    return PURGE if model is get_model("DeadLetter") else DELETE


def change_one(using: str, change: Operation, id: int | str, queue: str | None) -> bool:
    """Apply the operation to an unfinished message, which must be in `queue` if that is given."""
    queue = optional_text(queue, "queue")
    if (number := sequence_number(connections[using], id, UNFINISHED, queue)) is None:
        return False
    if queue is None:
        return apply_to_ids(using, change, [number]) > 0
    message = get_model("Message").unscoped.using(using).filter(pk=number, queue=queue)
    return select(message, change).apply() > 0


def purge(using: str, ids: object) -> BulkCount:
    """Delete the dead letters with these numbers or message ids."""
    numbers = sequence_numbers(connections[using], ids, DEAD)
    return select(get_model("Message").unscoped.using(using).filter(HasId(numbers)), PURGE).apply()


@operation(retries=True, deletes=True)
def cancel(using: str, id: int | str, *, queue: str | None, if_ready: bool) -> bool:
    queue = optional_text(queue, "queue")
    if (number := sequence_number(connections[using], id, UNFINISHED, queue)) is None:
        return False
    with write_transaction(using) as (connection, _):
        return changes_store(connection).cancel(number, queue=queue, if_ready=bool(if_ready))
