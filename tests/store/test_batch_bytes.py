"""An operator's bulk action changes large messages in small transactions."""

import pytest
from django.db import connection

from django_mqlite.models import DeadLetter, Message
from django_mqlite.queue.support import batches

pytestmark = [
    pytest.mark.sqlite_only("only SQLite has one write lock"),
    pytest.mark.django_db(transaction=True),
]

ACTIONS = {
    "discard_many": Message.objects.discard_many,
    "discard_queue": lambda _: Message.objects.discard_queue("jobs"),
    "empty_queue": lambda _: Message.objects.empty_queue("jobs"),
    "redrive": DeadLetter.objects.redrive,
    "redrive_queue": lambda _: DeadLetter.objects.redrive_queue("jobs", reason="Discarded"),
    "purge_queue": lambda _: DeadLetter.objects.purge_queue("jobs", everything=True),
}


@pytest.mark.parametrize("name", ACTIONS)
def test_transaction_changes_a_limited_number_of_bytes(queue, monkeypatch, name):
    ids = [Message.objects.enqueue("jobs", bytes(size)).pk for size in (300, 100, 100, 100, 1)]
    if name.startswith(("redrive", "purge")):
        Message.objects.discard_many(ids)
    unchanged = Message.objects.filter(state=Message.objects.get(pk=ids[0]).state)
    monkeypatch.setattr(batches, "MAX_BATCH_BYTES", 250)
    left, pause = [], batches.yield_to_other_writers

    def record(using):
        assert not connection.in_atomic_block
        left.append(unchanged.count())
        return pause(using)

    monkeypatch.setattr(batches, "yield_to_other_writers", record)

    assert ACTIONS[name](ids) == 5

    assert (left, unchanged.count()) == ([5, 4, 2], 0)
