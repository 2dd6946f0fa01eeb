"""The figures that only a queue's own page has: limits, times, rates and the backlog."""

from collections.abc import Iterator
from typing import Any

from django.utils.translation import gettext

from ...models import Queue
from ...monitoring.statistics.backlog import Trend, format_per_minute, trends
from ...types import QueueOverview
from ...utils.formatting import format_estimate, format_key_limits, format_rates
from ..charts import Bar, Chart, attempts_chart, count_chart
from ..formatting import grouped
from ..messages.tabs import TABS
from ..overview.queue_table import queue_row
from ..overview.situation import Situation, Urls


def figures_of(situation: Situation, urls: Urls, *, is_day: bool) -> dict[str, Any]:
    """Return the figures of the only queue, with its attempts of the last hour or day."""
    (overview,) = situation.overviews
    trend = trends(Queue.objects.database, [overview.stats.queue]).get(overview.stats.queue)
    row = queue_row(overview, situation, urls, trend, ())  # the page has a table of pauses
    times = {gettext("Wait time"): overview.wait, gettext("Run time"): overview.run}
    unit = gettext("attempts per half-hour") if is_day else gettext("attempts per minute")
    return {
        "row": row,
        "counts": [(label, row.counts[state]) for state, label in TABS.items()],
        "facts": list(_limits_and_rates(overview, trend)),
        "times": [
            (label, format_estimate(ms.median_ms), format_estimate(ms.p95_ms))
            for label, ms in times.items()
            if ms is not None
        ],
        "is_day": is_day,
        "chart": attempts_chart(overview.half_hours if is_day else overview.minutes, unit),
        "backlog": _backlog_charts(trend) if trend else [],
    }


def _limits_and_rates(overview: QueueOverview, trend: Trend | None) -> Iterator[str]:
    limits = overview.stats.limits
    if overview.is_busy:  # otherwise the slots would mislead, because other queues use them too
        words = {"busy": grouped(overview.busy), "slots": grouped(overview.slots)}
        yield gettext("%(busy)s of %(slots)s slots busy") % words
    if limits.max_in_flight:
        words = {"count": grouped(limits.in_flight), "limit": grouped(limits.max_in_flight)}
        yield gettext("%(count)s of %(limit)s in flight") % words
    yield from format_rates(limits.quota, cost=limits.next_cost)
    yield from format_key_limits(limits.keys, overview.stats.held_by_keys, grouped)
    if trend and any(trend.rates):
        words = {name: format_per_minute(rate) for name, rate in trend.rates._asdict().items()}
        yield gettext("%(arrived)s/min arrive, %(completed)s/min complete") % words


def _backlog_charts(trend: Trend) -> list[Chart]:
    minutes, text = trend.minutes, gettext("%(arrived)s arrived, %(completed)s completed")
    if not any(minute.size or minute.arrived for minute in minutes):
        return []
    sizes = [Bar(m.began_ms, m.size, 0, grouped(m.size)) for m in minutes]
    flows = [Bar(m.began_ms, m.completed, 0, text % m._asdict(), m.arrived) for m in minutes]
    legend = {"done": gettext("completed"), "line": gettext("arrived")}
    return [
        count_chart(sizes, gettext("Backlog"), gettext("ready and running")),
        count_chart(flows, gettext("Arrivals"), gettext("per minute"), **legend),
    ]
