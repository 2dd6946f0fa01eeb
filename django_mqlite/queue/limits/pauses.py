"""Pause and resume a queue, one of its limit keys, or one of its groups."""

from collections.abc import Sequence
from datetime import datetime

from django.db import connections
from django.db.backends.base.base import BaseDatabaseWrapper

from ... import timing
from ...exceptions import QueueNotFound
from ...limits.pauses import MAX_REASON, Pause, scope_of, with_pause
from ...limits.state import QueueLimits
from ...message import LAST_VISIBLE_AT
from ...store import for_connection
from ...tenants.names import current_suffix, stored_name
from ...timing import Duration
from ...transactions import write_transaction
from ...utils.foreign_code import safe_repr
from ...utils.validation import checked_text
from ..support.base import checked_connection
from ..support.decorator import operation
from .turns import changing_rules

MAX_ENDED = 200
"""The most scopes that one transaction resumes."""


@operation(retries=True)
def pause(
    using: str,
    queue: str,
    *,
    key: str | None = None,
    group: str | None = None,
    until: datetime | Duration | None = None,
    reason: str = "",
) -> bool:
    """Start or change an operator's pause; return False if it has this end and reason already."""
    key, group = _stored_names(key, group)
    reason = checked_text(reason, "reason", min_length=0, max_length=MAX_REASON)
    with write_transaction(using) as (connection, now):
        new = Pause(now, _end(until, now), reason, key=key, group=group)
        return add_pause(connection, queue, new)


@operation(retries=True)
def resume(using: str, queue: str, *, key: str | None = None, group: str | None = None) -> bool:
    """End the pauses of one scope; return False if it has none."""
    key, group = _stored_names(key, group)
    with write_transaction(using) as (connection, now):
        scope = scope_of(key=key, group=group)
        if not _holding(connection, queue, scope, options_of(connection, queue)):
            return False  # without the lock, which stops all claims until the caller commits
        limits = locked_limits(connection, queue, now=now)
        if not _holding(connection, queue, scope, limits):
            return False
        with changing_rules(connection, queue, limits, of_keys=False):
            _write(connection, queue, scope, (), at=limits.at)
    return True


def add_pause(connection: BaseDatabaseWrapper, queue: str, new: Pause) -> bool:
    """Return False if the pause changes nothing. Requires a write transaction."""
    limits = locked_limits(connection, queue, now=new.since)
    old = _holding(connection, queue, new.scope, limits)
    if (pauses := with_pause(old, new)) == old:
        return False
    with changing_rules(connection, queue, limits, of_keys=bool(new.scope)):
        _write(connection, queue, new.scope, pauses, at=limits.at)
    return True


def end_pauses(using: str, *, limit: int, since: int = 0) -> int:
    """Resume the scopes whose pauses are over. A queue whose row is in use is left for later."""
    store, count = for_connection(connections[using]), 0
    for queue in store.key_rules.queues_with_ended_pauses(now=timing.now_ms()):
        with write_transaction(using) as (connection, now):
            if limits := store.limits.limits_for_claim(queue, now=now, wait=False):
                count += end_pauses_of(connection, queue, limits, limit=min(limit, MAX_ENDED))
    return count


def end_pauses_of(
    connection: BaseDatabaseWrapper, queue: str, limits: QueueLimits, *, limit: int = MAX_ENDED
) -> int:
    """Do the same for a queue whose `limits` this transaction holds; return the number."""
    if not 0 < limits.next_resume_at <= limits.at:
        return 0
    ended = for_connection(connection).key_rules.ended_scopes(queue, now=limits.at, limit=limit)
    if 0 < limits.paused_until <= limits.at:
        ended[""] = limits.paused_until
    with changing_rules(connection, queue, limits, of_keys=False):
        for scope, at in ended.items():
            _write(connection, queue, scope, (), at=at)
    return len(ended)


def pauses_of(
    using: str, queue: str, *, key: str | None = None, group: str | None = None
) -> list[Pause]:
    """Return the pauses of one scope, with the stored form of its name. Reads only."""
    key, group = _stored_names(key, group)
    connection = checked_connection(using)
    limits = options_of(connection, queue)
    return _holding(connection, queue, scope_of(key=key, group=group), limits)


def all_pauses(using: str, queue: str, *, limit: int) -> list[Pause]:
    """Return the pauses of the queue, and of its first `limit` groups and keys. Reads only.

    Inside a tenant, the groups and keys are its own, with their plain names.
    """
    connection, suffix = checked_connection(using), current_suffix()
    limits = options_of(connection, queue)
    rules = for_connection(connection).key_rules
    return _holding(connection, queue, "", limits) + [
        p._replace(
            key=p.key and p.key.removesuffix(suffix), group=p.group and p.group.removesuffix(suffix)
        )
        for p in rules.scoped_pauses(queue, suffix=suffix, limit=limit)
        if p.holds_at(limits.at)
    ]


def options_of(connection: BaseDatabaseWrapper, queue: str) -> QueueLimits:
    """Return the limits of the queue, without the use of its slots. Raises QueueNotFound."""
    store = for_connection(connection)
    if (limits := store.limits.options_of(queue, now=timing.now_ms())) is None:
        raise QueueNotFound(queue, store.queues.queue_names())
    return limits


def locked_limits(connection: BaseDatabaseWrapper, queue: str, *, now: int) -> QueueLimits:
    """Return the same, and keep claims from the queue waiting until the commit."""
    store = for_connection(connection)
    if (locked := store.limits.lock(queue, now=now)) is None:
        raise QueueNotFound(queue, store.queues.queue_names())
    return locked[1]


def _holding(
    connection: BaseDatabaseWrapper, queue: str, scope: str, limits: QueueLimits
) -> list[Pause]:
    """Return the pauses that have not ended. A queue from format 5 or a fixture has no row."""
    if not (scope or limits.is_paused):
        return []
    stored = for_connection(connection).key_rules.pauses_of(queue, [scope], now=limits.at)
    pauses = [pause for pause in stored.get(scope, ()) if pause.holds_at(limits.at)]
    return pauses if pauses or scope else [Pause(0, limits.paused_until or None)]


def _write(
    connection: BaseDatabaseWrapper, queue: str, scope: str, pauses: Sequence[Pause], *, at: int
) -> None:
    store = for_connection(connection)
    store.key_rules.write_pauses(queue, scope, pauses, at=at)
    kind, _, name = scope.partition(":")
    if kind == "key":
        store.turns.review_key(queue, name, now=at)
    elif kind == "group":
        store.turns.review_group(queue, name, now=at)


def _stored_names(key: str | None, group: str | None) -> tuple[str | None, str | None]:
    if key is not None and group is not None:
        raise ValueError("Pass either key or group, not both: a pause has one scope.")
    return (
        None if key is None else stored_name(key, "key"),
        None if group is None else stored_name(group, "group"),
    )


def _end(until: datetime | Duration | None, now: int) -> int | None:
    if until is None:
        return None
    if not isinstance(until, datetime | Duration):
        raise TypeError(f"until must be a datetime or a duration, not {safe_repr(until)}")
    if not isinstance(until, datetime):
        return now + timing.milliseconds(until, "until", minimum=1)
    if not now < (end := timing.epoch_ms(until)) <= LAST_VISIBLE_AT:
        raise ValueError(f"until must be in the future and before the year 9000, not {until}")
    return end
