"""The store, and two queues."""

import pytest
from django.db import connection

from django_mqlite.store import for_connection
from django_mqlite.transactions import write_transaction
from tests.store.conditions.rows import NOW, insert


@pytest.fixture(autouse=True)
def store(db, clock):
    """The store in a write transaction at NOW.

    The queue "another" comes first and has other options, in case a statement reads the wrong one.
    """
    options = {"lock_duration_ms": 7, "max_delivery_count": 99, "backoff_base_ms": 7}
    insert("queues", name="another", created_at=0, updated_at=0, retain_completed_ms=7, **options)
    insert("queues", name="jobs", created_at=0, updated_at=0)
    with write_transaction("default") as (_, now):
        assert now == NOW
        yield for_connection(connection)
