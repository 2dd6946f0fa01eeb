"""Do keys with their own limits, or the calls of a paused key, slow a claim on PostgreSQL?"""

from benchmarks.large_tables import limits
from benchmarks.measure import Row


def run() -> list[Row]:
    return limits.run()
