"""How do real and no-op tasks on PostgreSQL compare with Celery, PgQueuer and the Django queues?

`new_project.py` describes the parts. The servers use loopback TCP.
"""

from benchmarks.measure import Row
from benchmarks.peers import new_project
from benchmarks.peers.servers import running_servers

# django-mqlite runs next to the contenders that matter most, at nearly the same time.
BACKLOGS = {
    "real": {
        "loop": 1_500,
        "tasks": 800,
        "pinned": 800,
        "celery": 400,
        "one-thread": 600,
        "one-thread-prefetch": 1_200,
        "django-tasks-db": 250,
        "procrastinate": 400,
        "django-ox": 400,
        "dj-queue": 300,
    },
    "persistent": {
        "celery": 1_200,
        "tasks": 1_200,
        "django-ox": 1_000,
        "procrastinate": 800,
        "django-tasks-db": 600,
        "dj-queue": 400,
    },
    "noop": {"pgqueuer": 10_000, "tasks": 5_000, "prefetch": 10_000, "django-tasks-db": 300},
    "bulk": {
        "list-loop": 30_000,
        "vtasks-redis": 20_000,
        "vtasks": 15_000,
        "lists": 15_000,
        "batches": 4_000,
        "batches-no-results": 4_000,
        "celery": 1_200,
        "tasks": 1_000,
    },
}
"""The tasks of each contender, enough for a few seconds."""

ON_REDIS = {"celery", "batches", "batches-no-results", "vtasks-redis"}


def run() -> list[Row]:
    keys = new_project.prepare_contenders(BACKLOGS)
    with running_servers(redis=not ON_REDIS.isdisjoint(keys)) as servers:
        return new_project.rows(BACKLOGS, keys, servers.measure)
