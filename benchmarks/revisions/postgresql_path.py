"""Which functions of the package does a plain task enter on PostgreSQL?"""

from benchmarks.measure import Row
from benchmarks.revisions import path


def run() -> list[Row]:
    return path.run()
