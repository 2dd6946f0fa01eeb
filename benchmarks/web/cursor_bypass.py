"""How much of an enqueue does the bypass of Django's cursor save on SQLite? It has to save 5%."""

import statistics
from unittest.mock import patch

from benchmarks.handlers import nothing
from benchmarks.measure import Row, timed
from django_mqlite.sqlite3.base import DatabaseWrapper

PAIRS, CALLS = 100, 40
"""Many short rounds, because the machine's speed varies by more than the difference."""


def run() -> list[Row]:
    savings = []
    for _ in range(PAIRS):
        with patch.object(DatabaseWrapper, "direct_execute", None):
            usual = microseconds()
        savings.append(100 * (1 - microseconds() / usual))
    low, median, high = statistics.quantiles(savings)
    return [
        {
            "name": "task.enqueue()",
            "% saved": round(median, 1),
            "quartiles": f"{low:.0f}–{high:.0f}",
        }
    ]


def microseconds() -> float:
    return statistics.median(timed(nothing.enqueue)[0] for _ in range(CALLS))
