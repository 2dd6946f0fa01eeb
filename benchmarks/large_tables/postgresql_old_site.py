"""What do pages, commands and hooks cost on PostgreSQL with three million kept results?"""

from benchmarks.large_tables import old_site
from benchmarks.measure import Row


def run() -> list[Row]:
    return old_site.run()
