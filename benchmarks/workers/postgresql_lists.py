"""How do the size, the options and the backlog affect a bulk task on PostgreSQL? See `lists`."""

from benchmarks.measure import Row
from benchmarks.workers import lists


def run() -> list[Row]:
    return lists.run()
