"""A worker that only makes round trips still follows the server's clock."""

import pytest
from django.db import connections

from django_mqlite import enqueue, timing
from django_mqlite.models import Queue
from django_mqlite.queue.delivery.round_trip import complete_alone
from django_mqlite.queue.delivery.settle import Settlement
from django_mqlite.transactions import service_connection
from django_mqlite.types import Completion
from tests.support.operations import claim_as_worker

pytestmark = pytest.mark.postgresql_only("SQLite has no round trip")

DAY_MS = 86_400_000


def test_round_trip_corrects_the_offset_of_the_clock(transactional_db, monkeypatch):
    Queue.objects.create_queue("jobs")
    enqueue("jobs", None)
    (message,) = claim_as_worker("jobs")

    with service_connection("default"):
        monkeypatch.setattr(timing.clock_in_use(), "offset_ms", DAY_MS)

        assert complete_alone(connections["default"], Settlement(message, Completion()))

        assert timing.clock_in_use().offset_ms < DAY_MS / 2
