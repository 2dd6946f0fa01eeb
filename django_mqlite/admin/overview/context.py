"""The context of the overview's template, and the filter of its queues."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from django.utils.timezone import localtime
from django.utils.translation import gettext

from ...models import Queue
from ...monitoring.inspection.runs import has_runs
from ...monitoring.statistics.backlog import trends
from ...timing import EPOCH, moment
from ..charts import chart, combined, totals
from .backlog import backlog_charts
from .queue_table import QueueRow, queue_row
from .situation import Situation, StatusItem, Urls
from .status_line import status_line


@dataclass(frozen=True, slots=True, kw_only=True)
class OverviewFilter:
    """The queues and figures that the user has chosen to see."""

    name: str = ""
    problems_only: bool = False

    @classmethod
    def from_query(cls, query: Mapping[str, str]) -> "OverviewFilter":
        return cls(name=query.get("q", "").strip(), problems_only=bool(query.get("problems")))

    def matches(self, row: QueueRow) -> bool:
        is_named = self.name.casefold() in row.name.casefold()
        return is_named and (row.has_problem or not self.problems_only)


def overview_context(
    situation: Situation, urls: Urls, request_filter: OverviewFilter, of_tasks: Sequence[StatusItem]
) -> dict[str, Any]:
    """Return the context of the overview's tables; `of_tasks` go into the status line."""
    known = trends(Queue.objects.database, [row.stats.queue for row in situation.overviews])
    rows = [queue_row(o, situation, urls, known.get(o.stats.queue)) for o in situation.overviews]
    shown = {row.name: row for row in rows if request_filter.matches(row)}
    minutes = combined(row.minutes for row in situation.overviews if row.stats.queue in shown)
    has_deliveries = any(minute.completed or minute.failed for minute in minutes)
    unit = gettext("Attempts per minute")
    return {
        "chart": has_deliveries and chart(minutes, unit=unit, tick_minutes=10),
        "totals": has_deliveries and totals(minutes),
        "runs_url": has_runs() and urls.of_messages(runs="waiting"),
        "facts": status_line(situation, urls, of_tasks),
        "rows": list(shown.values()),
        "queues": len(rows),
        "backlog": backlog_charts([known[name] for name in shown if name in known]),
        "has_workers": bool(situation.workers),
        "as_of": localtime(moment(situation.now) or EPOCH),
    }
