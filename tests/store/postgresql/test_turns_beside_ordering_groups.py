"""A fair queue beside a transaction that uses one of its groups."""

import pytest

from django_mqlite import enqueue
from django_mqlite.models import Message, Queue

from .test_keys_beside_others import store

pytestmark = pytest.mark.postgresql_only("interleaves two transactions")


def test_claim_and_delete_passes_over_a_group_that_is_in_use(transactional_db, first):
    Queue.objects.create_queue("jobs", fair=True)
    enqueue("jobs", None, group_id="g")
    other = enqueue("jobs", None, group_id="other group")
    first.begin()
    store(first.connection, group_id="g")

    assert Message.objects.claim_and_delete("jobs") == [other]
    assert Message.objects.claim_and_delete("jobs") == []
