"""How fast does a worker of 8 threads drain a queue whose limits are never reached?

With a limit per key, the messages have 50 keys.
Ratios are those to the queue with a `rate`, within a round.
"""

import statistics
from typing import Any

from benchmarks.measure import ROUNDS, Row
from benchmarks.workers.worker import BACKLOG, drain_queue
from django_mqlite import Draft, enqueue_many
from django_mqlite.models import Queue

AMPLE = "1000000/min"
OPTIONS: dict[str, dict[str, Any]] = {
    "no limit": {},
    "rate": {"rate": AMPLE},
    "rate_per_key": {"rate_per_key": AMPLE},
    "max_in_flight_per_key": {"max_in_flight_per_key": 3},
    "two rates": {"rate": ["100000/s", AMPLE]},
    "cost_rate": {"cost_rate": AMPLE},
}


def run() -> list[Row]:
    rounds = [{name: drain_limited(OPTIONS[name]) for name in OPTIONS} for _ in range(ROUNDS)]
    rows: list[Row] = []
    for name in OPTIONS:
        ratios = [rates[name] / rates["rate"] for rates in rounds]
        rows.append(
            {
                "name": name,
                "messages/s": round(statistics.median(rates[name] for rates in rounds)),
                "ratio": f"{statistics.median(ratios):.2f} ({min(ratios):.2f}–{max(ratios):.2f})",
            }
        )
    return rows


def drain_limited(options: dict[str, Any]) -> float:
    """Return the messages per second, and leave the queue without limits."""
    Queue.objects.create_queue("noop", **options)
    has_keys = any(name.endswith("_per_key") for name in options)
    keys = (str(number % 50) if has_keys else None for number in range(BACKLOG))
    enqueue_many("noop", [Draft(b"x" * 256, limit_key=key) for key in keys])
    seconds, _ = drain_queue("noop", 1, 8, "FULL")
    Queue.objects.create_queue("noop")
    return BACKLOG / seconds
