"""The backlog of a queue: whether it grows or drains, and what it consists of. Reads only.

Nobody samples it. A message arrives when it becomes due. If it still waits, its row has that time;
otherwise its worker has counted the arrival with the delivery. Going back from the present size,
these give the size at each earlier minute, also for the time when no worker ran. A message that
has left in another way, such as a discard, is missing from the whole history.
"""

import math
from collections import Counter
from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass, replace
from typing import NamedTuple

from django.db import connections
from django.utils.translation import gettext

from ... import timing
from ...queue.workers import live_workers
from ...store import for_connection
from ...store.base.rows import MessageStatus
from ...types import Counters, WorkerRecord
from ...utils.formatting import MINUTE, format_duration, printable
from ...utils.validation import MAX_INTEGER
from ..lists import fewest_starts, is_filling
from ..pace import time_for
from ..store.calls import Backlog, calls_store
from ..store.held_work import held_work_store
from .delivery_stats import (
    ARRIVED,
    COMPLETED,
    FAILED,
    FLOW,
    SERIES,
    counted_deliveries,
    counts_by_period,
    delivery_totals,
)

MAX_COUNTED = 100_000
"""The largest backlog that trend_of() reads."""

UNWRITTEN_MS = 16_000
"""The time for which a worker may keep its counts in memory."""

SPANS = (8, 4, 2, 1, 20)
"""The numbers of FLOW's periods over which rates are measured, in order of preference. The short
spans follow a change quickly, and the last one is for queues with few messages."""

PERIODS_PER_MINUTE = MINUTE // FLOW.period_ms

Counts = Counter[tuple[int, int]]


class BacklogMinute(NamedTuple):
    """The arrivals and completions of a minute, and the size of the backlog at its end."""

    began_ms: int
    arrived: int
    completed: int
    size: int


class Rates(NamedTuple):
    """The messages per minute that became due, and the deliveries that completed and failed."""

    arrived: float
    completed: float
    failed: float

    @property
    def growth(self) -> float:
        return self.arrived - self.completed - self.failed


@dataclass(frozen=True, slots=True, kw_only=True)
class Trend:
    """The backlog of a queue, which is its ready and running messages, and how it changes.

    `minutes` are those of the last hour, the current one last. `growth` per minute is set if the
    backlog clearly grows, and `drain_ms` if it clearly shrinks.
    """

    size: int
    minutes: tuple[BacklogMinute, ...]
    rates: Rates
    growth: float | None = None
    drain_ms: int | None = None

    @property
    def forecast(self) -> str:
        """A text such as "growing by 40/min" or "drains in about 12 min", or ""."""
        if self.growth:
            return gettext("growing by %(rate)s/min") % {"rate": format_per_minute(self.growth)}
        if self.drain_ms:
            time = format_duration(math.ceil(self.drain_ms / MINUTE) * MINUTE)
            return gettext("drains in about %(time)s") % {"time": time}
        return ""


def format_per_minute(rate: float) -> str:
    """Return a rate, with a decimal only if it is low."""
    return f"{rate:.0f}" if rate >= 10 else f"{round(rate, 1):g}"


def trend_of(using: str, queue: str) -> Trend | None:
    """Return the queue's trend at a bounded cost; None if it is not known or too large to read."""
    return trends(using, [queue], limit=MAX_COUNTED).get(queue)


def trends(
    using: str,
    queues: Collection[str],
    workers: Sequence[WorkerRecord] | None = None,
    *,
    limit: int = MAX_INTEGER,
) -> dict[str, Trend]:
    """Return the trends of those queues whose messages go to workers; others are not counted.

    `workers` are the live ones, if the caller has read them.
    """
    if not queues:
        return {}
    now, counters = timing.now_ms(), counted_deliveries(using)
    workers = live_workers(using) if workers is None else workers
    served = {queue for worker in workers for queue in worker.queues}
    counted = {queue for queue in queues if _is_counted(counters, queue, is_served=queue in served)}
    if not counted:
        return {}
    backlogs = calls_store(connections[using]).backlogs(
        counted, now=now, since=SERIES["minutes"].since(now), period_ms=FLOW.period_ms, limit=limit
    )
    measured = [(b, _trend(b, counters, is_served=b.queue in served, now=now)) for b in backlogs]
    return {b.queue: _within_limits(using, b, trend, now=now) for b, trend in measured}


def _within_limits(using: str, backlog: Backlog, trend: Trend, *, now: int) -> Trend:
    """Correct the forecast: a burst ends with its quota, and paused calls do not leave."""
    connection, queue = connections[using], backlog.queue
    if trend.growth and is_filling(connection, queue, now=now):
        return replace(trend, growth=None)
    limits = trend.drain_ms and for_connection(connection).limits.options_of(queue, now=now)
    if not (limits and trend.drain_ms):
        return trend
    if limits.keys and (limits.keys.has_rates or limits.keys.has_rules):
        work = held_work_store(connection).active_work(queue, limits, active=backlog.ready)
        if work.held:
            return replace(trend, drain_ms=None)
    starts = fewest_starts(queue, backlog.ready)
    return replace(trend, drain_ms=max(trend.drain_ms, time_for(limits.quota, starts)))


