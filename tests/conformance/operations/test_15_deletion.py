"""15 An operator empties a queue, and prunes completed messages before their time."""

from datetime import timedelta

import pytest
from django.db import connection, transaction

from django_mqlite import enqueue, signals
from django_mqlite.models import Message
from django_mqlite.operations.bulk import select
from django_mqlite.operations.changes import DELETE, EMPTY, PRUNE
from django_mqlite.queue.delivery.settle import settle_message
from django_mqlite.queue.support.conditions import older_than
from django_mqlite.types import Completion
from tests.support.operations import claim_one, dead_letter, deferred, enqueue_and_claim, state_of

pytestmark = pytest.mark.django_db

TRANSACTIONAL = pytest.mark.django_db(transaction=True)
HOUR = timedelta(hours=1)
WAITING = ("active", "scheduled", "deferred")


@pytest.fixture
def refer_to():
    """Refer to the message in a row of the project."""

    def refer_to(message):
        with connection.cursor() as cursor:
            cursor.execute(
                "CREATE TABLE IF NOT EXISTS project_row (m INTEGER REFERENCES mqlite_messages (id))"
            )
            cursor.execute("INSERT INTO project_row VALUES (%s)", [message.pk])

    yield refer_to
    with connection.cursor() as cursor:
        cursor.execute("DROP TABLE IF EXISTS project_row")


def completed(queue="jobs", *, retain=24 * HOUR):
    message = enqueue_and_claim(queue)
    retain_ms = retain // timedelta(milliseconds=1)
    settle_message("default", message, Completion(result="7", retain_ms=retain_ms))
    return message


def jobs(**conditions):
    return Message.objects.filter(queue="jobs", **conditions)


def results():
    return Message.objects.filter(state="completed")


# Empty


@pytest.mark.rule("15.8")
def test_empty_deletes_messages_that_wait_and_dead_letters(clock, queue, make_queue):
    make_queue("others")
    kept = [completed(), enqueue("others", None)]
    deleted = [
        dead_letter("jobs"),
        deferred("jobs"),
        enqueue("jobs", None, delay=60),
        enqueue("jobs", None),
    ]
    held = enqueue_and_claim("jobs", priority=5)

    assert select(jobs(), EMPTY).apply() == 4
    assert select(jobs(), EMPTY).apply() == 0

    assert {state_of(message) for message in deleted} == {"gone"}
    assert [state_of(message) for message in kept] == ["completed", "active"]
    held.complete()


@pytest.mark.rule("15.8")
@TRANSACTIONAL
@pytest.mark.usefixtures("full_batches")
def test_queue_is_emptied_in_batches_up_to_the_newest_message(clock, queue):
    Message.objects.enqueue_many("jobs", [b""] * 2_500)
    counts, later = [], []

    def enqueue_another(count):
        counts.append(count)
        later.append(enqueue("jobs", None, priority=5))

    assert select(jobs(), DELETE, 1_200).apply(enqueue_another) == 1_200
    assert counts == [1_000, 1_200]
    assert jobs().delete()[0] == 1_302
    later.clear()
    Message.objects.enqueue_many("jobs", [b""] * 1_001)

    assert select(jobs(), DELETE).apply(enqueue_another) == 1_001

    assert {state_of(message) for message in later} == {"active"}


@pytest.mark.rule("15.8")
@pytest.mark.parametrize("limit", [None, 3])
def test_empty_keeps_and_names_referenced_messages(clock, queue, refer_to, limit):
    messages = [enqueue("jobs", None) for _ in range(4)]
    refer_to(messages[1])

    emptied = select(jobs(), EMPTY, limit).apply()

    assert (emptied, emptied.referenced) == (3, (messages[1].pk,))
    assert list(Message.objects.all()) == [messages[1]]


@pytest.mark.rule("15.8")
def test_message_behind_a_held_head_can_be_claimed_after_the_queue_was_emptied(clock, group_queue):
    head = enqueue_and_claim("groups", group_id="a")
    enqueue("groups", None, group_id="a")

    assert Message.objects.filter(queue="groups").delete()[0] == 1
    later = enqueue("groups", None, group_id="a")
    head.complete()

    assert claim_one("groups") == later


