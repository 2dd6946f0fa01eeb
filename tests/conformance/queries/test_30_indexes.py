"""30.2 Names of states and unset times cost no index."""

import pytest
from django.db import connection

from django_mqlite.models import Message
from tests.support.engines import execute
from tests.support.reads import work_of

pytestmark = [pytest.mark.django_db, pytest.mark.rule("30.2")]

ROWS = 3_000


def insert(state, count, finished_at="0"):
    execute(
        connection,
        f"""WITH RECURSIVE numbers (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM numbers
                                            WHERE n < {count})
            INSERT INTO mqlite_messages (queue, state, enqueued_at, finished_at, body)
            SELECT 'jobs', '{state}', 1, {finished_at}, %s FROM numbers""",
        [b""],
    )


def costly(queries):
    """Return the work of the queries that read more than a few rows."""
    if connection.vendor == "postgresql":
        execute(connection, "ANALYZE mqlite_messages")
    works = {name: work_of(query) for name, query in queries.items()}
    return {name: work for name, work in works.items() if work > ROWS / 30}


def test_each_name_reads_only_the_index_of_its_state(queue):
    insert("completed", ROWS, "n")
    for state in ("active", "deferred", "scheduled"):
        insert(state, 3)
    states = ("ready", "running", "retrying", "not_due", "waiting", "blocked", "failed")

    queries = {state: Message.objects.filter(state=state).count for state in states}
    queries |= {f"[{state}]": Message.objects.filter(state__in=[state]).count for state in states}

    assert costly(queries) == {}
