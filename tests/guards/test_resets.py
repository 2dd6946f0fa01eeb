"""The reset after a test on PostgreSQL leaves no rows, and truncates only where that helps."""

import pytest
from django import test
from django.db import connection

from django_mqlite import enqueue_many
from django_mqlite.models import Message, Queue
from tests.support.engines import execute

pytestmark = pytest.mark.postgresql_only("SQLite has Django's own reset")

FILE = "SELECT pg_relation_filenode('mqlite_messages')"


@pytest.mark.usefixtures("transactional_db", "new_tables")
@pytest.mark.parametrize("kind", [test.TestCase, test.TransactionTestCase])
@pytest.mark.parametrize(
    ("count", "is_analyzed", "is_truncated"),
    [(1, False, False), (1, True, True), (1_000, False, True)],
)
def test_reset_truncates_only_grown_or_analyzed_tables(kind, count, is_analyzed, is_truncated):
    execute(connection, "TRUNCATE mqlite_meta, mqlite_queues CASCADE")  # also if not empty
    case, before = type("Case", (kind,), {})(), execute(connection, FILE)
    case._fixture_setup()
    Queue.objects.create_queue("jobs")
    enqueue_many("jobs", range(count))
    if is_analyzed:
        execute(connection, "ANALYZE mqlite_dedup")  # empty, so no statistics outlast the test

    case._fixture_teardown()

    assert (Message.objects.count(), Queue.objects.count()) == (0, 0)
    assert (execute(connection, FILE) != before) == is_truncated
