"""Keep the turns of a queue's keys up to date. store/turns/common.py has the design."""

import time
from collections.abc import Iterator
from contextlib import contextmanager

from django.db import connections
from django.db.backends.base.base import BaseDatabaseWrapper

from ... import timing
from ...limits.state import QueueLimits
from ...store import for_connection
from ...transactions import write_transaction
from ...transactions.notifier import notify_after_commit

SLOW_SEARCH, SEARCHES_APART = 0.1, 100
"""After a search of more seconds than this, the next one waits for that multiple of them."""

_next_search: dict[str, float] = {}
"""The monotonic time before which this process does not search for untracked messages, by alias."""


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
    if of_keys or limits.keys:
        store.turns.admit(queue)  # or held messages would look claimable until the next claim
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
    """Backfill the untracked messages behind the backlog of a key, unless the search is too slow.

    Another transaction may have held or committed them while their queue was backfilled.
    """
    turns, started = for_connection(connections[using]).turns, time.monotonic()
    if started < _next_search.get(using, 0):
        return
    queues = turns.holding_queues(now=timing.now_ms())
    batches = [ids for queue in queues if (ids := turns.untracked(queue))]
    if (seconds := time.monotonic() - started) > SLOW_SEARCH:
        _next_search[using] = started + seconds * SEARCHES_APART
    for ids in batches:
        with write_transaction(using) as (connection, _):
            turns.backfill(ids)
            notify_after_commit(connection)
