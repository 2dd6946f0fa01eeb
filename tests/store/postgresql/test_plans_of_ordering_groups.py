"""The triggers of a long ordering group read few rows, although the statistics suggest a scan."""

import pytest
from django.db import connection

from django_mqlite import enqueue, enqueue_many
from django_mqlite.models import Message
from django_mqlite.queue.delivery.claim import settle_and_claim
from django_mqlite.queue.delivery.settle import Settlement
from django_mqlite.store import for_connection
from django_mqlite.types import Completion
from tests.support.engines import execute
from tests.support.reads import reads

pytestmark = [
    pytest.mark.postgresql_only("counts rows with the statistics of PostgreSQL"),
    pytest.mark.django_db(transaction=True),
    pytest.mark.usefixtures("new_tables"),
    pytest.mark.rule("2.5"),
]

RETAINED_RESULTS = """
    INSERT INTO mqlite_messages (queue, state, line, visible_at, enqueued_at, finished_at,
                                 kept_until, body)
    SELECT 'strict', 'completed', '', 1, 1, 1, 4000000000000, '' FROM generate_series(1, 1000)
"""


def complete_in_one_round_trip(message):
    settle_and_claim("default", [Settlement(message, Completion())], [], limit=0, worker="w")


def test_long_group_advances_without_reading_retained_results(strict_queue):
    execute(connection, RETAINED_RESULTS)
    enqueue_many("strict", range(1_000))
    execute(connection, "ANALYZE mqlite_messages")

    with reads() as statements:
        for complete in [Message.complete, complete_in_one_round_trip] * 4:
            enqueue("strict", None)
            Message.objects.claim("strict")[0].abandon(delay=0)
            complete(*Message.objects.claim("strict"))

    assert [read for read in statements if read.rows > 100] == []


def test_unfinished_groups_are_found_without_reading_their_rows(strict_queue):
    execute(connection, RETAINED_RESULTS)
    enqueue_many("strict", range(1_000))
    execute(connection, "UPDATE mqlite_messages SET blocked = true WHERE state = 'active'")
    execute(connection, "ANALYZE mqlite_messages")

    with reads() as statements:
        assert for_connection(connection).groups.unfinished("strict", ["", "other"]) == {""}

    assert [read for read in statements if read.rows > 100] == []