def _is_counted(counters: Counters, queue: str, *, is_served: bool) -> bool:
    totals = delivery_totals(counters, queue)
    return not totals.completed_by_clients and (is_served or any(totals.outcomes))


def _trend(backlog: Backlog, counters: Counters, *, is_served: bool, now: int) -> Trend:
    by_minute = counts_by_period(counters, "minutes", backlog.queue)
    flow = counts_by_period(counters, "flow", backlog.queue)
    for period, count in backlog.arrivals.items():
        by_minute[min(period // PERIODS_PER_MINUTE, now // MINUTE), ARRIVED] += count
        flow[period, ARRIVED] += count
    size = backlog.ready + backlog.running
    minutes = tuple(_minutes_backwards(by_minute, size, now=now))[::-1]
    end = (now - UNWRITTEN_MS) // FLOW.period_ms
    rates = _clear_rates(backlog, flow, end=end)
    if rates and rates.growth > 0 and not 0 < backlog.next_expires_at < now + MINUTE:
        return Trend(size=size, minutes=minutes, rates=rates, growth=rates.growth)
    # Messages that fail leave the backlog too, but most of them return.
    is_working = rates and is_served and not backlog.paused and rates.completed > rates.failed
    if rates and rates.growth < 0 and is_working:
        drain_ms = round(size / -rates.growth * MINUTE)
        return Trend(size=size, minutes=minutes, rates=rates, drain_ms=drain_ms)
    return Trend(size=size, minutes=minutes, rates=_rates(flow, range(end - SPANS[0], end)))


def _minutes_backwards(counts: Counts, size: int, *, now: int) -> Iterator[BacklogMinute]:
    for start in reversed(SERIES["minutes"].starts(now)):
        minute = start // MINUTE
        arrived, completed = counts[minute, ARRIVED], counts[minute, COMPLETED]
        yield BacklogMinute(start, arrived, completed, max(0, size))
        size += completed + counts[minute, FAILED] - arrived


def _rates(flow: Counts, span: range) -> Rates:
    sums = (sum(flow[period, label] for period in span) for label in (ARRIVED, COMPLETED, FAILED))
    return Rates(*(count * PERIODS_PER_MINUTE / len(span) for count in sums))


def _clear_rates(backlog: Backlog, flow: Counts, *, end: int) -> Rates | None:
    """Return the rates of a span in which the backlog moved the same way as in the span before.

    One span would show a single burst as growth for as long as it contains the burst.
    """
    if _ready_before(backlog, end) <= 0:  # the workers keep up
        return None
    for length in SPANS:
        earlier, later = range(end - 2 * length, end - length), range(end - length, end)
        if _direction(backlog, flow, earlier) == _direction(backlog, flow, later) != 0:
            return _rates(flow, later)
    return None


def _ready_before(backlog: Backlog, period: int) -> int:
    """Return how many ready messages, at least, arrived before the period."""
    return backlog.ready - sum(n for arrived, n in backlog.arrivals.items() if arrived >= period)


def _direction(backlog: Backlog, flow: Counts, span: range) -> int:
    """Return 1 if the backlog grew in the span, -1 if it shrank, and 0 if chance explains that."""
    arrived = sum(flow[period, ARRIVED] for period in span)
    ended = sum(flow[period, COMPLETED] + flow[period, FAILED] for period in span)
    chance = 2 * math.sqrt(min(arrived, ended))
    if arrived > ended + chance:
        return 1
    # If workers have reached the span's messages, they have yet to write the arrivals of the last.
    is_reached = _ready_before(backlog, span.start) <= 0
    unwritten = ended * UNWRITTEN_MS / FLOW.period_ms / len(span) if is_reached else 0
    return -1 if arrived + unwritten + chance < ended else 0


MIN_SAMPLE = 10
MIN_SHARE = 0.6
"""A share of the sample that clearly is most of the messages."""


class Majority(NamedTuple):
    """The task and the limit key that most of some messages have; None if none does."""

    task: str | None = None
    key: str | None = None

    def text(self) -> str:
        """Return a clause about the messages, or "". It omits the key, which may be an argument."""
        words = {"task": printable(self.task or "")}
        if self.task and self.key:
            return gettext("most are calls of %(task)s, and most have the same key") % words
        if self.key:
            return gettext("most have the same key")
        return gettext("most are calls of %(task)s") % words if self.task else ""


def majority_of(using: str, queue: str, *, before: MessageStatus | None = None) -> Majority:
    """Return the task and key that dominate the next 10,000 messages, or those ahead of one."""
    sample = calls_store(connections[using]).sample(queue, before=before)
    if len(sample) < MIN_SAMPLE:
        return Majority()
    commonest = (Counter(column).most_common(1)[0] for column in zip(*sample, strict=True))
    return Majority(*(name if n >= MIN_SHARE * len(sample) else None for name, n in commonest))
