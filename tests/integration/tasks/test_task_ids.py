"""The managers accept the id of a task's result instead of a sequence number."""

import pytest

from django_mqlite.models import DeadLetter, Message
from django_mqlite.testing import drain

from . import calls

pytestmark = pytest.mark.usefixtures("unique_queue")

messages, letters = Message.objects, DeadLetter.objects


def claim():
    return messages.claim("default")[0]


def release(id):
    held = messages.filter(state="locked").first()
    return messages.release(id, seen=held.lease_fingerprint)


PREPARE = {
    "active": lambda: None,
    "scheduled": lambda: None,
    "locked": claim,
    "deferred": lambda: claim().defer(),
    "dead_lettered": lambda: claim().reject("Refused"),
    "completed": lambda: drain("default"),
}

OPERATIONS = {
    "cancel": ("scheduled", messages.cancel),
    "run_now": ("scheduled", messages.run_now),
    "discard": ("active", messages.discard),
    "release": ("locked", release),
    "activate": ("deferred", messages.activate),
    "redrive": ("dead_lettered", lambda id: letters.redrive([id, id])),
    "redrive_with": (
        "dead_lettered",
        lambda id: letters.redrive_with(id, {"args": [], "kwargs": {}}),
    ),
    "purge": ("dead_lettered", lambda id: letters.purge(iter([id]))),
}


@pytest.mark.parametrize("name", OPERATIONS)
def test_operation_accepts_the_id_of_a_task(name, clock):
    state, operation = OPERATIONS[name]
    delay = {"run_after": clock.now.replace(year=2090)} if state == "scheduled" else {}
    result = calls.bare.using(**delay).enqueue()
    PREPARE[state]()
    number = messages.get(state=state).pk

    for unknown in ("unknown", str(number), "", "a\0", "\ud800", "x" * 5_000):
        answer, expected = operation(unknown), operation(number + 1)
        assert (answer, type(answer)) == (expected, type(expected))
    assert operation(result.id)


@pytest.mark.django_db(transaction=True)
def test_deferred_task_is_claimed_by_its_id():
    result = calls.bare.enqueue()
    claim().defer()

    claimed = messages.claim_deferred("default", ["unknown", result.id])

    assert [message.message_id for message in claimed] == [result.id]


def test_id_made_of_digits_is_not_a_sequence_number():
    other = messages.enqueue("default", 1)
    result = calls.bare.using(message_id=str(other.pk)).enqueue()

    assert messages.discard(result.id)

    assert letters.get().message_id == result.id
    assert messages.get(pk=other.pk).state == "active"


def test_task_is_explained_by_its_id():
    result = calls.bare.enqueue()

    assert messages.explain(result.id) == messages.explain(messages.get().pk)
    unknown = messages.explain("unknown")
    assert (unknown.code, unknown.facts["state"]) == ("gone", None)


def test_reused_id_means_the_only_message_that_the_operation_can_change(clock):
    calls.bare.using(message_id="invoice").enqueue()
    drain("default")
    clock.advance(601)
    calls.bare.using(message_id="invoice").enqueue()

    assert messages.discard("invoice")

    assert sorted(messages.values_list("state", flat=True)) == ["completed", "dead_lettered"]


def test_shared_id_is_refused_before_anything_changes(make_queue):
    make_queue("other")
    single = calls.bare.enqueue()
    first, second = (messages.enqueue(name, 1, message_id="a") for name in ("default", "other"))

    with pytest.raises(ValueError, match=f"message id 'a': {first}, {second}. Pass a sequence"):
        messages.discard("a")

    assert not letters.exists()
    assert messages.discard("a", queue="other")
    assert letters.get().pk == second.pk
    messages.all().discard()

    with pytest.raises(ValueError, match=f"message id 'a': {first}, {second}. Pass a sequence"):
        letters.purge([single.id, "a"])

    assert letters.count() == 3


@pytest.mark.parametrize("id", [None, True, 1.0, b"1"])
def test_id_of_another_type_is_refused(id):
    with pytest.raises(TypeError, match="id must be an int or a message id"):
        messages.discard(id)
    with pytest.raises(TypeError, match="ids must be a sequence"):
        letters.purge("abc")
