"""The queues and the chart of the overview, with the filter that selects them."""

from collections.abc import Mapping
from typing import Any

from django.utils.timezone import localtime
from django.utils.translation import gettext

from ...models import Queue
from ...monitoring.statistics.backlog import trends
from ...queue.workers import split_by_life
from ...timing import EPOCH, moment
from ..charts import attempts_chart, combined
from .queue_table import queue_row
from .situation import Situation, Urls

MAX_UNFILTERED = 10
"""The filter is offered for more queues than this."""


def overview_context(situation: Situation, urls: Urls, query: Mapping[str, str]) -> dict[str, Any]:
    """Return the queues that match the query, the troubled ones first, and their attempts."""
    word, problems_only = query.get("q", "").strip(), bool(query.get("problems"))
    live, _silent = split_by_life(situation.workers)
    known = trends(Queue.objects.database, list(situation.counts), live)
    rows = [queue_row(o, situation, urls, known.get(o.stats.queue)) for o in situation.overviews]
    shown = {
        row.name: row
        for row in sorted(rows, key=lambda row: -row.trouble)
        if word.casefold() in row.name.casefold() and (row.trouble or not problems_only)
    }
    minutes = combined(row.minutes for row in situation.overviews if row.stats.queue in shown)
    has_attempts = any(minute.completed or minute.failed for minute in minutes)
    as_of = f"{localtime(moment(situation.now) or EPOCH):%H:%M:%S}"
    return {
        "rows": list(shown.values()),
        "has_queues": bool(rows),
        "has_filter": len(rows) > MAX_UNFILTERED or word or problems_only,
        "word": word,
        "problems_only": problems_only,
        "chart": has_attempts and attempts_chart(minutes, gettext("attempts per minute")),
        "as_of": gettext("As of %(time)s") % {"time": as_of},
    }
