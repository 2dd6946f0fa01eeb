"""How fast do the Django queues run tasks on PostgreSQL behind a blocked group, and of a million?

Each figure is a single run. django-ox and dj-queue have no ordered groups.
"""

from dataclasses import replace

from benchmarks.measure import Row
from benchmarks.peers.postgresql_contenders import running_servers, select

BLOCKED = 50_000
LARGE = 1_000_000
WITH_GROUPS = ("tasks", "procrastinate")


def run() -> list[Row]:
    contenders = select([*WITH_GROUPS, "django-ox", "dj-queue"])
    rows = []
    with running_servers(redis=False) as servers:

        def rate(key: str, measurement: str, backlog: int) -> int:
            contender = replace(contenders[key], measurement=measurement, backlog=backlog)
            return round(servers.measure(contender)["jobs/s"])

        for key, contender in contenders.items():
            blocked = rate(key, "blocked", BLOCKED) if key in WITH_GROUPS else "–"
            rows.append(
                {
                    "name": contender.name,
                    "version": contender.version(),
                    f"jobs/s behind {BLOCKED:,} blocked": blocked,
                    f"jobs/s of {LARGE:,}": rate(key, "large", LARGE),
                }
            )
    return rows
