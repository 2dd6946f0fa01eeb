"""An operator's bulk action changes large messages in small transactions."""

import pytest
from django.db import connection

from django_mqlite.models import DeadLetter, Message
from django_mqlite.operations import bulk
from django_mqlite.queue.support import batches

pytestmark = [
    pytest.mark.sqlite_only("only SQLite has one write lock"),
    pytest.mark.django_db(transaction=True),
]

ACTIONS = {
    "discard ids": lambda ids: Message.objects.filter(pk__in=ids).discard(),
    "discard": lambda _: Message.objects.filter(queue="jobs").discard(),
    "delete": lambda _: Message.objects.filter(queue="jobs").delete()[0],
    "redrive": DeadLetter.objects.redrive,
    "retry": lambda _: DeadLetter.objects.filter(queue="jobs").retry(discarded=True),
    "purge": DeadLetter.objects.purge,
}


@pytest.mark.parametrize("name", ACTIONS)
def test_transaction_changes_a_limited_number_of_bytes(queue, monkeypatch, name):
    # Those that end messages begin with the newest.
    sizes = (300, 100, 100, 100, 1)[:: 1 if name in ("redrive", "retry") else -1]
    ids = [Message.objects.enqueue("jobs", bytes(size)).pk for size in sizes]
    if name in ("redrive", "retry", "purge"):
        Message.objects.filter(pk__in=ids).discard()
    unchanged = Message.objects.filter(state=Message.objects.get(pk=ids[0]).state)
    monkeypatch.setattr(batches, "MAX_BATCH_BYTES", 250)
    left, pause = [], bulk.yield_to_other_writers

    def record(using):
        assert not connection.in_atomic_block
        left.append(unchanged.count())
        return pause(using)

    monkeypatch.setattr(bulk, "yield_to_other_writers", record)

    assert ACTIONS[name](ids) == 5

    assert (left, unchanged.count()) == ([5, 4, 2], 0)
