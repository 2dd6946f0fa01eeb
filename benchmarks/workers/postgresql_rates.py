"""How fast does a worker drain a queue on PostgreSQL whose limits are never reached?"""

from benchmarks.measure import Row
from benchmarks.workers import rates


def run() -> list[Row]:
    return rates.run()
