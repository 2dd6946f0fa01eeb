"""Judge whether rates set the pace of a backlog, given the starts that they count.

A backlog starts in bursts: "200/d" starts 200 calls as fast as the workers can, and then none for a
day. During a burst, old work waits for busy slots, although more workers would gain nothing.
"""

import math
from collections.abc import Sequence

from ..limits import Quota, Window
from ..limits.quota import Slice

MAX_GAP_MS = 600_000
"""A longer time without a start ends a burst, and so does half of a shorter period."""


def opens_at(quota: Quota, cost: int) -> int:
    """Return the time from which a call no longer waits. One above the limit fails at once.

    After the clock was set back, only a claim starts the period, so that needs a worker now.
    """
    return 0 if quota.is_restarted else quota.opens_at(cost if cost <= quota.max_cost else 0)


def reached_windows(quota: Quota, cost: int, *, at: int = 0) -> dict[Window, int]:
    """Return the rates that hold back a call now, or still `at` that time, and until when."""
    cost = cost if cost <= quota.max_cost else 0
    times = {window: quota.room_at(window.rate, window.of_cost, cost) for window in quota.windows}
    return {window: until for window, until in times.items() if until > max(at, quota.at)}


def bursts_at_rate(quota: Quota, windows: Sequence[Window] | None = None) -> bool:
    """Return whether the last period, or the current burst, has used half of a rate or more."""
    for window in quota.windows if windows is None else windows:
        rate = window.rate
        if not quota.is_restarted and (burst := _last_burst(quota, rate.period_ms)):
            used = sum(part.cost if window.of_cost else part.calls for part in burst)
            allowed = rate.count * (quota.at - burst[0].first) / rate.period_ms
            if 2 * window.used >= rate.count or 2 * used >= allowed:
                return True
    return False


def _last_burst(quota: Quota, period_ms: int) -> list[Slice]:
    burst: list[Slice] = []
    for part in quota.slices:
        if part.last + period_ms > quota.at:
            is_new = burst and part.first - burst[-1].last > min(period_ms / 2, MAX_GAP_MS)
            burst = [part] if is_new else [*burst, part]
    return burst


def calls_per_period(quota: Quota, window: Window, *, cost: int = 0) -> int:
    """Return the calls that a rate allows, if they cost as much as the last ones, or `cost`."""
    if not window.of_cost:
        return window.rate.count
    calls, total = sum(p.calls for p in quota.slices), sum(p.cost for p in quota.slices)
    return max(1, int(window.rate.count / max(total / max(1, calls), cost, 1e-6)))


def time_for(quota: Quota, calls: int) -> int:
    """Return the milliseconds until the rates can have allowed this many further calls."""
    times = [0]
    for window in quota.windows:
        per_period = calls_per_period(quota, window)
        periods = math.ceil(calls / per_period) - 1
        rest = (calls - periods * per_period) * window.rate.count // per_period
        # The last period's calls need as much room as one call with their number as its cost.
        slices = [p if window.of_cost else p._replace(cost=p.calls) for p in quota.slices]
        room_at = quota._replace(slices=slices).room_at(window.rate, of_cost=True, cost=rest)
        times.append(periods * window.rate.period_ms + max(0, room_at - quota.at))
    return max(times)
