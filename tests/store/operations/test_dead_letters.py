"""Redrive and purge of a queue: selection by age, limit and reason, in batches."""

import pytest
from django.db.models import Q

from django_mqlite.models import DeadLetter, Message
from django_mqlite.operations.bulk import select
from django_mqlite.operations.changes import PURGE
from django_mqlite.operations.dead_letters import retrying
from django_mqlite.queue.support import batches
from django_mqlite.queue.support.conditions import older_than
from tests.support.operations import dead_letter, enqueue_and_claim

pytestmark = pytest.mark.django_db


@pytest.fixture
def letters(clock, queue, make_queue):
    """The ids of five dead letters of `jobs`, a minute apart; the last enqueued died first."""
    make_queue("other")
    Message.objects.enqueue_many("jobs", range(5))
    messages = Message.objects.claim("jobs", limit=5, lock_duration=3_600)
    for message in reversed(messages):
        message.reject("Broken")
        clock.advance(60)
    dead_letter("other")
    Message.objects.enqueue("jobs", "active")
    return [message.pk for message in reversed(messages)]


@pytest.fixture(params=["retry", "purge"])
def operation(request):
    def apply(*conditions, limit=None, age=None, progress=None):
        letters = DeadLetter.objects.filter(*conditions, queue="jobs")
        letters = letters.filter(older_than(age)) if age else letters
        change = retrying("default") if request.param == "retry" else PURGE
        return select(letters, change, limit).apply(progress)

    return apply


def left():
    return [dead.pk for dead in DeadLetter.objects.peek("jobs", limit=100)]


@pytest.mark.parametrize(
    ("selection", "count"),
    [
        ({"limit": 2}, 2),
        ({"limit": 100}, 5),
        ({"age": 301}, 0),
        ({"age": 300}, 1),
        ({"age": 241}, 1),
        ({"age": 180}, 3),
        ({"age": 60}, 5),
        ({"limit": 2, "age": 180}, 2),
        ({"limit": 9, "age": 180}, 3),
    ],
    ids=str,
)
def test_selection_takes_the_oldest_dead_letters_of_the_queue(letters, operation, selection, count):
    assert operation(**selection) == count

    assert left() == letters[count:]
    assert DeadLetter.objects.filter(queue="other").count() == 1
    assert Message.objects.filter(queue="jobs", body=b"active", state="active").exists()


@pytest.mark.parametrize("limit", [None, 1, 3, 4, 5, 9])
def test_selection_larger_than_a_batch_takes_several(letters, operation, limit, monkeypatch):
    monkeypatch.setattr(batches, "BATCH", 2)
    expected = min(limit or 5, 5)
    counts = []

    assert operation(limit=limit, progress=counts.append) == expected

    assert left() == letters[expected:]
    assert counts == [*range(2, expected, 2), expected]


def test_ids_larger_than_a_batch_take_several(letters, monkeypatch):
    monkeypatch.setattr(batches, "BATCH", 2)

    assert DeadLetter.objects.redrive(iter(letters)) == 5


@pytest.mark.parametrize("operation", ["redrive", "purge"])
def test_empty_selection_takes_no_message(letters, operation):
    assert getattr(DeadLetter.objects, operation)([]) == 0
    assert getattr(DeadLetter.objects, operation)(iter(())) == 0


def test_reason_selects_over_many_batches(clock, queue, operation, monkeypatch):
    monkeypatch.setattr(batches, "BATCH", 3)
    ids = {"Broken": set(), "Lost": set()}
    for number in range(20):
        reason = "Lost" if number % 4 == 0 else "Broken"
        message = enqueue_and_claim("jobs", priority=number)
        message.reject(reason)
        ids[reason].add(message.pk)

    assert operation(Q(dead_letter_reason="Lost")) == 5

    assert set(left()) == ids["Broken"]
