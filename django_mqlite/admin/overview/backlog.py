"""The charts of a backlog: its size over time, and arrivals beside completions."""

from collections.abc import Collection
from typing import Any

from django.utils.translation import gettext

from ...models import Queue
from ...monitoring.statistics.backlog import BacklogMinute, Trend, format_per_minute, trends
from ..charts import Bar, count_chart, grouped


def rates_text(trend: Trend | None) -> str:
    """Return the arrivals and completions per minute; "" if there are none or they are unknown."""
    if not (trend and trend.rates and any(trend.rates)):
        return ""
    return gettext("%(arrived)s/min arrive, %(completed)s/min complete") % {
        "arrived": format_per_minute(trend.rates.arrived),
        "completed": format_per_minute(trend.rates.completed),
    }


def backlog_context(queue: str) -> dict[str, Any]:
    """Return the context of backlog.html for the page of a queue."""
    trend = trends(Queue.objects.database, [queue]).get(queue)
    if not (trend and (charts := backlog_charts([trend]))):
        return {}
    summary = " · ".join(filter(None, [trend.forecast, rates_text(trend)]))
    return {"backlog": charts | {"summary": summary}}


def backlog_charts(queues: Collection[Trend]) -> dict[str, str]:
    """Return the charts of the minutes that are known for all queues; none if they are empty."""
    used = [t.minutes[::-1] for t in queues if any(m.size or m.arrived for m in t.minutes)]
    minutes = [_sum(parts) for parts in zip(*used, strict=False)][::-1]
    if len(minutes) < 2:
        return {}
    sizes = [Bar(m.began_ms, m.size, 0, grouped(m.size)) for m in minutes]
    flows = [Bar(m.began_ms, m.completed, 0, _flow_text(m)) for m in minutes]
    return {
        "sizes": count_chart(sizes, unit=gettext("Ready and running messages")),
        "flows": count_chart(
            flows, unit=gettext("Messages per minute"), line=[m.arrived for m in minutes]
        ),
    }


def _sum(parts: tuple[BacklogMinute, ...]) -> BacklogMinute:
    _starts, *counts = zip(*parts, strict=True)
    return BacklogMinute(parts[0].began_ms, *map(sum, counts))


def _flow_text(minute: BacklogMinute) -> str:
    words = {"arrived": grouped(minute.arrived), "completed": grouped(minute.completed)}
    return gettext("%(arrived)s arrived, %(completed)s completed") % words
