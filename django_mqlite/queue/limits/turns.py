"""Keep the turns of a queue's keys up to date. store/turns/common.py has the design."""

from collections.abc import Iterator
from contextlib import contextmanager

from django.db import connections
from django.db.backends.base.base import BaseDatabaseWrapper

from ... import timing
from ...limits.state import QueueLimits
from ...store import for_connection
from ...transactions import write_transaction
from ...transactions.notifier import notify_after_commit

_search_from: dict[tuple[str, str], int] = {}
"""The id at which this process continues its search for untracked messages, by alias and queue."""


@contextmanager
def changing_rules(
    connection: BaseDatabaseWrapper, queue: str, limits: QueueLimits, *, of_keys: bool = True
) -> Iterator[None]:
    """Apply the pauses or own limits that the block writes. `limits` are those of the locked queue.

    With the first rule for a key or a group, the messages of the queue begin to take turns.
    """
    yield
    store = for_connection(connection)
    store.key_rules.summarize(queue)
    if of_keys and limits.keys is None:
        store.turns.start_turns(queue)
    notify_after_commit(connection)


def queues_waiting_for_keys(using: str) -> list[str]:
    """Return the queues in which a message may be waiting for a slot or a rate. Reads only."""
    return for_connection(connections[using]).turns.waiting_queues(now=timing.now_ms())


def recall(using: str, id: int) -> bool:
    """Make a scheduled message due, with the first turn; return False for any other message."""
    with write_transaction(using) as (connection, now):
        store = for_connection(connection)
        if is_recalled := store.sweeps.run_now(id, now=now):
            store.turns.reserve_now(id)
            notify_after_commit(connection)
    return is_recalled


def admit_dirty_keys(using: str, *, limit: int) -> int:
    """Handle at most `limit` dirty keys, which pile up in a queue that nobody claims from."""
    turns = for_connection(connections[using]).turns
    _backfill_hidden(using)
    count = 0
    for queue in turns.dirty_queues():
        if count < limit:
            with write_transaction(using):
                count += turns.admit(queue, limit=limit - count)
    return count


def _backfill_hidden(using: str) -> None:
    """Search one more batch for untracked messages behind the backlog of a key.

    A transaction may have committed them after the backfill of their queue had passed their ids.
    """
    turns = for_connection(connections[using]).turns
    for queue in turns.holding_queues(now=timing.now_ms()):
        first_id = _search_from.get((using, queue), 0)
        ids, _search_from[using, queue] = turns.untracked(queue, first_id)
        if ids:
            with write_transaction(using) as (connection, _):
                turns.backfill(ids)
                notify_after_commit(connection)
