"""Refund the rate tokens of messages that were claimed but have not started."""

from collections import defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import replace
from itertools import pairwise

from django.db.backends.base.base import BaseDatabaseWrapper

from ...limits import Bucket, Rate
from ...store import for_connection
from ...store.base.rows import HeldRow
from ...store.turns.common import Turns


def refund_tokens(connection: BaseDatabaseWrapper, rows: Sequence[HeldRow], *, now: int) -> None:
    """Refund the queues and keys of the messages that this transaction has given back."""
    store = for_connection(connection)
    for queue in sorted({row.queue for row in rows}):  # in one order, to prevent deadlocks
        if (rates := store.limits.lock_rates(queue)) is None:
            continue
        # An earlier claim may have been made without a rate, and then it has taken no token.
        charged = [row for row in rows if row.queue == queue and row.locked_at >= rates.since]
        if rates.bucket is not None:
            times = [row.locked_at for row in charged]
            store.limits.write_bucket(queue, refunded(rates.bucket, times))
        if rates.per_key is not None:
            _refund_keys(store.turns, queue, charged, rates.per_key, now=now)


def _refund_keys(
    turns: Turns, queue: str, rows: Iterable[HeldRow], rate: Rate, *, now: int
) -> None:
    times = defaultdict(list)
    for row in rows:
        if row.limit_key is not None:
            times[row.limit_key].append(row.locked_at)
    buckets = turns.stored_buckets(queue, times, rate, now)
    turns.write_buckets(queue, {key: refunded(buckets[key], times[key]) for key in buckets})
    for key in buckets:
        turns.end_reservation(queue, key, now=now)


def refunded(bucket: Bucket, taken_at: Iterable[int]) -> Bucket:
    """Return the stored bucket with the tokens that were taken at these times.

    Had a token stayed in the bucket, the refill might have overflowed instead of serving a later
    claim. The refill up to the bucket's last claim is therefore deducted. Otherwise "1/min" would
    start two messages at once if the first is given back after a minute.
    """
    rate, refund = bucket.rate, 0
    times = sorted(at for at in taken_at if at <= bucket.updated_at)  # unless the clock went back
    for start, end in pairwise([*times, bucket.updated_at]):
        refund = max(0, refund + rate.period_ms - (end - start) * rate.refill)
    return replace(bucket, level=bucket.level + refund).at(bucket.updated_at)
