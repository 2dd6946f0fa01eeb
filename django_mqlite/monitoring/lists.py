"""The lists of bulk tasks and of handlers with a `size`, as a worker with this code forms them."""

from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from functools import cache
from math import ceil

from django.core.signals import setting_changed
from django.db.backends.base.base import BaseDatabaseWrapper

from ..extensions.tasks import list_rules
from ..handlers import get_handlers
from ..handlers.lists import QueueRules
from ..queue.lists.waiting import MAX_ROWS, WaitingList, waiting_lists
from ..types import start_of
from .store.held_work import DueWork


@cache
def _all_rules() -> Mapping[str, QueueRules]:
    return list_rules(get_handlers())


setting_changed.connect(lambda **_: _all_rules.cache_clear(), weak=False)


def rules_of(queue: str) -> QueueRules:
    with suppress(Exception):  # a health rule reports a broken module
        return _all_rules().get(queue, {})
    return {}


def fewest_starts(queue: str, calls: int) -> int:
    """Return the number of slots, or of a rate's starts, that the calls need in full lists."""
    return ceil(calls / max((rule.size for rule in rules_of(queue).values()), default=1))


def one_per_start[T](leases: Iterable[T], token: Callable[[T], str]) -> list[T]:
    """Return the leases without the further members of each list, which share one slot."""
    first: dict[str | None, T] = {}
    for lease in leases:
        first.setdefault(start_of(token(lease)), lease)
    return list(first.values())


def lists_by_id(connection: BaseDatabaseWrapper, queue: str, *, now: int) -> dict[int, WaitingList]:
    """Return the list of each of the queue's first messages; none if the queue has no lists."""
    rules = rules_of(queue)
    lists = waiting_lists(connection, queue, rules, now=now, wanted=MAX_ROWS) if rules else ()
    return {row[0]: waiting for waiting in lists for row in waiting.rows}


def is_filling(connection: BaseDatabaseWrapper, queue: str, *, now: int) -> bool:
    """Return whether the queue has lists, and all of them are waiting for further calls."""
    lists = waiting_lists(connection, queue, rules, now=now) if (rules := rules_of(queue)) else ()
    return min((waiting.ready_at for waiting in lists), default=0) > now


def ready_since(
    connection: BaseDatabaseWrapper, queue: str, work: DueWork, *, now: int
) -> int | None:
    """Return since when some of the work could have started; None while all its lists fill."""
    if (since := work.since) is None:
        return None
    rules = rules_of(queue)
    if not (wait_ms := max((rule.wait_ms for rule in rules.values()), default=0)):
        return since
    times = [since + wait_ms]  # the oldest message may be beyond those that are read
    for waiting in waiting_lists(connection, queue, rules, now=now):
        if not work.held or waiting.limit_key == work.limit_key:  # another key may be held back
            due = [row[2] for row in waiting.rows]
            ends_at = min(due) + waiting.rule.wait_ms
            times.append(min(ends_at, max(due)) if waiting.is_full else ends_at)
    return at if (at := max(since, min(times))) <= now else None
