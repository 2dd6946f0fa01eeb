"""Workers that serve several queues never deadlock.

The server counts the deadlocks, because an operation that repeats its transaction would hide them.
"""

import pytest

from tests.support.subsets import short_and_long
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.postgresql_only("SQLite has one writer"), pytest.mark.rule("25.1")]

WORKERS = 4
QUEUES = ("jobs", "more-jobs", "groups")

OPTIONS = {
    "no limits": {},
    "max_in_flight": {"max_in_flight": 3},
    "rate": {"rate": "1000/s"},
}

OTHER_CONNECTIONS = """
    SELECT count(*) FROM pg_stat_activity
     WHERE datname = current_database() AND pid <> pg_backend_pid()
"""
DEADLOCKS = "SELECT deadlocks FROM pg_stat_database WHERE datname = current_database()"


def send_requests(database, requests) -> list[int]:
    """Enqueue into every queue at once while the workers are idle, so that all of them wake."""
    ids = []
    for request in range(requests):
        with database.transaction():
            group = str(request % 3) if request % 2 else None
            ids += [database.enqueue(queue, group_id=group).pk for queue in QUEUES]
        database.wait_empty()
    return ids


@pytest.mark.parametrize("requests", short_and_long(8, 20))
def test_four_workers_on_three_queues_never_deadlock(database, requests):
    workers = [database.start() for _ in range(WORKERS)]
    for worker in workers:
        worker.wait_ready()
    accepted = []

    for options in OPTIONS.values():
        for queue in QUEUES:
            database.queue(queue, **options)
        accepted += send_requests(database, requests)
    for worker in workers:
        worker.stop()

    # A connection reports its counts at the latest when it ends.
    wait_until(lambda: database.scalar(OTHER_CONNECTIONS) == 0, "the connections to end")
    assert database.scalar(DEADLOCKS) == 0
    assert sorted(database.handled()) == accepted
