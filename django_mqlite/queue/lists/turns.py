"""Find the lists of a queue that takes turns, where each key offers only its first messages.

Those messages must not hold back a later list of their key. So a key is ready as soon as any of its
lists is, and an earlier list then starts before the end of its wait.
"""

import math
from collections.abc import Iterable, Iterator
from functools import partial

from django.db.backends.base.base import BaseDatabaseWrapper

from ... import timing
from ...handlers.lists import QueueRules
from ...limits.choice import Candidate
from ...store import for_connection
from ...store.lists import lists_store
from ..support.base import checked_connection
from .waiting import MAX_ROWS, WaitingList, waiting_lists

FEW_KEYS = 50
"""After this many keys that are not ready, one read of the queue replaces a read for each key."""


class KeyLists:
    """The lists of the messages that have a turn. They are read when they are needed."""

    def __init__(
        self, connection: BaseDatabaseWrapper, queue: str, rules: QueueRules, *, now: int
    ) -> None:
        self._now = now
        self._read = partial(waiting_lists, connection, queue, rules, now=now)
        self._lists: dict[int, WaitingList] = {}
        self._ready_at: dict[int, int] = {}
        self._waiting_keys = 0

    def list_of(self, message: Candidate) -> WaitingList | None:
        """Return the message's list. A debounced call without a limit key is its own key."""
        for key in ("", None) if message.limit_key is None else (f"key:{message.limit_key}",):
            if message.id not in self._lists and message.group_id is None:
                lists = self._read(key=key)
                self._lists |= {row[0]: own for own in lists for row in own.rows}
                self._record_times(lists)
        return self._lists.get(message.id)

    def ready_at(self, message: Candidate) -> int:
        """Return the time at which the first list of the message's key is ready."""
        if message.id not in self._ready_at:
            self.list_of(message)
            if self._ready_at.setdefault(message.id, 0) > self._now:
                self._waiting_keys += 1
                if self._waiting_keys == FEW_KEYS:
                    self._record_times(self._read(wanted=MAX_ROWS))
        return self._ready_at[message.id]

    def forget_ready(self) -> None:
        """Read the keys that were ready again, because some of their messages are gone."""
        self._lists.clear()
        self._ready_at = {id: at for id, at in self._ready_at.items() if at > self._now}

    def _record_times(self, lists: list[WaitingList]) -> None:
        latest_first = sorted(lists, key=lambda own: -own.ready_at)
        of_key = {own.limit_key: own.ready_at for own in latest_first}
        self._ready_at |= {row[0]: of_key[own.limit_key] for own in lists for row in own.rows}


def growing_limits(first: int) -> Iterator[int]:
    """Yield the numbers of messages to read in search of one whose key is ready."""
    while first < MAX_ROWS:
        yield first
        first *= 16
    yield MAX_ROWS


def next_turn_at(using: str, queue: str, rules: QueueRules) -> int:
    """Do what next_list_at() does, but ignore the keys that a limit or a pause holds back."""
    connection, now = checked_connection(using), timing.now_ms()
    if queue in for_connection(connection).turns.dirty_queues():
        return 0  # only a claim shows which keys have a turn
    lists, first = KeyLists(connection, queue, rules, now=now), math.inf
    for message in _with_turn(connection, queue, now):
        if (first := min(first, lists.ready_at(message))) <= now:
            break
    return 0 if first == math.inf else int(first)


def _with_turn(connection: BaseDatabaseWrapper, queue: str, now: int) -> Iterable[Candidate]:
    for limit in growing_limits(1):
        yield from (messages := lists_store(connection).with_turn(queue, now=now, limit=limit))
        if len(messages) < limit:
            return
