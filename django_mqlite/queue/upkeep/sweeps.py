"""The sweeps of the reaper; each call handles one bounded batch in one transaction."""

import time
from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING

from django.db import connections

from ... import timing
from ...extensions import features
from ...signals import send_dead_letter_after_commit, send_released_after_commit
from ...store import for_connection
from ...store.base.rows import LateLease, OrderingGroup, Released
from ...transactions import after_commit, write_transaction
from ...transactions.notifier import notify_after_commit
from ...types import Lease
from ...utils.foreign_code import get_logger
from ...utils.formatting import printable
from ..delivery.cancellation_leases import end_free_cancellations
from ..delivery.logs import keep_logs
from ..support.base import get_model
from ..support.decorator import operation
from .dropped_ticks import Tick, record_drops, unstarted
from .retention import delete_skipping_referenced

if TYPE_CHECKING:
    from ...models import Message

logger = get_logger("django_mqlite")

DROPPED = "schedule %s: tick #%d was dropped, because it expired before a worker started it"


type Keep = Callable[[list[LateLease]], list[LateLease]]
"""A function that chooses the workers' expired leases that must not be released yet."""


def release_expired_leases(
    using: str, *, limit: int, since: int = 0, keep: Keep | None = None
) -> int:
    """End at most `limit` expired leases; requeue or dead-letter their messages.

    Expired cancellation leases end too, after the same grace as the leases that they replaced.
    """
    with write_transaction(using) as (connection, now):
        store = for_connection(connection)
        leases = store.leases
        due = (c for c in store.cancellations.stored() if c.until <= now)
        expired = {LateLease(c.lease, c.until, c.lock_duration_ms, is_in_use=False): c for c in due}
        of_workers = leases.late_leases(now=now, since=since) if keep else []
        kept = keep([*of_workers, *expired]) if keep else []
        to_end = [expired[late] for late in expired.keys() - kept]
        end_free_cancellations(connection, to_end, now=now)
        ids = [late.lease.id for late in kept if late not in expired]
        released = leases.release_expired_leases(now=now, limit=limit, since=since, kept=ids)
        lost = {late.lease.id for late in of_workers}
        observer = features.new_observer(using)
        observer.runs_lost([message for message in released if message.id in lost])
        _send_released(using, released, now=now, reason="its lease expired")
    return len(released)


def release_worker(using: str, worker: str, *, reason: str, limit: int) -> int:
    """End at most `limit` leases of a dead worker early, and all its cancellation leases."""
    with write_transaction(using) as (connection, now):
        store = for_connection(connection)
        cancellations = [c for c in store.cancellations.stored() if c.worker == worker]
        end_free_cancellations(connection, cancellations, now=now)
        released = store.leases.release_worker(worker, reason=reason, now=now, limit=limit)
        features.new_observer(using).runs_lost(released)
        _send_released(using, released, now=now, reason=f"worker {worker} died: {reason}")
    return len(released)


INTERRUPT_PAUSES = (0, 0.01, 0.04, 0.2)
"""Seconds before each attempt of interrupt(). A renewal, for example, holds a row for a moment."""


def interrupt(
    using: str, leases: Sequence[Lease], *, reason: str, messages: Sequence[Message] = ()
) -> set[int]:
    """End leases because their worker has to stop; return the ids of the released messages.

    The deliveries are not counted, see `store.leases.interrupt`. A lease whose group or row is held
    by a long transaction is left to expire. The logs of `messages` are stored with their release.
    """
    ids: set[int] = set()
    for pause in INTERRUPT_PAUSES:
        if not leases:
            break
        if pause:
            time.sleep(pause)
        released, leases = _interrupt_free(using, leases, messages, reason=reason)
        ids |= released
    return ids


@operation(retries=True)
def _interrupt_free(
    using: str, leases: Sequence[Lease], messages: Sequence[Message], *, reason: str
) -> tuple[set[int], list[Lease]]:
    """Return the ids of the released messages, and the leases whose rows are in use."""
    with write_transaction(using) as (connection, now):
        store = for_connection(connection)
        in_use = store.groups.groups_in_use([lease.id for lease in leases])
        free = [lease for lease in leases if lease.id not in in_use]
        held_rows = store.leases.leases_in_use(free)
        free = [lease for lease in free if lease not in held_rows]
        released = store.leases.interrupt(free, reason=reason, now=now)
        ids = {message.id for message in released}
        keep_logs(connection, (message for message in messages if message.pk in ids))
        _send_released(using, released, now=now, reason=f"interrupted: {reason}")
    return ids, list(held_rows)


def _send_released(using: str, released: Sequence[Released], *, now: int, reason: str) -> None:
    if released:
        send_released_after_commit(
            using, released, sender=get_model("Message"), now=now, reason=reason
        )