@pytest.mark.rule("15.8")
def test_empty_in_atomic_is_the_callers(clock, queue, django_capture_on_commit_callbacks):
    message = enqueue("jobs", None)
    counts = []

    def receive(count, **facts):
        counts.append(count)

    signals.messages_purged.connect(receive)
    try:
        with django_capture_on_commit_callbacks(execute=True):
            with transaction.atomic():
                jobs().delete()
                transaction.set_rollback(True)
            assert state_of(message) == "active"
            jobs().delete()
            assert counts == []
    finally:
        signals.messages_purged.disconnect(receive)

    assert counts == [1]


# Prune


@pytest.mark.rule("15.9")
def test_completed_messages_are_pruned_by_queue_and_age(clock, queue, make_queue):
    make_queue("others")
    old = [completed(), completed("others"), completed(retain=1_000 * HOUR)]
    dead = dead_letter("jobs")
    clock.advance(HOUR)
    recent = completed()

    assert results().filter(older_than(HOUR), queue="jobs").delete()[0] == 2
    assert [state_of(message) for message in old] == ["gone", "completed", "gone"]
    assert results().filter(older_than(HOUR)).delete()[0] == 1
    assert state_of(recent) == "completed"
    assert results().delete()[0] == 1
    assert [state_of(recent), state_of(dead)] == ["gone", "dead_lettered"]


@pytest.mark.rule("15.9")
def test_oldest_completed_messages_are_pruned_up_to_a_limit(clock, queue):
    messages = []
    for _ in range(3):
        messages.append(completed())
        clock.advance(1)

    assert select(results(), PRUNE, 2).apply() == 2

    assert [state_of(message) for message in messages] == ["gone", "gone", "completed"]


@pytest.mark.rule("15.9")
def test_selection_counts_and_deletes_nothing(clock, queue, refer_to):
    messages = [completed() for _ in range(4)]
    refer_to(messages[0])

    for limit, count in ((None, 3), (2, 2)):
        found = select(results(), PRUNE, limit)
        assert (len(found.confirmed), found.done.referenced) == (count, (messages[0].pk,))
    assert Message.objects.count() == 4

    pruned = select(results(), PRUNE, 3).apply()
    assert (pruned, pruned.referenced) == (3, (messages[0].pk,))


@pytest.mark.rule("15.9")
def test_prune_with_a_limit_passes_referenced_messages_in_one_batch(clock, queue, refer_to):
    messages = [completed() for _ in range(5)]
    for message in messages[:3]:
        refer_to(message)
    counts = []

    pruned = select(results(), PRUNE, 1).apply(counts.append)

    assert (pruned, len(pruned.referenced), counts) == (1, 3, [1])


@pytest.mark.rule("15.9")
@TRANSACTIONAL
@pytest.mark.usefixtures("full_batches")
def test_completed_messages_are_pruned_in_batches(clock, make_queue):
    make_queue("kept", retain_completed=60)
    Message.objects.enqueue_many("kept", [b""] * 1_200)
    Message.objects.complete_many(Message.objects.claim("kept", limit=1_200))
    counts = []

    assert select(results(), PRUNE).apply(counts.append) == 1_200
    assert counts == [1_000, 1_200]


# By ids


@pytest.mark.rule("15.10")
@pytest.mark.parametrize(
    ("delete", "deleted"),
    [
        (lambda ids: select(jobs(pk__in=ids), EMPTY).apply(), {*WAITING, "dead_lettered"}),
        (lambda ids: select(jobs(pk__in=ids), PRUNE).apply(), {"completed"}),
        (lambda ids: jobs(pk__in=ids).delete()[0], {*WAITING, "dead_lettered", "completed"}),
    ],
    ids=["empty", "prune", "delete"],
)
def test_messages_are_emptied_and_pruned_by_their_ids(queue, refer_to, delete, deleted):
    makers = (
        lambda: enqueue_and_claim("jobs"),
        completed,
        lambda: dead_letter("jobs"),
        lambda: deferred("jobs"),
        lambda: enqueue("jobs", None, delay=60),
        lambda: enqueue("jobs", None),
    )
    messages = [make() for make in makers for _ in range(2)]
    for message in messages[::2]:
        refer_to(message)
    before = [state_of(message) for message in messages[1::2]]

    count = delete([message.pk for message in messages])

    assert len(set(before)) == 6
    assert count == len(deleted)
    assert [state_of(message) for message in messages[::2]] == before
    assert sorted(count.referenced) == [
        message.pk for message, state in zip(messages[::2], before, strict=True) if state in deleted
    ]
    assert [state_of(message) for message in messages[1::2]] == [
        "gone" if state in deleted else state for state in before
    ]
