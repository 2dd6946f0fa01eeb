"""On SQLite, the statement for a plain message stores the same row as the general one."""

import pytest
from django.db import connections
from django.test.utils import CaptureQueriesContext

from django_mqlite.models import Message
from django_mqlite.store import for_connection
from django_mqlite.types import NewMessage

pytestmark = pytest.mark.sqlite_only("test_first_enqueues.py tests the INSERT of PostgreSQL")

NOW = 1_800_000_000_000

PLAIN = NewMessage(
    "jobs",
    b"body",
    content_type="text/plain",
    max_delivery_count=3,
    message_id="id",
    correlation_id="order",
    reply_to="answers",
    subject="subject",
    properties='{"name":"value"}',
)


def stored_row(message):
    """Return the result of the store, the row and the SQL of an enqueue; then delete the row."""
    connection = connections["default"]
    with CaptureQueriesContext(connection) as queries:
        stored = for_connection(connection).enqueue.enqueue(message, now=NOW)
    sql = queries[0]["sql"]
    rows = [row | {"id": 0} for row in Message.objects.values()]
    connection.cursor().execute("DELETE FROM mqlite_messages")
    return (stored and stored._replace(id=0), rows), sql


@pytest.mark.parametrize("priority", [0, 5])
@pytest.mark.parametrize(
    "options",
    [
        {},
        {"ordering_mode": "strict_fifo"},
        {"ordering_mode": "group_fifo"},
        {"default_ttl": 60},
        {"dedup_window": 60},
        {"fair": True},
        {"max_in_flight_per_key": 1},
        {"rate_per_key": "1/s"},
    ],
    ids=str,
)
def test_plain_statement_follows_the_rules_of_the_queue(make_queue, options, priority):
    make_queue("other")
    make_queue("jobs", **options)
    message = PLAIN._replace(priority=priority)

    plain, plain_sql = stored_row(message)
    general, general_sql = stored_row(message._replace(visible_at=NOW))

    assert plain == general
    assert "unique_key" in general_sql
    assert "unique_key" not in plain_sql
