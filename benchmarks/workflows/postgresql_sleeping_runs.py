"""Do 100,000 sleeping runs slow down an idle worker, or the start of a task, on PostgreSQL?"""

from benchmarks.measure import Row
from benchmarks.workflows import sleeping_runs


def run() -> list[Row]:
    return sleeping_runs.run()
