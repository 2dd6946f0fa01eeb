"""An operator's bulk action holds SQLite's write lock only briefly."""

import pytest
from django.db import connection
from django.db.models import BooleanField
from django.db.models.expressions import RawSQL

from django_mqlite.models import DeadLetter, Message, Queue
from django_mqlite.operations import bulk, queue_moves, reschedule
from django_mqlite.queue.support import batches
from tests.support.engines import execute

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


@pytest.mark.parametrize("column", ["properties", "errors", "result", "progress"])
def test_every_large_column_counts_towards_a_batch(queue, monkeypatch, column):
    ids = [message.pk for message in Message.objects.enqueue_many("jobs", [b""] * 5)]
    execute(connection, f"UPDATE mqlite_messages SET {column} = json_array(hex(zeroblob(50)))")
    monkeypatch.setattr(batches, "MAX_BATCH_BYTES", 250)

    assert batches.within_bytes("default", ids) == ids[:2]


def test_deletion_of_a_queue_takes_a_limited_number_of_bytes(queue, monkeypatch):
    Message.objects.enqueue_many("jobs", [bytes(100)] * 5)
    monkeypatch.setattr(batches, "MAX_BATCH_BYTES", 250)
    left, pause = [], batches.yield_to_other_writers
    monkeypatch.setattr(
        batches,
        "yield_to_other_writers",
        lambda using: left.append(Message.objects.count()) or pause(using),
    )

    Queue.objects.delete_queue("jobs", everything=True)

    assert (left, Message.objects.count()) == ([5, 3, 1], 0)


def selected_by(test):
    """Return the messages for which this function of the id and the body returns True."""
    connection.ensure_connection()
    connection.connection.create_function("is_selected", 2, test)
    return Message.objects.filter(RawSQL("is_selected(id, body)", [], BooleanField()))


@pytest.mark.rule("30.10")
@pytest.mark.parametrize("method", ["discard", "delete"])
def test_filter_is_not_tested_under_the_write_lock(queue, method):
    Message.objects.enqueue_many("jobs", range(3))
    locked = []
    messages = selected_by(lambda *_: not locked.append(connection.in_atomic_block))

    getattr(messages, method)()

    assert locked
    assert not any(locked)
    assert not Message.objects.filter(state="ready").exists()


@pytest.mark.rule("30.10")
def test_row_that_changes_before_the_lock_is_tested_again(queue, monkeypatch):
    for key in "abc":
        Message.objects.enqueue("jobs", b"old", unique_key=key, debounce=60)
    begin = bulk.write_transaction

    def replace_and_begin(using):
        Message.objects.enqueue("jobs", b"new", unique_key="a", debounce=60)
        Message.objects.enqueue("jobs", b"old", unique_key="b", debounce=60, priority=5)
        return begin(using)

    monkeypatch.setattr(bulk, "write_transaction", replace_and_begin)

    count = selected_by(lambda id, body: body == b"old").discard()

    assert (count, count.changed) == (2, (Message.objects.get(state="scheduled").pk,))


@pytest.mark.rule("30.10")
@pytest.mark.parametrize(("count", "size"), [(5, 1), (3, 100)], ids=["calls", "bytes"])
def test_group_that_is_too_large_to_move_is_refused(queue, make_queue, monkeypatch, count, size):
    make_queue("slow")
    monkeypatch.setattr(queue_moves, "MAX_MOVED", 4)
    monkeypatch.setattr(batches, "MAX_BATCH_BYTES", 250)
    monkeypatch.setattr(batches, "BATCH", 1)
    Message.objects.enqueue("jobs", b"")
    *group, last = Message.objects.enqueue_many("jobs", [bytes(size)] * count, group_id="a")

    with pytest.raises(ValueError, match=f"#{group[0].pk} is too large to move: it has {count}"):
        Message.objects.all().reschedule(queue="slow")

    assert not Message.objects.filter(queue="slow").exists()
    last.delete()
    assert Message.objects.all().reschedule(queue="slow") == 1 + len(group)


def test_groups_share_a_transaction_only_within_its_bytes(queue, make_queue, monkeypatch):
    make_queue("slow")
    monkeypatch.setattr(batches, "MAX_BATCH_BYTES", 250)
    for size in (0, 0, 0, 200):
        for group in "abc":
            Message.objects.enqueue("jobs", bytes(size), group_id=group)
    move, progress = reschedule.rescheduling("default", queue="slow"), []

    bulk.select(Message.objects.all(), move).apply(progress.append)

    assert progress == [4, 8, 12]


@pytest.fixture
def large_group(queue, make_queue, monkeypatch):
    """Seven messages in a paused queue, of which SQLite moves three at once."""
    make_queue("slow")
    monkeypatch.setattr(queue_moves, "MAX_MOVED", 3)
    monkeypatch.setattr(batches, "BATCH", 2)
    group = Message.objects.enqueue_many("jobs", range(7), group_id="a")
    return [message.pk for message in group]


def run_in_order(queue):
    ids = []
    while claimed := Message.objects.claim(queue, limit=10):
        (message,) = claimed
        message.complete()
        ids.append(message.pk)
    return ids


@pytest.mark.rule("30.7")
def test_large_group_leaves_a_paused_queue_in_parts(large_group):
    Queue.objects.get(name="jobs").pause()
    move, progress = reschedule.rescheduling("default", queue="slow"), []

    bulk.select(Message.objects.all(), move).apply(progress.append)

    assert (progress, run_in_order("slow")) == ([2, 4, 7], large_group)


@pytest.mark.rule("30.7")
def test_large_group_moves_only_up_to_a_message_that_stays(large_group):
    Queue.objects.get(name="jobs").pause()

    count = Message.objects.exclude(pk=large_group[2]).reschedule(queue="slow")

    assert (count, count.grouped) == (2, tuple(large_group[3:]))
    Queue.objects.get(name="jobs").resume()
    assert (run_in_order("slow"), run_in_order("jobs")) == (large_group[:2], large_group[2:])


@pytest.mark.rule("30.7")
@pytest.mark.parametrize("running", [0, 6])
def test_large_group_stays_while_one_of_its_messages_is_running(large_group, running):
    earlier = Message.objects.filter(pk__in=large_group[:running])
    earlier.discard()
    Message.objects.claim("jobs")
    earlier.retry(discarded=True)
    Queue.objects.get(name="jobs").pause()

    assert Message.objects.all().reschedule(queue="slow") == 0


def test_small_group_does_not_leave_a_paused_queue_in_parts(large_group):
    Message.objects.filter(pk__in=large_group[3:]).delete()
    Queue.objects.get(name="jobs").pause()

    assert Message.objects.filter(pk=large_group[0]).reschedule(queue="slow") == 0


def test_head_of_a_large_group_does_not_move_alone(large_group):
    Queue.objects.get(name="jobs").pause()

    with pytest.raises(ValueError, match="moves only as a whole"):
        Message.objects.filter(pk=large_group[0]).reschedule(queue="slow")

    assert not Message.objects.filter(queue="slow").exists()


def test_large_group_stays_if_its_queue_resumes_before_the_lock(large_group, monkeypatch):
    (queue := Queue.objects.get(name="jobs")).pause()
    begin = bulk.write_transaction
    monkeypatch.setattr(bulk, "write_transaction", lambda using: queue.resume() and begin(using))

    with pytest.raises(ValueError, match="Pause the queue"):
        Message.objects.all().reschedule(queue="slow")

    assert not Message.objects.filter(queue="slow").exists()
