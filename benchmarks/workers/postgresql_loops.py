"""How long does a loop of `context.iterate()` take on PostgreSQL? See `loops`."""

from benchmarks.measure import Row
from benchmarks.workers import loops


def run() -> list[Row]:
    return loops.run()