def activate_due(using: str, *, limit: int, since: int = 0) -> int:
    """Make at most `limit` due scheduled messages claimable."""
    with write_transaction(using) as (connection, now):
        count = for_connection(connection).sweeps.activate_due(now=now, limit=limit, since=since)
        if count:
            notify_after_commit(connection)
    return count


def expire(using: str, *, limit: int, since: int = 0) -> int:
    """Dead-letter or delete at most `limit` messages whose TTL has expired."""
    store = for_connection(connections[using])
    dead_letters, deletions = store.sweeps.find_ttl_expired(
        now=timing.now_ms(), limit=limit, since=since
    )
    return _end_expired(using, dead_letters, deletions) if dead_letters or deletions else 0


def end_expired(using: str, queue: str, ids: Sequence[int]) -> None:
    """Dead-letter or delete these messages of `queue` now, because their time to live is over."""
    queues = get_model("Queue").objects.using(using).filter(name=queue)
    keeps = queues.values_list("dead_letter_on_expire", flat=True).first()
    _end_expired(using, ids if keeps else (), () if keeps else ids)


def _end_expired(using: str, dead_letters: Sequence[int], deletions: Sequence[int]) -> int:
    """End the messages. A tick that has not started is dropped, whatever its queue keeps."""
    with write_transaction(using) as (connection, now):
        ticks, others = unstarted(using, [*dead_letters, *deletions])
        dropped = {tick.id for tick in ticks}
        kept = [id for id in dead_letters if id not in dropped]
        count = _dead_letter_ttl_expired(using, kept) if kept else 0
        count += _delete_ttl_expired(using, [id for id in deletions if id not in dropped])
        ticks = _drop_ticks(using, ticks) if ticks else []
        # Last, so that no message is locked after the row of the drops.
        if drops := [*ticks, *(other for other in others if other.id in deletions)]:
            record_drops(connection, drops, now=now)
    return count + len(ticks)


def _drop_ticks(using: str, ticks: Sequence[Tick]) -> list[Tick]:
    """Delete the ticks by way of a dead letter, from which Celery's trigger learns the reason."""
    with write_transaction(using) as (connection, now):
        store = for_connection(connection)
        expired = store.sweeps.dead_letter_ttl_expired([tick.id for tick in ticks], now=now)
        ids = [message.id for message in expired]
        delete_skipping_referenced(using, ids, store.retention.purge, len)
    ticks = [tick for tick in ticks if tick.id in ids]
    for tick in ticks:
        after_commit(using, partial(logger.info, DROPPED, printable(tick.schedule), tick.id))
    notify_after_commit(connection)
    return ticks


def _dead_letter_ttl_expired(using: str, ids: Sequence[int]) -> int:
    model = get_model("Message")
    with write_transaction(using) as (connection, now):  # a savepoint, for the time that counts
        expired = for_connection(connection).sweeps.dead_letter_ttl_expired(ids, now=now)
    for message in expired:
        send_dead_letter_after_commit(
            using, message, model, reason="TTLExpired", description="its time to live was over"
        )
    notify_after_commit(connection)
    return len(expired)


def _delete_ttl_expired(using: str, ids: Sequence[int]) -> int:
    """Delete the messages; dead-letter those that a foreign key refers to."""

    def delete(ids: Sequence[int]) -> int:
        notify_after_commit(connections[using])
        with write_transaction(using) as (connection, now):
            return for_connection(connection).sweeps.delete_ttl_expired(ids, now=now)

    return delete_skipping_referenced(using, ids, delete, partial(_dead_letter_ttl_expired, using))


GROUPS_PER_REPAIR = 1_000
"""Maximum ordering groups of one repair_groups(), so that its cost is bounded."""


def repair_groups(using: str, after: OrderingGroup) -> OrderingGroup:
    """Give a head to groups after `after` that have none; return the position to go on from.

    The locks and the triggers keep every group in order. A group lacks a head if rows were written
    without the triggers, as logical replication does, or after end_without_waiting().
    """
    store = for_connection(connections[using])
    groups, last = store.groups.find_groups_without_head(after, limit=GROUPS_PER_REPAIR)
    for group in groups:
        with write_transaction(using) as (connection, _):
            if store.groups.promote_first(group):
                if not store.groups.was_passed(group):
                    logger.warning("group %r of queue %r had no head", group.line, group.queue)
                notify_after_commit(connection)
    return last


def has_leftovers(using: str, *, due_at: int) -> bool:
    """Return whether a message that was due at `due_at` still needs a sweep. Reads only.

    A short batch does not prove that none is left, because large messages end it early.
    """
    due_at = min(due_at, timing.now_ms())  # the clock may have been set back
    return for_connection(connections[using]).sweeps.has_leftovers(due_at=due_at)
