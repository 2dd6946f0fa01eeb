"""What does enqueueing a task add to a view on PostgreSQL, with a new project's settings?"""

from benchmarks.measure import Row
from benchmarks.web import view


def run() -> list[Row]:
    return view.run()
