"""What do a claim and its completion cost on PostgreSQL with a limit per key, or fairness?"""

from benchmarks.large_tables import keys
from benchmarks.measure import Row


def run() -> list[Row]:
    return keys.run()
