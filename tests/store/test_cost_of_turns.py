"""A queue with keys does the same work however many messages wait and however many keys it has."""

from collections.abc import Callable
from functools import partial

import pytest
from django.db import connection

from django_mqlite import Draft, enqueue, enqueue_many
from django_mqlite.models import Message
from django_mqlite.queue.delivery.claim import claimable
from django_mqlite.queue.limits.turns import admit_dirty_keys
from tests.support.engines import execute
from tests.support.reads import reads
from tests.support.subsets import short_and_long, variations

pytestmark = [
    pytest.mark.django_db(transaction=True),
    pytest.mark.usefixtures("new_tables"),
    pytest.mark.rule("27.6"),
]

messages = Message.objects

OPTIONS = {
    "limit": {"max_in_flight_per_key": 2},
    "fair": {"fair": True},
    "rate": {"rate_per_key": "2/h"},
}
KEYS = {"one key": lambda number: "0", "many keys": str}


def work_of(operation: Callable[[], object]) -> int:
    """Count the steps of SQLite's virtual machine, or the rows and index entries of PostgreSQL."""
    if connection.vendor == "postgresql":
        with reads() as statements:
            operation()
        return sum(read.rows for read in statements)
    steps = []
    connection.connection.set_progress_handler(lambda: steps.append(1), 1)
    try:
        operation()
    finally:
        connection.connection.set_progress_handler(None, 1)
    return len(steps)


def work_behind(queue: str, keys: list[str]) -> dict[str, int]:
    """Store a message with each key, and count the work of each operation after that."""
    enqueue_many(queue, [Draft(None, limit_key=key) for key in ["0"] * 4 + keys])
    while admit_dirty_keys("default", limit=1_000):
        pass
    if connection.vendor == "postgresql":  # the first reader of a dead index entry counts it
        execute(connection, "VACUUM (INDEX_CLEANUP on) mqlite_messages, mqlite_dedup")
    held: list[Message] = []
    operations = {
        "claim": lambda: held.extend(messages.claim(queue, limit=2)),
        "idle check": partial(claimable, "default"),
        "claim at the limit": lambda: messages.claim(queue),
        "completion": lambda: messages.complete_many(held[:1]),
        "claim of the successor": lambda: messages.claim(queue),
        "enqueue": lambda: enqueue(queue, None, limit_key="0"),
        "enqueue of a new key": lambda: enqueue(queue, None, limit_key="new"),
        "enqueue with a priority": lambda: enqueue(queue, None, limit_key="0", priority=1),
        "claim of the priority": lambda: messages.claim(queue),
    }
    return {name: work_of(operation) for name, operation in operations.items()}


@pytest.mark.parametrize("size", short_and_long(1_000, 100_000))
@variations(options=OPTIONS, keys=KEYS)
def test_work_does_not_grow_with_the_backlog(clock, make_queue, options, keys, size):
    work = []
    for count in (100, size):
        queue = make_queue(f"behind-{count}", **OPTIONS[options])
        work.append(work_behind(queue.name, list(map(KEYS[keys], range(count)))))
        queue.pause()
    few, many = work

    assert {
        operation: count for operation, count in many.items() if count > few[operation] * 1.1 + 20
    } == {}, few
    assert few["claim"] > 0
