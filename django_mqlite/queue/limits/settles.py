"""Change limits with a settle: refund a claim that has not started, or pause for a task."""

from collections import defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import replace
from random import random

from django.db.backends.base.base import BaseDatabaseWrapper

from ...limits.pauses import Pause
from ...limits.quota import Quota
from ...limits.state import QueueLimits
from ...store import for_connection
from ...store.base.rows import HeldRow
from ...transactions import after_commit
from ...types import LIST_MARK, Abandonment, QueueConfig, start_of
from ...utils.backoff import backoff_ms
from ...utils.foreign_code import get_logger
from .pauses import add_pause

logger = get_logger("django_mqlite.worker")


def with_delay(
    connection: BaseDatabaseWrapper, row: HeldRow, retry: Abandonment, chance: float | None = None
) -> Abandonment:
    """Return the retry with the queue's backoff in place of None, which the pause needs too."""
    if retry.delay_ms is not None:
        return retry
    config = for_connection(connection).queues.queue_config(row.queue) or QueueConfig()
    base_ms, max_ms = config.backoff_base_ms, config.backoff_max_ms
    delay_ms = backoff_ms(
        row.delivery_count, base_ms=base_ms, max_ms=max_ms, chance=chance or random()
    )
    return replace(retry, delay_ms=delay_ms)


def change_limits(
    connection: BaseDatabaseWrapper, settled: Sequence[tuple[HeldRow, Abandonment]], *, now: int
) -> None:
    """Apply the pause of each outcome that has one. The other messages have not started.

    A list gets no refund, because its members may be settled in several transactions.
    """
    unstarted = [row for row, o in settled if o.pause is None and LIST_MARK not in row.lock_token]
    once_per_list = {(start_of(row.lock_token), o): (row, o) for row, o in settled if o.pause}
    requests = list(once_per_list.values())
    store, pausing = for_connection(connection), {row.queue for row, _ in requests}
    for queue in sorted({row.queue for row in unstarted} | pausing):  # to prevent deadlocks
        if (locked := store.limits.lock(queue, now=now, always=queue in pausing)) is None:
            continue
        changed_at, limits = locked
        # An earlier claim may have been made without a rate, and then it was not counted.
        counted = [row for row in unstarted if row.queue == queue and row.locked_at >= changed_at]
        if counted:
            _refund(connection, queue, counted, limits)
        for row, retry in requests:
            if row.queue == queue:
                _pause(connection, row, retry, now=now)


def _refund(
    connection: BaseDatabaseWrapper, queue: str, rows: Sequence[HeldRow], limits: QueueLimits
) -> None:
    store, now = for_connection(connection), limits.at
    if limits.quota.is_set:
        store.limits.write_quota(queue, _without(limits.quota, rows))
    if limits.keys is None:
        return
    by_key = defaultdict(list)
    for row in rows:
        if row.limit_key is not None:
            by_key[row.limit_key].append(row)
    keys = store.key_rules.key_states(queue, by_key, limits.keys, now=now).values()
    quotas = {key.key: _without(key.quota, by_key[key.key]) for key in keys if key.quota.is_set}
    store.key_rules.write_quotas(queue, quotas)
    for key in quotas:
        store.turns.end_reservation(queue, key, now=now)


def _without(quota: Quota, rows: Iterable[HeldRow]) -> Quota:
    for row in rows:
        quota = quota.without_start(row.locked_at, row.cost)
    return quota


def _pause(connection: BaseDatabaseWrapper, row: HeldRow, retry: Abandonment, *, now: int) -> None:
    """Pause the queue or the key until the retry is due. The key may be personal: do not log it."""
    key = row.limit_key if retry.pause == "key" else None
    if retry.pause == "key" and key is None:
        text = '#%d of queue %s has no limit_key, so Retry(pause="key") delays only this call'
        after_commit(connection.alias, lambda: logger.warning(text, row.id, row.queue))
    elif delay_ms := retry.delay_ms:
        pause = Pause(now, now + delay_ms, requested_by=row.id, key=key)
        if add_pause(connection, row.queue, pause):
            text = "#%d has paused %squeue %s for %g s"
            values = row.id, "its limit key in " if key else "", row.queue, delay_ms / 1_000
            after_commit(connection.alias, lambda: logger.info(text, *values))
